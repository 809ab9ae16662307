package extension

import (
	"encoding/binary"
	"math"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/window"
)

// The directives of dead-letter replays. docs/contributing/protocol.md specifies their bodies. Readers ignore
// what follows the fields that they know.
const (
	RequestReplay lease.DirectiveKind = iota + 20
	ReportReplay                      // outcomes, from the partition's owner
	LettersDone                       // a Discard, or marks that an older member's snapshot has dropped
	LetterTopic                       // the author writes dead letters to the topic
)

// sectionReplay holds the directives that rebuild the state of dead-letter replays, each with a
// timestamp.
const sectionReplay = 20

const (
	maxReportResults = 8192 // about 24 KiB
	maxDoneDirective = 4096 // ranges
	maxOffset        = math.MaxInt64 - 1
)

// PublishLetterTopic returns the directive that names a worker's dead-letter topic.
func PublishLetterTopic(topic string) lease.Directive { return directive(LetterTopic, topic, nil) }

// Directive encodes the request with its outcomes.
func (q *ReplayRequest) Directive() lease.Directive {
	b := binary.AppendUvarint(nil, q.ID)
	for _, text := range []string{q.By, q.Reason, q.LetterTopic, string(q.LetterTopicID[:])} {
		b = appendBytes(b, []byte(text))
	}
	b = appendNumbers(b, max(q.NewestLetter, 0), int64(len(q.Entries)))
	var previous int64
	for i, e := range q.Entries {
		b = binary.AppendUvarint(appendNumbers(b, e.Offset-previous, int64(q.Outcomes[i])), e.Fingerprint)
		if previous = e.Offset; q.LetterTopic != "" {
			b = appendNumbers(b, int64(e.LetterPartition), e.LetterOffset, e.LetterGap)
		}
	}
	return lease.Directive{Kind: RequestReplay, Key: q.Key, TopicID: q.TopicID, Epoch: lease.NoEpoch, Body: string(b)}
}

// ParseReplayRequest decodes a RequestReplay. It returns false if members would ignore it.
func ParseReplayRequest(d *lease.Directive) (ReplayRequest, bool) {
	r := reader{rest: []byte(d.Body)}
	q := ReplayRequest{Key: d.Key, TopicID: d.TopicID, ID: r.uint(math.MaxUint64)}
	q.By, q.Reason, q.LetterTopic = string(r.bytes()), string(r.bytes()), string(r.bytes())
	copy(q.LetterTopicID[:], r.bytes())
	q.NewestLetter = r.number(math.MaxInt64)
	n := r.uint(MaxReplayEntries)
	q.Entries, q.Outcomes = make([]ReplayEntry, n), make([]ReplayOutcome, n)
	var offset int64
	for i := range q.Entries {
		e := &q.Entries[i]
		offset += r.number(maxOffset - offset)
		e.Offset, q.Outcomes[i], e.Fingerprint = offset, ReplayOutcome(r.uint(math.MaxUint8)), r.uint(math.MaxUint64)
		if q.LetterTopic != "" {
			e.LetterPartition, e.LetterOffset = int32(r.uint(math.MaxInt32)), r.number(maxOffset)
			e.LetterGap = r.number(e.LetterOffset)
		}
	}
	return q, !r.failed && n > 0 && isPartition(q.Key) && ValidateTexts(q.By, q.Reason) == nil && len(q.LetterTopic) <= lease.MaxTopicName
}

// ReplayReport encodes as many of a partition's results as one directive may hold. Results of one
// request should be adjacent.
func ReplayReport(k lease.Key, results []ReplayResult) lease.Directive {
	var b []byte
	for results = results[:min(len(results), maxReportResults)]; len(results) > 0; {
		n := sameRequest(results)
		b = appendNumbers(binary.AppendUvarint(b, results[0].Request), int64(n))
		for _, result := range results[:n] {
			b = appendNumbers(b, int64(result.Index), int64(result.Outcome))
		}
		results = results[n:]
	}
	return lease.Directive{Kind: ReportReplay, Key: k, Epoch: lease.NoEpoch, Body: string(appendBytes(nil, b))}
}

// ParseReplayReport decodes a ReportReplay. A malformed one counts as empty.
func ParseReplayReport(d *lease.Directive) (results []ReplayResult) {
	body := reader{rest: []byte(d.Body)}
	for r := (reader{rest: body.bytes()}); len(r.rest) > 0; {
		id := r.uint(math.MaxUint64)
		for range r.uint(MaxReplayEntries) {
			results = append(results, ReplayResult{id, int(r.uint(MaxReplayEntries)), ReplayOutcome(r.uint(math.MaxUint8))})
		}
		if r.failed || len(results) > maxReportResults {
			return nil
		}
	}
	return results
}

func (s doneSet) encode() lease.Directive {
	b := appendNumbers(nil, s.newest, int64(len(s.ranges)))
	var end int64
	for _, r := range s.ranges {
		b, end = appendNumbers(b, r.From-end, r.To-r.From-1), r.To
	}
	return lease.Directive{Kind: LettersDone, Key: s.key, TopicID: s.topicID, Epoch: lease.NoEpoch, Body: string(b)}
}

func parseDoneSet(d *lease.Directive) (doneSet, bool) {
	return readDoneSet(d, &reader{rest: []byte(d.Body)})
}

func readDoneSet(d *lease.Directive, r *reader) (doneSet, bool) {
	s := doneSet{key: d.Key, topicID: d.TopicID, newest: r.number(math.MaxInt64)}
	var end int64
	for n := r.uint(MaxDoneRanges); n > 0 && !r.failed; n-- {
		if end > maxOffset {
			return s, false
		}
		from := end + r.number(maxOffset-end)
		end = from + r.number(maxOffset-from) + 1
		s.ranges = append(s.ranges, window.Range{From: from, To: end})
	}
	s.ranges = union(nil, s.ranges)
	return s, !r.failed && len(s.ranges) > 0 && isPartition(s.key)
}

// appendSection appends the table to a checkpoint, unless it is empty.
func (t *replayTable) appendSection(checkpoint []byte) []byte {
	var b []byte
	add := func(d lease.Directive, timestamp int64) {
		b = appendNumbers(b, int64(d.Kind), int64(d.Key.Partition)+1, timestamp)
		b = appendBytes(appendBytes(appendBytes(b, []byte(d.Key.Topic)), d.TopicID[:]), []byte(d.Body))
	}
	for _, topic := range t.topics {
		add(PublishLetterTopic(topic), 0)
	}
	for _, set := range t.done {
		add(set.encode(), 0)
	}
	for _, q := range t.requests {
		add(q.Directive(), q.changed)
	}
	if b == nil {
		return checkpoint
	}
	return appendBytes(binary.AppendUvarint(checkpoint, sectionReplay), b)
}

func (t *replayTable) restore(section *reader) {
	for len(section.rest) > 0 {
		d := lease.Directive{Kind: lease.DirectiveKind(section.uint(math.MaxUint8))}
		d.Key.Partition = int32(section.number(math.MaxInt32+1) - 1)
		timestamp := section.number(math.MaxInt64)
		d.Key.Topic = string(section.bytes())
		copy(d.TopicID[:], section.bytes())
		d.Body = string(section.bytes())
		switch d.Kind {
		case LetterTopic:
			t.addTopic(d.Key.Topic)
		case LettersDone:
			if set, ok := parseDoneSet(&d); ok {
				t.done.add(set)
			}
		case RequestReplay:
			if q, ok := ParseReplayRequest(&d); ok {
				q.changed = timestamp
				t.add(q)
			}
		}
	}
}

func isPartition(k lease.Key) bool {
	return k.Topic != "" && len(k.Topic) <= lease.MaxTopicName && k.Partition >= 0
}

func appendNumbers(b []byte, numbers ...int64) []byte {
	for _, n := range numbers {
		b = binary.AppendUvarint(b, uint64(n))
	}
	return b
}

func (r *reader) number(limit int64) int64 { return int64(r.uint(uint64(limit))) }

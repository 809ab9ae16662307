package run

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/run/deadletter"
)

// A message that retention has removed is rebuilt from its dead letter. The partitions of a Runner take turns
// with that, which bounds its memory and connections. Their dead letters are interleaved, so the partition whose
// turn it is also reads those of the others. Each would otherwise fetch the whole dead-letter topic.

const (
	// gatherRequests is how long a new request waits for those of other partitions, which a command writes a few at a time.
	gatherRequests = 250 * time.Millisecond
	// batchTries is how often a record batch must be unreadable before its dead letters count as missing.
	batchTries = 3
)

var errLetterMissing = errors.New("the topic no longer has that dead letter")

// readLetters completes own, whose offsets have expired. A message counts as gone if its dead letter is missing,
// forbidden or corrupt. After any other error, own ends before that message, because a later one must not pass it.
// It is called without the lock.
func (r *Runner[M]) readLetters(own *replayRead[M]) error {
	s, p, topic := own.source, own.source.partition, own.request.asked.LetterTopic
	clock.Sleep(s.ctx, gatherRequests-time.Since(own.request.received))
	select {
	case r.letterTurn <- struct{}{}:
		defer func() { <-r.letterTurn }()
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
	reads := r.planLetterReads(own)
	if reads == nil {
		return nil
	}
	pass, began := letterPass{client: r.config.Client, buffer: p.Buffer, group: r.config.Group, topic: topic}, time.Now()
	found := make([]restored, len(reads))
	for i, read := range reads {
		found[i] = restored{offsets: read.offsets, messages: map[int64]*record{}, room: read.room, overhead: taskBytes[M](), strict: read != own}
		pass.add(read.request.asked, &found[i])
	}
	if topic != "" {
		pass.run(s.ctx)
		p.Buffer.ReportReread(s.ctx, "dead-letter topic "+lease.Printable(topic), own.offsets[0], began, pass.failure)
	}
	if s.ctx.Err() != nil || p.Buffer.Closed() { // the next owner starts again
		return nil
	}
	for i, read := range reads {
		read.refused = found[i].refused
		for _, offset := range found[i].offsets {
			m := found[i].messages[offset]
			if m == nil && (read != own || pass.failure != nil) {
				break
			}
			if m == nil && topic != "" && !own.request.warned {
				own.request.warned = true
				err := fmt.Errorf("cannot replay offset %d, because the message has expired and its dead letter cannot be read from topic %s: %w",
					offset, lease.Printable(topic), cmp.Or(pass.lasting, errLetterMissing))
				p.Owner.Trouble(offset, err, problems.KeyName(p.Key)+": "+err.Error())
			}
			if !r.keep(read, m) {
				break
			}
		}
		r.addReplayed(read) // within the turn, so that the next one does not read the same
	}
	if found[0].messages[own.offsets[0]] == nil {
		return pass.failure
	}
	return nil
}

// planLetterReads returns own, and the reads of other partitions that need the same dead-letter topic and have room.
// It returns nil if another partition has read for own meanwhile. It is called without the lock.
func (r *Runner[M]) planLetterReads(own *replayRead[M]) []*replayRead[M] {
	r.lockAndStopSeries()
	defer r.unlock()
	if own.request.next != own.from {
		return nil
	}
	reads := []*replayRead[M]{own}
	for _, l := range r.lanes {
		s := l.Value
		if s == nil || s == own.source || s.partition.replays == nil || !s.partition.replays.reading {
			continue
		}
		read := r.planRead(s)
		if read == nil || read.request.asked.LetterTopic != own.request.asked.LetterTopic {
			continue
		}
		expired, _ := slices.BinarySearch(read.offsets, s.partition.Buffer.LogStart())
		if read.offsets = read.offsets[:expired]; expired > 0 && read.room >= max(r.replayShare()/4, s.partition.replays.refused.bytes) {
			reads = append(reads, read)
		}
	}
	return reads
}

// letterPass reads dead letters in the order of their own topic, which takes far fewer requests than the order
// of their messages.
type letterPass struct {
	client       *kafka.Client
	buffer       *fetch.Partition // a response counts as its memory
	group, topic string
	wanted       []wantedLetter

	failure error // a retry may cure it
	lasting error // only an operator can
}

// wantedLetter is an entry of a request, and the place for its message.
type wantedLetter struct {
	*extension.ReplayEntry
	request *extension.ReplayRequest
	found   *restored
}

// add makes the pass look for the messages that found wants.
func (l *letterPass) add(q *extension.ReplayRequest, found *restored) {
	for i := range q.Entries {
		if found.wants(q.Entries[i].Offset) {
			l.wanted = append(l.wanted, wantedLetter{&q.Entries[i], q, found})
		}
	}
}

// run reads what is wanted. After an error in one partition of the topic, it goes on with the others.
func (l *letterPass) run(ctx context.Context) {
	topics, err := l.client.Topics(ctx, l.topic)
	topic := topics[l.topic]
	if err = cmp.Or(err, topic.Err); errors.Is(topic.Err, kafka.ErrUnknownTopic) || kafka.Unauthorized(err) {
		l.lasting = err
		return
	}
	if l.failure = err; err != nil {
		return
	}
	slices.SortFunc(l.wanted, func(a, b wantedLetter) int {
		return cmp.Or(cmp.Compare(a.LetterPartition, b.LetterPartition), cmp.Compare(a.LetterOffset, b.LetterOffset))
	})
	for tries := 0; ctx.Err() == nil; {
		l.wanted = slices.DeleteFunc(l.wanted, func(w wantedLetter) bool {
			return !w.found.wants(w.Offset) || int(w.LetterPartition) >= len(topic.Partitions)
		})
		if len(l.wanted) == 0 {
			return
		}
		var offsets []int64
		for i := 0; i < len(l.wanted) && l.wanted[i].LetterPartition == l.wanted[0].LetterPartition; i++ {
			offsets = append(offsets, l.wanted[i].LetterOffset)
		}
		passed, err := l.fetch(ctx, topic, offsets)
		next, unreadable := offsets[0]+1, errors.Is(err, kafka.ErrCorrupt)
		if bad, ok := errors.AsType[*records.Error](err); ok {
			next, unreadable = max(next, bad.LostTo), true
		}
		tries++
		switch {
		case kafka.Unauthorized(err):
			l.lasting = err
			return
		case unreadable && tries < batchTries:
			continue
		case unreadable:
			l.lasting = err
			passed, _ = slices.BinarySearch(offsets, next)
		case err != nil:
			l.failure, passed = err, len(offsets)
		}
		l.wanted, tries = l.wanted[passed:], 0
	}
}

// fetch sends one request for the first wanted letters, which are at the offsets. It returns how many it has passed.
func (l *letterPass) fetch(ctx context.Context, topic kafka.Topic, offsets []int64) (passed int, err error) {
	from := fetch.Place{Topic: l.topic, TopicID: topic.ID, Partition: l.wanted[0].LetterPartition}
	expired, err := l.buffer.RereadFrom(ctx, from, offsets, func(letter *record) bool {
		if m := l.original(l.wanted[passed], topic, letter); m != nil {
			l.wanted[passed].found.add(m)
		}
		passed++
		return true
	})
	return expired + passed, err
}

// original returns the message that w asks for, or nil if letter is not its dead letter.
func (l *letterPass) original(w wantedLetter, topic kafka.Topic, letter *record) *record {
	if letter == nil || !w.found.wants(w.Offset) || !w.request.IsFor(*w.ReplayEntry, extension.Letter{
		Topic: letter.Topic, TopicID: topic.ID, Partition: letter.Partition, Offset: letter.Offset, Timestamp: letter.Timestamp.UnixMilli(),
	}) {
		return nil
	}
	info, _ := deadletter.Parse(letter.Headers)
	if from, k := info.Source, w.request.Key; info.Group != l.group || from.Topic != k.Topic || from.Partition != k.Partition || from.Offset != w.Offset ||
		extension.Fingerprint(from.Timestamp, letter.Key, letter.Value) != w.Fingerprint {
		return nil
	}
	return info.Original(letter)
}

// restored holds the messages of as many leading offsets as fit into some room. Unless strict is set,
// it always holds that of the first.
type restored struct {
	offsets        []int64 // ascending; shortened when the room is used up
	messages       map[int64]*record
	room, overhead int
	strict         bool
	refused        oversized // the first message, if it did not fit
}

func (r *restored) wants(offset int64) bool {
	_, listed := slices.BinarySearch(r.offsets, offset)
	return listed && r.messages[offset] == nil
}

// add keeps a copy of m, and gives up the last offsets if that takes too much room.
func (r *restored) add(m *record) {
	if !r.wants(m.Offset) {
		return
	}
	r.messages[m.Offset] = new(record)
	copyRecord(r.messages[m.Offset], m)
	r.room -= size(m) + r.overhead
	for last := len(r.offsets) - 1; r.room < 0 && (last > 0 || last == 0 && r.strict); last-- {
		if dropped := r.messages[r.offsets[last]]; dropped != nil {
			bytes := size(dropped) + r.overhead
			if r.room += bytes; last == 0 {
				r.refused = oversized{dropped.Offset, bytes}
			}
			delete(r.messages, dropped.Offset)
		}
		r.offsets = r.offsets[:last]
	}
}

package deadletters

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/admin/control"
	"github.com/kafka-marshal/marshal/internal/consume/reader"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// MaxReplay is the most dead letters that one replay takes, which bounds its memory.
const MaxReplay = 200_000

// Plan is the messages that one replay asks for.
type Plan struct {
	Deferred  int  // the selected dead letters beyond the limit
	Forgotten int  // those that are older than the group's history, and have no entry
	Compared  bool // with all or some of the source partitions

	historyStart time.Time
	unchecked    []string // the topics whose settings may not be read
	whyUnchecked error

	entries []entry
	// waiting has the fingerprints of the messages that have a waiting dead letter, selected or not.
	// Beyond twice the limit it is incomplete, so more messages count as superseded.
	waiting map[position]uint64
}

type position struct {
	key    lease.Key
	offset int64
}

type entry struct {
	control.ReplayItem
	outcome      extension.ReplayOutcome // pending, unless it is known that asking the owner is useless
	requested    bool
	compared     bool   // Compare has read all that decides whether it is superseded
	supersededBy int64  // the offset of a later message, or 0
	keyHash      uint64 // of its dead letter; 0 for a null key
	expired      bool   // it is known to be below the start of its partition, and has a dead letter
	partitions   int32  // of its topic when its dead letter was written; 0 if unknown
	moved        bool   // the topic is known to have more now
	compacted    bool   // its topic is known to be compacted
}

// Plan selects up to limit of the waiting dead letters. validTopic checks a topic name.
func (b *Backlog) Plan(ctx context.Context, limit int, match func(Waiting) bool, validTopic func(string) error) (*Plan, error) {
	p, survey := &Plan{waiting: map[position]uint64{}, historyStart: b.HistoryStart}, surveyOf(ctx)
	survey.plan, survey.HistoryStart = p, b.HistoryStart
	err := b.Read(ctx, func(w Waiting) bool {
		if b.OmitForgotten && b.isForgotten(w) { // however many there are, they must not take the places of newer ones
			selected := match(w)
			survey.add(w, selected)
			if selected {
				p.Forgotten++
			}
			return true
		}
		e := entry{outcome: extension.ReplayPending, partitions: w.Partitions, requested: b.Requested.Pending(w.Letter), ReplayItem: control.ReplayItem{
			Key: lease.Key{Topic: w.Source.Topic, Partition: w.Source.Partition}, Offset: w.Source.Offset,
			Fingerprint: extension.Fingerprint(w.Source.Timestamp, w.Record.Key, w.Record.Value), Letter: w.Letter, WaitingAt: b.Marks.Position(),
		}}
		if w.Record.Key != nil {
			e.keyHash = keyHash(w.Record)
		}
		if validTopic(e.Key.Topic) != nil || e.Key.Partition < 0 || e.Offset < 0 { // its headers name no message
			e.Key.Topic, e.outcome = fmt.Sprintf("%.*s", lease.MaxTopicName, e.Key.Topic), extension.ReplayGone
			e.compared = true
		} else if len(p.waiting) < 2*limit {
			p.waiting[position{e.Key, e.Offset}] = e.Fingerprint
		}
		matches := match(w)
		selected := matches && len(p.entries) < limit
		survey.add(w, selected)
		if selected {
			p.entries = append(p.entries, e)
		} else if matches {
			p.Deferred++
		}
		return true
	})
	if err != nil || len(p.entries) == 0 {
		return p, err
	}
	ids, err := b.markIDs(ctx)
	for i := range p.entries {
		l := &p.entries[i].Letter
		l.TopicID = ids[l.Topic]
	}
	slices.SortFunc(p.entries, func(a, b entry) int {
		return cmp.Or(lease.CompareKeys(a.Key, b.Key), cmp.Compare(a.Offset, b.Offset))
	})
	return p, err
}

// Len returns the number of selected messages.
func (p *Plan) Len() int { return len(p.entries) + p.Forgotten }

// AddMessage selects, in an empty plan, a message that has no dead letter.
func (p *Plan) AddMessage(key lease.Key, offset int64) {
	p.entries = []entry{{ReplayItem: control.ReplayItem{Key: key, Offset: offset}, outcome: extension.ReplayPending}}
}

// byTopic returns the entries that have not been compared, by topic.
func (p *Plan) byTopic() map[string][]*entry {
	topics := map[string][]*entry{}
	for i := range p.entries {
		if e := &p.entries[i]; !e.compared {
			topics[e.Key.Topic] = append(topics[e.Key.Topic], e)
		}
	}
	return topics
}

// Compare reads each source partition from its first selected message, to find the messages that
// are gone, have expired, differ from their dead letter, or are superseded.
//
// A message is superseded if its partition has a later one with the same key that is not itself a
// waiting dead letter. The committed offset does not matter: the group may handle the later message
// at any moment before the replay reaches the earlier one.
//
// A record of a transaction supersedes only if that is known to have committed. The group's isolation
// level is not recorded, and leaving a message out for one that the group never gets would lose it.
// The selected messages may be such records themselves, unless readCommitted is set.
func (p *Plan) Compare(ctx context.Context, client *kafka.Client, readCommitted bool) error {
	p.Compared = true
	for _, entries := range p.byTopic() {
		if err := p.compareTopic(ctx, client, readCommitted, entries); err != nil {
			return err
		}
	}
	return nil
}

func (p *Plan) compareTopic(ctx context.Context, client *kafka.Client, readCommitted bool, all []*entry) error {
	topic, err := reader.Describe(ctx, client, all[0].Key.Topic)
	if err != nil && !errors.Is(err, kafka.ErrUnknownTopic) {
		return err
	}
	byKey := map[lease.Key][]*entry{}
	for _, e := range all {
		byKey[e.Key], e.outcome = append(byKey[e.Key], e), extension.ReplayGone // until it is found
		e.moved = 0 < e.partitions && int(e.partitions) < len(topic.Partitions)
	}
	for key, entries := range byKey {
		if int(key.Partition) < len(topic.Partitions) {
			if err := p.comparePartition(ctx, client, reader.SpanOf(topic, key.Partition, readCommitted), entries); err != nil {
				return err
			}
		}
		for _, e := range entries {
			e.compared = true
		}
		reader.ReportProgress(ctx) // an empty partition or a deleted topic takes no fetch
	}
	findExpired(ctx, client, all) // a scan passes over what retention removes meanwhile
	return ctx.Err()
}

// comparePartition compares the entries of one source partition, whose span is not measured yet.
func (p *Plan) comparePartition(ctx context.Context, client *kafka.Client, span reader.Span, entries []*entry) error {
	measured := []reader.Span{span}
	if err := reader.Measure(ctx, client, measured); err != nil {
		return err
	}
	span = measured[0]
	c := comparison{key: entries[0].Key, waiting: p.waiting, ahead: entries, latest: map[uint64][]*entry{}}
	for _, e := range entries {
		e.noteStart(span.From)
		if e.expired && e.keyHash != 0 {
			c.latest[e.keyHash] = append(c.latest[e.keyHash], e)
		}
	}
	span.From, span.VisitUncommitted = max(span.From, entries[0].Offset), c.find
	return reader.Scan(ctx, client, span, c.visit)
}

// comparison follows one source partition.
type comparison struct {
	key     lease.Key
	waiting map[position]uint64
	ahead   []*entry            // not reached yet, by offset
	latest  map[uint64][]*entry // found or expired, and not superseded so far, by the hash of their key
}

// visit lets m supersede the earlier messages of its key, and then calls find.
func (c *comparison) visit(m *sarama.ConsumerMessage) bool {
	hash := keyHash(m)
	if earlier := c.latest[hash]; earlier != nil && m.Key != nil {
		if fingerprint, ok := c.waiting[position{c.key, m.Offset}]; !ok || fingerprint != fingerprintOf(m) {
			for _, e := range earlier {
				e.supersededBy = m.Offset
			}
			delete(c.latest, hash)
		}
	}
	return c.find(m)
}

// find compares m with the entries at its offset. It reports whether later messages can still make a
// difference.
func (c *comparison) find(m *sarama.ConsumerMessage) bool {
	for ; len(c.ahead) > 0 && c.ahead[0].Offset <= m.Offset; c.ahead = c.ahead[1:] {
		switch e := c.ahead[0]; {
		case e.Offset < m.Offset:
		case e.Fingerprint != 0 && e.Fingerprint != fingerprintOf(m):
			e.outcome = extension.ReplayDiffers
		default:
			if e.outcome = extension.ReplayPending; m.Key != nil {
				hash := keyHash(m)
				c.latest[hash] = append(c.latest[hash], e)
			}
		}
	}
	return len(c.ahead) > 0 || len(c.latest) > 0
}

func keyHash(m *sarama.ConsumerMessage) uint64 { return extension.Fingerprint(0, m.Key, nil) }

func fingerprintOf(m *sarama.ConsumerMessage) uint64 {
	return extension.Fingerprint(max(m.Timestamp.UnixMilli(), -1), m.Key, m.Value)
}

// Request is a Plan, divided into what the owners are asked for and the rest.
type Request struct {
	Items      []control.ReplayItem
	Superseded int // among all compared messages, including the doubtful ones
	Doubtful   int // possibly superseded
	Omitted    int // not in Items, because their replay may do harm
	Undecided  int // those of them that are doubtful or forgotten, and so need a person's decision
	Expired    int // among Items, as far as Compare has found them

	plan       *Plan
	moved      int      // among Doubtful
	asked      []*entry // those of Items
	impossible []*entry // gone or different
}

// Request divides the plan. A message of an unfinished replay is not omitted, because its owner will
// deliver it in any case.
func (p *Plan) Request(omitSuperseded bool) *Request {
	r := &Request{Items: make([]control.ReplayItem, 0, len(p.entries)), Omitted: p.Forgotten, Undecided: p.Forgotten, plan: p}
	for i := range p.entries {
		e := &p.entries[i]
		doubtful := e.doubtful() && !e.requested
		if doubtful {
			r.Doubtful++
			if !e.expired {
				r.moved++
			}
		}
		superseded := e.superseded() || doubtful
		if superseded {
			r.Superseded++
		}
		switch {
		case e.outcome != extension.ReplayPending:
			r.impossible = append(r.impossible, e)
		case superseded && (omitSuperseded || e.compacted) && !e.requested:
			r.Omitted++
			if doubtful {
				r.Undecided++
			}
		default:
			r.Items, r.asked = append(r.Items, e.ReplayItem), append(r.asked, e)
			if e.expired {
				r.Expired++
			}
		}
	}
	return r
}

// Outcomes calls visit for each message that is not omitted. known holds the outcomes of Items so
// far, and may be nil.
func (r *Request) Outcomes(known []extension.ReplayOutcome, visit func(*control.ReplayItem, extension.ReplayOutcome)) {
	for i := range r.impossible {
		visit(&r.impossible[i].ReplayItem, r.impossible[i].outcome)
	}
	for i := range r.Items {
		outcome := extension.ReplayPending
		if i < len(known) {
			outcome = known[i]
		}
		visit(&r.Items[i], outcome)
	}
}

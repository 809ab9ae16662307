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
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/run/deadletter"
)

// letterPatience is how long a replay waits for a dead-letter topic that cannot be read. It covers the
// election of a leader. Giving up loses nothing, because the dead letters stay waiting.
const letterPatience = 20 * time.Second

var errLetterMissing = errors.New("the topic no longer has that dead letter")

// letterReader rebuilds messages that retention has removed from their dead letters. The partitions of a
// Runner take turns with it, which bounds its memory and connections. It does not use the Runner's lock.
type letterReader struct {
	client   *kafka.Client
	group    string
	overhead int // the size of a message without its content

	turn     chan struct{} // has an element while collect runs, and guards the following
	gaveUpAt time.Time     // when letterPatience last ran out
	cause    error         // and why
}

// read passes the messages at the first of the offsets to each, as fetch.Partition.Reread does, and holds about
// room bytes. A message is nil if its dead letter cannot be read. The error is about the first of those.
func (l *letterReader) read(ctx context.Context, buffer *fetch.Partition, q *replayRequest, offsets []int64, room int, each func(*record) bool) (failure error) {
	found := restored{offsets: offsets, messages: map[int64]*record{}, room: room, overhead: l.overhead}
	topic := q.asked.LetterTopic
	var err error
	if topic != "" {
		err = l.collect(ctx, buffer, q, &found)
	}
	if ctx.Err() != nil || buffer.Closed() { // the next owner starts again
		return nil
	}
	for _, offset := range found.offsets {
		m := found.messages[offset]
		if m == nil && topic != "" && failure == nil {
			failure = fmt.Errorf("cannot replay offset %d, because the message has expired and its dead letter cannot be read from topic %s: %w",
				offset, lease.Printable(topic), cmp.Or(err, errLetterMissing))
		}
		if !each(m) {
			break
		}
	}
	return failure
}

// collect reads the dead letters of found.offsets. It reads them in the order of their own topic, which
// takes far fewer requests than the order of the messages. After an error it may have read only some.
func (l *letterReader) collect(claim context.Context, buffer *fetch.Partition, q *replayRequest, found *restored) (err error) {
	select {
	case l.turn <- struct{}{}:
		defer func() { <-l.turn }()
	case <-claim.Done():
		return claim.Err()
	}
	if !q.received.After(l.gaveUpAt) { // or each request of each partition would wait as long again
		return l.cause
	}
	ctx, cancel := context.WithCancel(claim)
	defer cancel()
	patience := time.AfterFunc(letterPatience, cancel)
	defer patience.Stop()

	entries := slices.SortedFunc(slices.Values(q.asked.Entries), func(a, b extension.ReplayEntry) int {
		return cmp.Or(cmp.Compare(a.LetterPartition, b.LetterPartition), cmp.Compare(a.LetterOffset, b.LetterOffset))
	})
	for backoff := new(kafka.Backoff); ctx.Err() == nil; clock.Sleep(ctx, backoff.Next()) {
		entries, err = l.tryAll(ctx, buffer, q.asked, entries, found, func() { patience.Reset(letterPatience) })
		if err == nil || isLasting(err) || buffer.Closed() {
			return err
		}
	}
	if claim.Err() == nil {
		err = fmt.Errorf("no read has succeeded for %v: %w", letterPatience, err)
		l.gaveUpAt, l.cause = time.Now(), err
	}
	return err
}

// isLasting reports whether only an operator can make the dead-letter topic readable.
func isLasting(err error) bool {
	_, inMetadata := errors.AsType[*kafka.TopicError](err)
	return kafka.Unauthorized(err) || inMetadata && errors.Is(err, kafka.ErrUnknownTopic)
}

// tryAll reads the dead letters of the entries, and returns those whose partitions have failed. It calls
// progress after each fetch that succeeds.
func (l *letterReader) tryAll(ctx context.Context, buffer *fetch.Partition, q *extension.ReplayRequest, entries []extension.ReplayEntry,
	found *restored, progress func()) (failed []extension.ReplayEntry, failure error) {
	topics, err := l.client.Topics(ctx, q.LetterTopic)
	topic := topics[q.LetterTopic]
	if err == nil && topic.Err != nil {
		err = &kafka.TopicError{Err: topic.Err}
	}
	if err != nil {
		return entries, err
	}
	for !isLasting(failure) {
		entries = slices.DeleteFunc(entries, func(e extension.ReplayEntry) bool {
			return !found.wants(e.Offset) || int(e.LetterPartition) >= len(topic.Partitions)
		})
		if len(entries) == 0 {
			break
		}
		partition := entries[0].LetterPartition
		var offsets []int64
		for _, e := range entries {
			if e.LetterPartition == partition {
				offsets = append(offsets, e.LetterOffset)
			}
		}
		passed := 0
		expired, err := buffer.RereadFrom(ctx, fetch.Place{Topic: q.LetterTopic, TopicID: topic.ID, Partition: partition}, offsets, func(letter *record) bool {
			if m := l.original(q, entries[passed], topic, letter); m != nil {
				found.add(m)
			}
			passed++
			return true
		})
		if err != nil {
			failed, failure, passed = append(failed, entries[:len(offsets)]...), err, len(offsets)
		} else {
			progress()
		}
		entries = entries[expired+passed:]
	}
	return failed, failure
}

// original returns the message that an entry asks for, or nil if letter is not its dead letter.
func (l *letterReader) original(q *extension.ReplayRequest, e extension.ReplayEntry, topic kafka.Topic, letter *record) *record {
	if letter == nil || !q.IsFor(e, extension.Letter{
		Topic: letter.Topic, TopicID: topic.ID, Partition: letter.Partition, Offset: letter.Offset, Timestamp: letter.Timestamp.UnixMilli(),
	}) {
		return nil
	}
	info, _ := deadletter.Parse(letter.Headers)
	if from := info.Source; info.Group != l.group || from.Topic != q.Key.Topic || from.Partition != q.Key.Partition || from.Offset != e.Offset ||
		extension.Fingerprint(from.Timestamp, letter.Key, letter.Value) != e.Fingerprint {
		return nil
	}
	return info.Original(letter)
}

// restored holds the messages of as many leading offsets as fit into some room, and always that of the first.
type restored struct {
	offsets        []int64 // ascending; shortened when the room is used up
	messages       map[int64]*record
	room, overhead int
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
	for last := len(r.offsets) - 1; r.room < 0 && last > 0; last-- {
		if dropped := r.messages[r.offsets[last]]; dropped != nil {
			r.room += size(dropped) + r.overhead
			delete(r.messages, dropped.Offset)
		}
		r.offsets = r.offsets[:last]
	}
}

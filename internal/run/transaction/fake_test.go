package transaction

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/protocol/txn"
	"github.com/kafka-marshal/marshal/internal/run/output"
)

var errLost = errors.New("no response")

// fixture runs a Committer in a synctest bubble. It fakes the Committer's brokers, group, runner and reporter.
type fixture struct {
	t      *testing.T
	source *Source
	stop   func()

	mu    sync.Mutex
	calls []string                // the requests and heartbeats, in order
	hooks map[string]func() error // by the name of a call; each runs once, under mu, and supplies that call's error

	// the brokers
	ids               []string
	timeouts          []time.Duration // the transaction timeout of each producer reset
	open, outputs     []string        // the values of the records in the open transaction, and in committed ones
	pending, stored   map[int32]kafka.Committed
	unstableUntil     map[int32]time.Time
	refuse            map[string]error // errors by record value
	refuseCheckpoint  map[int32]error
	maxMetadata       int
	epochEnd          kafka.OffsetResult
	leaderEpoch       int32 // of every input partition; requests with an earlier epoch are fenced
	writeTakesPerByte time.Duration
	lastWriteTook     time.Duration
	topic             kafka.Topic // the metadata of the input topic

	// the group
	log     *history.Log
	self    lease.InstanceID
	unread  uint64 // records that the member has written and not read back
	expired bool

	// the runner
	waiting  []*output.Entry
	retryAt  map[*output.Entry]time.Time
	finished []string
	taken    int
	problems map[string]string
}

func withFixture(t *testing.T, test func(r *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		r := &fixture{
			t: t, hooks: map[string]func() error{}, pending: map[int32]kafka.Committed{}, stored: map[int32]kafka.Committed{},
			unstableUntil: map[int32]time.Time{}, refuse: map[string]error{}, refuseCheckpoint: map[int32]error{}, maxMetadata: txn.MaxMetadata,
			epochEnd: kafka.OffsetResult{Offset: math.MaxInt64}, retryAt: map[*output.Entry]time.Time{}, problems: map[string]string{},
			log: history.NewLog(history.Base{World: lease.NewWorld(lease.TopicID{})}), self: lease.InstanceID{1},
		}
		r.join(r.self, lease.ExactlyOnce)
		c := New(Config{Group: "g", Member: r, Client: r, NewProducer: func(id string) Producer {
			r.do(func() { r.ids = append(r.ids, id) })
			return r
		}})
		r.source = c.NewSource(r, func(topic string) bool { return topic == "in" })
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { c.Run(ctx) })
		running.Go(func() { r.source.Serve(ctx, r) })
		r.stop = func() { cancel(); running.Wait() }
		defer r.stop()
		test(r)
	})
}

func (r *fixture) do(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

// pass advances virtual time. The test may then read the fixture's fields until it acts again.
func (r *fixture) pass(d time.Duration) {
	r.do(func() {}) // taking the lock orders the test's earlier reads before whatever happens next
	synctest.Sleep(d)
}

func (r *fixture) on(call string, hook func() error) { r.do(func() { r.hooks[call] = hook }) }

func (r *fixture) call(name string) error {
	r.calls = append(r.calls, name)
	hook := r.hooks[name]
	if delete(r.hooks, name); hook == nil {
		return nil
	}
	return hook()
}

func (r *fixture) count(call string) int {
	return len(slices.DeleteFunc(slices.Clone(r.calls), func(c string) bool { return c != call }))
}

func (r *fixture) checkpoint(partition int32) progress.Set {
	c, err := txn.Parse(r.stored[partition].Offset, r.stored[partition].Metadata)
	require.NoError(r.t, err)
	return c.Set
}

// The following methods fake the brokers.

func (r *fixture) Throttle() time.Duration { return 0 }

func (r *fixture) LastWrite() (last kafka.WriteSize) {
	r.do(func() { last = kafka.WriteSize{Rounds: 1, Took: r.lastWriteTook, Capacity: 2 << 20} })
	return last
}

func (r *fixture) Reset(_ context.Context, timeout time.Duration) (err error) {
	r.do(func() {
		if err = r.call("reset"); err == nil {
			r.open, r.timeouts = nil, append(r.timeouts, timeout)
			clear(r.pending)
		}
	})
	return err
}

func (r *fixture) Resume(context.Context) (err error) {
	r.do(func() { err = r.call("resume") })
	return err
}

func (r *fixture) Write(ctx context.Context, records []*kafka.Record) (err error) {
	var takes time.Duration
	r.do(func() {
		err = r.call("write")
		for i, record := range records {
			takes += r.writeTakesPerByte * time.Duration(len(record.Key))
			if records[i].Err = r.refuse[string(record.Value)]; records[i].Err != nil {
				err = records[i].Err
			} else {
				r.open = append(r.open, string(record.Value))
			}
		}
	})
	began := time.Now()
	await(ctx, nil, takes)
	r.do(func() { r.lastWriteTook = time.Since(began) })
	return errors.Join(err, ctx.Err())
}

func (r *fixture) CommitOffsets(_ context.Context, group string, cs []kafka.Committed) (err error) {
	r.do(func() {
		for i, c := range cs {
			if cs[i].Err = r.refuseCheckpoint[c.Partition]; len(c.Metadata) > r.maxMetadata || group != "g.marshal-txn" {
				cs[i].Err = kafka.ErrTooLarge
			}
			if err = errors.Join(err, cs[i].Err); cs[i].Err == nil {
				r.pending[c.Partition] = c
			}
		}
		err = errors.Join(err, r.call("offsets"))
	})
	return err
}

func (r *fixture) Commit(context.Context) (err error) {
	r.do(func() {
		if err = r.call("end"); err == nil {
			r.applyCommit()
		}
	})
	return err
}

func (r *fixture) applyCommit() {
	maps.Copy(r.stored, r.pending)
	clear(r.pending)
	r.outputs, r.open = append(r.outputs, r.open...), nil
}

func (r *fixture) FetchStableOffsets(_ context.Context, _ string, cs []kafka.Committed) (err error) {
	r.do(func() {
		err = r.call("fetch")
		for i, c := range cs {
			stored, ok := r.stored[c.Partition]
			if cs[i].Offset, cs[i].Metadata, cs[i].Err = stored.Offset, stored.Metadata, nil; !ok {
				cs[i].Offset = -1
			}
			if _, pending := r.pending[c.Partition]; pending || time.Now().Before(r.unstableUntil[c.Partition]) {
				cs[i].Offset, cs[i].Err = -1, kafka.ErrUnstable
			}
		}
	})
	return err
}

func (r *fixture) EpochEnds(_ context.Context, parts []kafka.FetchPart) (results []kafka.EpochEnd) {
	r.do(func() {
		results = slices.Repeat([]kafka.EpochEnd{{Offset: r.epochEnd.Offset, Err: r.epochEnd.Err}}, len(parts))
		for i, p := range parts {
			if p.LeaderEpoch < r.leaderEpoch {
				results[i].Err = kafka.ErrNotLeader
			}
		}
	})
	return results
}

func (r *fixture) Topics(context.Context, ...string) (topics map[string]kafka.Topic, err error) {
	r.do(func() { topics = map[string]kafka.Topic{"in": r.topic} })
	return topics, nil
}

func (r *fixture) Leader(string, int32) (p kafka.Partition, known bool) {
	r.do(func() { p.LeaderEpoch = r.leaderEpoch })
	return p, true
}

func (r *fixture) Fence(_ context.Context, id string, _ time.Duration) (err error) {
	r.do(func() { err = r.call("fence " + id) })
	return err
}

// The following methods fake the group. They need mu, unless the Committer is idle.

func (r *fixture) append(author lease.InstanceID, rec lease.Record) {
	rec.Offset, rec.Instance, rec.Seq = r.log.World().Last()+1, author, 1
	if in := r.log.World().Instance(author); in != nil {
		rec.Seq = in.Seq + 1
	}
	events, _ := r.log.Take(&rec, nil, nil)
	if r.source != nil {
		r.source.committer.Observe(events, r.self)
	}
}

func (r *fixture) join(id lease.InstanceID, options lease.Options) {
	r.append(id, lease.Record{Kind: lease.KindJoin, Join: lease.Join{
		Client: fmt.Sprint("worker", id[0]), MaxVersion: extension.Level,
		Interests: []lease.Interest{{Topics: []lease.TopicInterest{{Topic: "in", Partitions: 8}}, Options: options}},
	}})
}

func (r *fixture) evict(by, target lease.InstanceID) {
	r.append(by, lease.Record{Kind: lease.KindEvict, Evict: lease.Evict{Targets: []lease.Target{{Instance: target, Renewed: r.log.World().Instance(target).Renewed}}}})
}

// Await reads one record back for each millisecond. It writes a heartbeat only when none is unread.
func (r *fixture) Await(ctx context.Context, done func(View) (bool, error)) (err error) {
	for ok := false; ; time.Sleep(time.Millisecond) {
		r.do(func() {
			ok, err = done(View{Log: r.log, Instance: r.self, Seq: r.log.World().Instance(r.self).Seq + r.unread})
			if ok || err != nil {
				return
			}
			if r.unread > 0 {
				r.unread--
			} else {
				err = r.call("heartbeat")
			}
			r.append(r.self, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{P: -1}})
		})
		if ok || err != nil {
			return err
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

func (r *fixture) LeaseValid() (valid bool) {
	r.do(func() { valid = !r.expired })
	return valid
}

// The following methods fake the runner.

type claim struct {
	*output.Input
	end context.CancelFunc
}

// claim starts a partition whose fetch buffer never changes afterwards.
func (r *fixture) claim(partition int32, at fetch.Start, committed progress.Set) claim {
	ctx, cancel := context.WithCancel(r.t.Context())
	in := &output.Input{Key: lease.Key{Topic: "in", Partition: partition}, TopicID: lease.TopicID{1}, Ctx: ctx, Buffer: new(fetch.Partition)}
	in.Buffer.Init(nil, nil, at)
	var held lease.Lease
	r.do(func() {
		r.append(r.self, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: []lease.Key{in.Key}}})
		held, _ = r.log.World().Lease(in.Key)
	})
	r.source.Begin(*in, held.Epoch, committed)
	return claim{in, cancel}
}

// start claims a new partition, and waits until its initial checkpoint is committed.
func (r *fixture) start(partition int32) claim {
	c := r.claim(partition, fetch.Start{}, progress.Set{})
	r.pass(300 * time.Millisecond)
	r.do(func() { r.calls = nil })
	return c
}

func name(partition int32, offset int64) string { return fmt.Sprintf("%d/%d", partition, offset) }

// entry returns the entry of a message that has a key of its own and one output.
func (c claim) entry(offset int64) *output.Entry {
	return &output.Entry{
		Input: c.Input, Offset: offset, Sequence: uint64(c.Key.Partition)<<32 | uint64(offset),
		Records: []kafka.Record{{Topic: "out", Value: []byte(name(c.Key.Partition, offset))}},
	}
}

func (r *fixture) add(entries ...*output.Entry) {
	r.do(func() { r.waiting = append(r.waiting, entries...) })
	r.source.Wake(false)
}

func (r *fixture) Take(maxBytes int, accept func(*output.Input) bool) (entries []*output.Entry) {
	r.do(func() {
		r.waiting = slices.DeleteFunc(r.waiting, func(e *output.Entry) bool {
			if e.Dropped() || maxBytes <= 0 || !accept(e.Input) || time.Now().Before(r.retryAt[e]) {
				return e.Dropped()
			}
			for _, record := range e.Records {
				maxBytes -= len(record.Key)
			}
			e.Outcome, e.Err, e.RetryIn = output.Again, nil, 0
			entries = append(entries, e)
			return true
		})
		r.taken += len(entries)
	})
	return entries
}

func (r *fixture) TakeMore(int, func(*output.Input) bool) []*output.Entry { return nil } // see queueFixture

func (r *fixture) Separate() {}

func (r *fixture) Unpack(entries []*output.Entry) []*output.Entry { return entries }

func (r *fixture) Settle(entries []*output.Entry) {
	r.do(func() {
		r.taken -= len(entries)
		for _, e := range entries {
			switch e.Outcome {
			case output.Finished:
				r.finished = append(r.finished, name(e.Input.Key.Partition, e.Offset))
				continue
			case output.Refused:
				e.Refusals, e.RetryIn = e.Refusals+1, time.Second
			}
			r.waiting, r.retryAt[e] = append(r.waiting, e), time.Now().Add(e.RetryIn)
		}
	})
}

// The following methods fake the reporter.

func (r *fixture) Emit(logrus.Level, event.Event)                    {}
func (r *fixture) Log(logrus.Level, string)                          {}
func (r *fixture) Report(key string, _ time.Duration, e event.Event) { r.Remind(key, e) }
func (r *fixture) Remind(key string, e event.Event)                  { r.do(func() { r.problems[key] = e.Text }) }
func (r *fixture) Clear(key string)                                  { r.do(func() { delete(r.problems, key) }) }

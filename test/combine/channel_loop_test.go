package combine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/sentinel"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

// loopPlan is an application with its own read loop, generated from a random seed.
//
// A flush of a single message never hangs, because nothing could tell that from a bad message.
type loopPlan struct {
	Workers, Readers, Partitions int
	Fetch                        bool // FetchMessage instead of the channel
	FlushSize                    int  // 1 commits each message
	FlushEvery                   time.Duration
	OwnBuffers                   bool // each reader flushes its own messages
	Handling, Gap                time.Duration
	Messages, HangAt             int
	InFlush                      bool // the first flush after HangAt hangs, instead of that message
	HeedsContext                 bool // the work ends with the message's context, and the message is committed anyway
	StallTimeout, DrainTimeout   time.Duration
	Revoking                     time.Duration // how long OnRevoked takes; 0 for no hooks

	// The store may be down before the plan's messages are written; see playOutage.
	Outage, Retry time.Duration
	Blocks        bool // a flush waits for the store even after its messages' contexts have ended
}

func newLoopPlan(seed uint64) loopPlan {
	r := rand.New(rand.NewPCG(seed, 118))
	p := loopPlan{
		Workers: pick(r, 1, 1, 2, 4), Readers: pick(r, 1, logUniform(r, 2, 32)), Partitions: logUniform(r, 1, 50), Fetch: oneIn(r, 3),
		FlushSize: pick(r, 1, logUniform(r, 2, 1000), logUniform(r, 2, 20)), FlushEvery: logUniform(r, 100*ms, 30*time.Second),
		Handling: logUniform(r, ms/100, 300*ms), Gap: pick(r, 0, logUniform(r, ms, 2*time.Second)), Messages: logUniform(r, 5, 300),
		HeedsContext: oneIn(r, 2),
	}
	p.Messages = min(p.Messages, int(time.Minute/max(p.Gap, p.Handling)))
	p.HangAt, p.InFlush = r.IntN(p.Messages), p.FlushSize > 1 && oneIn(r, 3)
	p.OwnBuffers = p.Readers > 1 && oneIn(r, 3)
	p.StallTimeout = pick(r, 0, 2*p.FlushEvery+logUniform(r, 2*time.Second, time.Minute))
	p.Revoking = pick(r, 0, logUniform(r, ms, 3*time.Second))
	if p.FlushSize > 1 && oneIn(r, 3) {
		p.Outage, p.Retry, p.Blocks = logUniform(r, time.Second, 5*time.Minute), logUniform(r, 100*ms, 2*time.Second), oneIn(r, 3)
		p.Workers = max(p.Workers, pick(r, 1, 3, 5))
	}
	p.DrainTimeout = pick(r, 0, logUniform(r, 10*ms, 5*time.Second))
	return p
}

// loopBuffer holds messages until its next flush.
type loopBuffer struct {
	turn     chan struct{} // a lock that the fake clock can wait for
	messages []*marshal.Message
}

// loopWorker runs a plan's application on one consumer.
type loopWorker struct {
	loopPlan
	t      *testing.T
	ctx    context.Context
	client string
	*loopRecord
}

// loopRecord is what the workers of a plan share with its script.
type loopRecord struct {
	down      atomic.Bool // the store
	hung      sync.Map    // the client IDs that have received the bad message
	flushHung atomic.Bool // on a message that is "late"
	retried   atomic.Bool // a flush has waited for the store
	afterHook atomic.Bool // a loop has tried to commit a message that a drain had left to OnRevoked
}

// commit checks that a message whose context has ended cannot be committed. The application may have
// dropped its work.
func (w loopWorker) commit(msg *marshal.Message) {
	ended := msg.Context().Err() != nil
	if err := msg.Commit(); ended {
		assert.Error(w.t, err, "offset %d of t/%d was committed after its context had ended", msg.Offset, msg.Partition)
		if w.Revoking > 0 && errors.Is(context.Cause(msg.Context()), sentinel.ErrDrainTimeout) {
			w.afterHook.Store(true)
		}
	} else if err != nil {
		assert.Error(w.t, msg.Context().Err(), "a commit has failed, but its context goes on: %v", err)
	}
}

// add buffers a message, and flushes if the buffer is full or msg is nil.
func (w loopWorker) add(b *loopBuffer, msg *marshal.Message) {
	b.turn <- struct{}{}
	defer func() { <-b.turn }()
	if msg != nil {
		if b.messages = append(b.messages, msg); len(b.messages) < w.FlushSize {
			return
		}
	}
	if len(b.messages) > 1 && slices.ContainsFunc(b.messages, func(m *marshal.Message) bool { return string(m.Value) == "late" }) {
		w.flushHung.Store(true)
		<-w.ctx.Done()
	}
	if len(b.messages) == 1 && w.down.Load() {
		return
	}
	ended := func(m *marshal.Message) bool { return m.Context().Err() != nil }
	for w.down.Load() && len(b.messages) > 0 && sleep(w.ctx, w.Retry) == nil {
		w.retried.Store(true)
		if !w.Blocks || !w.down.Load() {
			b.messages = slices.DeleteFunc(b.messages, ended) // without a commit, which would show that the worker is alive
		}
	}
	for _, m := range b.messages {
		w.commit(m)
	}
	b.messages = nil
}

// take returns the next message, or nil when the reader's next flush is due.
func (w loopWorker) take(c *marshal.Consumer, due time.Time) (msg *marshal.Message) {
	ctx, cancel := context.WithDeadline(w.ctx, due)
	defer cancel()
	if w.Fetch {
		msg, _ = c.FetchMessage(ctx)
		return msg
	}
	select {
	case msg = <-c.ConsumeChannel():
	case <-ctx.Done():
	}
	return msg
}

func (w loopWorker) read(c *marshal.Consumer, b *loopBuffer) {
	for due := time.Now(); w.ctx.Err() == nil; {
		switch msg := w.take(c, due); {
		case msg == nil && c.Terminated():
			w.add(b, nil)
			return
		case msg == nil:
			w.add(b, nil)
			due = time.Now().Add(w.FlushEvery)
		case string(msg.Value) != "bad":
			_ = sleep(w.ctx, w.Handling)
			w.add(b, msg)
		case w.HeedsContext:
			w.hung.Store(w.client, true)
			select {
			case <-msg.Context().Done():
				w.commit(msg)
			case <-w.ctx.Done():
			}
		default:
			w.hung.Store(w.client, true)
			<-w.ctx.Done()
		}
	}
}

func (w loopWorker) start(broker *testutil.Cluster, running *sync.WaitGroup) *marshal.Consumer {
	t, logger := w.t, logrus.New()
	logger.Out = io.Discard
	m, err := marshal.NewMarshaler(w.client, "g", broker.Addrs(), marshal.WithSaramaConfig(memnet.Configure(t, nil)), marshal.WithLogger(logger))
	must(t, err)
	t.Cleanup(m.Terminate)
	o := marshal.ConsumerOptions{StallTimeout: w.StallTimeout, DrainTimeout: w.DrainTimeout, MaxWait: 5 * time.Second}
	if w.Revoking > 0 {
		o.Hooks = &marshal.ClaimHooks{OnRevoked: func(ctx context.Context, _ *marshal.Claim) error { return sleep(ctx, w.Revoking) }}
	}
	c, err := m.NewConsumer([]string{"t"}, o)
	must(t, err)
	var b *loopBuffer
	for range w.Readers {
		if b == nil || w.OwnBuffers {
			b = &loopBuffer{turn: make(chan struct{}, 1)}
		}
		running.Add(1)
		go func(b *loopBuffer) { defer running.Done(); w.read(c, b) }(b)
	}
	return c
}

// produce writes the plan's messages, and returns the place of the bad one as in "offset 3 of t/1".
func (p loopPlan) produce(t *testing.T, r *rand.Rand, broker *testutil.Cluster) (bad string) {
	for i := range p.Messages {
		value, partition := "good", int32(r.IntN(p.Partitions))
		if p.InFlush && i >= p.HangAt {
			value = "late"
		} else if i == p.HangAt {
			value = "bad"
		}
		offset, err := broker.Produce("t", partition, testutil.Text(value))
		assert.NoError(t, err)
		if value == "bad" {
			bad = fmt.Sprintf("offset %d of t/%d", offset, partition)
		}
		time.Sleep(p.Gap)
	}
	return bad
}

func TestLoopsCannotCommitAMessageWhoseContextHasEnded(t *testing.T) {
	for i := range seedsToRun() {
		seed := *firstSeed + i
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			bubble(t, func(t *testing.T) { endClaimsOfLoops(t, seed) })
		})
	}
}

// endClaimsOfLoops ends claims in random ways while the loops hold messages. loopWorker.commit has the checks.
func endClaimsOfLoops(t *testing.T, seed uint64) {
	p, r := newLoopPlan(seed), rand.New(rand.NewPCG(seed, 2))
	p.HeedsContext, p.InFlush, p.DrainTimeout = true, false, logUniform(r, 10*ms, 5*time.Second)
	p.Gap = min(p.Gap, 50*ms)
	t.Logf("%+v", p)
	broker := testutil.NewCluster(t, testutil.WithTopic("t", int32(p.Partitions)))
	ctx, stop := context.WithCancel(bg)
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() { p.produce(t, rand.New(rand.NewPCG(seed, 1)), broker) })

	var workers []*marshal.Consumer
	for i := range 8 {
		if len(workers) == 0 || oneIn(r, 3) {
			workers = append(workers, loopWorker{p, t, ctx, fmt.Sprint("w", i), new(loopRecord)}.start(broker, &running))
		} else if oneIn(r, 3) {
			must(t, workers[0].Seek(ctx, "t", int32(r.IntN(p.Partitions)), 0))
		} else {
			workers[0].Terminate(oneIn(r, 2))
			workers[0].Marshaler().Terminate()
			workers = workers[1:]
		}
		time.Sleep(logUniform(r, 100*ms, 10*time.Second))
	}
	for _, c := range workers {
		c.Terminate(true)
	}

	// Few seeds end a message under a hook, so a last worker drains while it holds the bad one.
	p.Revoking, p.StallTimeout = cmp.Or(p.Revoking, 100*ms), 0
	last := loopWorker{p, t, ctx, "last", new(loopRecord)}
	c := last.start(broker, &running)
	for end := time.Now().Add(5 * time.Minute); time.Now().Before(end); time.Sleep(100 * ms) {
		if _, holds := last.hung.Load(last.client); holds {
			break
		}
	}
	c.Terminate(true)
	synctest.Wait()
	assert.True(t, last.afterHook.Load(), "no message ended under a hook")
}

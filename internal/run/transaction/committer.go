// Package transaction commits the outputs of ConsumerOptions.ExactlyOnce to Kafka, together with
// the checkpoints that say which messages they belong to. It does the I/O of each transaction, and
// internal/protocol/txn makes the decisions.
//
// A Marshaler has one [Committer], which owns the transactional ID of its instance. Each consumer adds a
// [Source], which is the output.Sink of its runner. Read Committer.round first, and then transaction.go.
package transaction

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/protocol/txn"
	"github.com/kafka-marshal/marshal/internal/run/output"
)

// Producer is a kafka.Transactor.
type Producer interface {
	Reset(ctx context.Context, timeout time.Duration) error
	Throttle() time.Duration
	LastWrite() kafka.WriteSize
	Resume(ctx context.Context) error
	Write(ctx context.Context, records []*kafka.Record) error
	CommitOffsets(ctx context.Context, group string, cs []kafka.Committed) error
	Commit(ctx context.Context) error
}

// Client is the part of kafka.Client that a Committer needs beside its Producer.
type Client interface {
	FetchStableOffsets(ctx context.Context, group string, cs []kafka.Committed) error
	Topics(ctx context.Context, names ...string) (map[string]kafka.Topic, error)
	Leader(topic string, partition int32) (kafka.Partition, bool)
	EpochEnds(ctx context.Context, parts []kafka.FetchPart) []kafka.EpochEnd
	Fence(ctx context.Context, id string, timeout time.Duration) error
}

// Member is the Marshaler as a member of its group.
type Member interface {
	// Await calls done under the group lock. While that returns false, it writes a heartbeat and calls it
	// again after each record that it reads back. It fails if the member is not in the group.
	Await(ctx context.Context, done func(View) (bool, error)) error
	// LeaseValid reports whether the member's claims are certainly still its own.
	LeaseValid() bool
}

// View is the state of a Member. It is valid only under the group lock.
type View struct {
	Log      *history.Log
	Instance lease.InstanceID
	Seq      uint64 // of the last record that it has begun to write
}

// Config configures a Committer.
type Config struct {
	Group       string
	Member      Member
	Client      Client
	NewProducer func(id string) Producer
}

const (
	problemKey = "transaction"

	idlePoll   = time.Second           // how often an idle Committer looks for checkpoints to refresh
	minPause   = 20 * time.Millisecond // between rounds that commit nothing
	abortLimit = time.Second           // how long it tries to abort when it stops
	maxBytes   = 32 << 20              // that a transaction takes from one Source at a time
	refusedFor = 5 * time.Second       // how long an input waits after the brokers have refused its checkpoint
)

// Committer commits the transactions of one Marshaler, one at a time. It is safe for concurrent use.
type Committer struct {
	config       Config
	wake, urgent chan struct{}
	fencesDue    chan struct{}
	crowded      atomic.Bool

	mu      sync.Mutex // taken before the lock of a partition, and no other
	sources []*Source  // those that are being served
	inputs  map[*fetch.Partition]*input
	fences  txn.Fences
	targets []lease.InstanceID // to be fenced

	failingSince, reportedAt time.Time // zero unless a failure or a delay has been reported since the last good round

	// The remaining fields are owned by Run.
	instance     lease.InstanceID
	producer     Producer
	ready        bool              // the producer has been reset, and has not failed since
	open         bool              // it may have an open transaction
	previous     []kafka.Committed // the inputs of the last transaction, until its end is visible
	backlogged   bool              // the last transaction has just committed several chunks; see overlap.go
	began, ended time.Time         // of the last transaction
	pace         txn.Pace
	timeout      time.Duration   // of the producer's transactions since its last reset
	chunk        []*kafka.Record // empty; its memory is reused
	sizer        txn.Sizer
	long         longTransactions
	started      time.Time // the origin of the sizer's clock
	metadataSize int       // the most that the brokers are known or assumed to accept; changes under mu
}

// input is a partition under one local claim. After Source.Begin it is owned by Committer.Run.
type input struct {
	output.Input
	source *Source
	epoch  int64

	committed progress.Set // what its checkpoint covers
	refreshAt time.Time    // when to commit even without entries
	refusedTo time.Time    // see refusedFor
	unknown   *part        // its part of a transaction whose outcome is not known yet
}

// New returns a Committer. It commits nothing until Run is called.
func New(config Config) *Committer {
	return &Committer{
		config: config, wake: make(chan struct{}, 1), urgent: make(chan struct{}, 1), fencesDue: make(chan struct{}, 1),
		inputs: map[*fetch.Partition]*input{}, pace: txn.PaceOf(1), metadataSize: txn.MaxMetadata,
		timeout: txn.Timeout, long: longTransactions{timeout: txn.LongTimeout}, started: time.Now(),
	}
}

// Run commits transactions until ctx ends. It then aborts the one that is open, if any.
func (c *Committer) Run(ctx context.Context) {
	var fencing sync.WaitGroup
	fencing.Go(func() { c.runFences(ctx) })
	defer fencing.Wait()
	backoff := kafka.Backoff{Min: 20 * time.Millisecond, Max: time.Second}
	for ctx.Err() == nil {
		began := time.Now()
		busy, err := c.round(kafka.OnDelay(ctx, func(err error) { c.report(began, err) }))
		switch {
		case ctx.Err() != nil:
		case err != nil:
			c.report(began, err)
			c.abort(ctx, txn.Timeout) // readers wait for as long as the transaction is open
			clock.Sleep(ctx, max(backoff.Next(), c.pace.Urgent-time.Since(c.began)))
		case busy:
			backoff.Reset()
			clock.Sleep(ctx, c.pace.Urgent-time.Since(c.began))
			await(ctx, c.urgent, max(c.pace.Usual-time.Since(c.began), minPause-time.Since(began)))
		default:
			await(ctx, c.wake, idlePoll)
		}
	}
	c.abort(context.WithoutCancel(ctx), abortLimit)
}

// ForgetCluster drops the producer and the queued fences while the client moves to another cluster. Run must
// have returned. It does nothing on a nil Committer.
func (c *Committer) ForgetCluster() {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.fences, c.targets = txn.Fences{}, nil
	c.instance, c.producer, c.open = lease.InstanceID{}, nil, false
}

func await(ctx context.Context, signal <-chan struct{}, limit time.Duration) {
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-signal:
	case <-timer.C:
	case <-ctx.Done():
	}
}

// round commits what is waiting. busy says that the next round should not wait for a Wake.
func (c *Committer) round(ctx context.Context) (busy bool, err error) {
	c.backlogged = c.backlogged && time.Since(c.ended) < idlePoll
	inputs := c.runningInputs()
	if len(inputs) == 0 || !c.config.Member.LeaseValid() {
		return false, nil
	}
	if err := c.prepareProducer(ctx, false); err != nil {
		return false, err
	}
	unknown, err := c.reload(ctx, inputs)
	if err != nil {
		return false, err
	}
	select {
	case <-c.urgent: // this round serves it
	default:
	}
	transactions := c.take(inputs)
	for i, t := range transactions {
		if err == nil && i > 0 {
			clock.Sleep(ctx, c.pace.Urgent-time.Since(c.began))
		}
		if err == nil && (i > 0 || t.long) {
			err = c.prepareProducer(ctx, t.long)
		}
		if err == nil {
			err = c.commit(ctx, t)
		} else {
			settleAll(t.parts, output.Again, nil)
		}
	}
	c.abort(ctx, txn.Timeout)
	if err == nil && c.ready {
		c.reportRecovery()
	}
	return unknown || len(transactions) > 0, err
}

// runningInputs forgets the inputs that have ended, and returns the others.
func (c *Committer) runningInputs() map[*fetch.Partition]*input {
	var abandoned []*part
	c.mu.Lock()
	maps.DeleteFunc(c.inputs, func(_ *fetch.Partition, in *input) bool {
		ended := in.Ctx.Err() != nil
		if ended && in.unknown != nil {
			abandoned = append(abandoned, in.unknown) // the next owner's load finds the outcome
		}
		return ended
	})
	inputs := maps.Clone(c.inputs)
	c.mu.Unlock()
	settleAll(abandoned, output.Again, nil)
	return inputs
}

// limitMetadata lowers the size of checkpoints, after the brokers have refused one.
func (c *Committer) limitMetadata(size int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.metadataSize = min(c.metadataSize, size)
	for buffer := range c.inputs {
		buffer.UseCheckpoint(txn.Capacity(c.metadataSize))
	}
}

// view calls f with the member's state.
func view(ctx context.Context, m Member, f func(View)) error {
	return m.Await(ctx, func(v View) (bool, error) {
		f(v)
		return true, nil
	})
}

// prepareProducer makes the producer of the member's present instance ready for a new transaction, which is
// an ordinary or a long one. Only a reset can change the timeout.
func (c *Committer) prepareProducer(ctx context.Context, long bool) error {
	if c.producer != nil {
		clock.Sleep(ctx, c.producer.Throttle())
	}
	var instance lease.InstanceID
	members := 0
	if err := view(ctx, c.config.Member, func(v View) {
		instance = v.Instance
		for range v.Log.World().Instances() {
			members++
		}
	}); err != nil {
		return err
	}
	c.pace = txn.PaceOf(members)
	c.crowded.Store(c.pace.Crowded)
	if instance != c.instance {
		c.abort(ctx, abortLimit)
		c.instance, c.producer = instance, c.config.NewProducer(txn.ID(c.config.Group, instance))
		c.ready, c.open, c.previous = false, false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, txn.Timeout)
	defer cancel()
	var err error
	switch {
	case long:
		err = c.resetLong(ctx)
	case !c.ready || c.timeout != txn.Timeout:
		err = c.reset(ctx, txn.Timeout)
	}
	if err != nil || c.backlogged {
		return err
	}
	return c.awaitPrevious(ctx)
}

func (c *Committer) reset(ctx context.Context, timeout time.Duration) error {
	err := c.producer.Reset(ctx, timeout)
	if c.ready = err == nil; c.ready {
		c.open, c.timeout = false, timeout
	}
	return err
}

// abort ends a transaction that has failed. If it cannot, prepareProducer tries again and says why.
func (c *Committer) abort(ctx context.Context, limit time.Duration) {
	if c.open {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		_ = c.reset(ctx, txn.Timeout)
	}
}

// awaitPrevious waits until the group coordinator has applied the end of the last transaction. Some
// brokers would otherwise apply it to the offsets of the next one (KAFKA-17507). One stable input proves
// it; the others may have new owners with transactions of their own.
func (c *Committer) awaitPrevious(ctx context.Context) error {
	backoff := kafka.Backoff{Min: time.Millisecond, Max: 100 * time.Millisecond}
	unstable := func(o kafka.Committed) bool { return errors.Is(o.Err, kafka.ErrUnstable) }
	for tries := 0; len(c.previous) > 0; tries++ {
		asked := c.previous
		if tries < 3 {
			asked = asked[:1]
		}
		if err := c.config.Client.FetchStableOffsets(ctx, txn.Group(c.config.Group), asked); err != nil {
			return err
		}
		stable := slices.ContainsFunc(asked, func(o kafka.Committed) bool { return o.Err == nil })
		if stable || len(asked) == len(c.previous) && !slices.ContainsFunc(asked, unstable) { // or none can be asked about any more
			c.previous = nil
		} else if err := backoff.Wait(ctx); err != nil {
			return fmt.Errorf("the previous transaction has not ended: %w", err)
		}
	}
	return nil
}

// reload learns the outcome of a transaction whose EndTxn has failed, and reports whether some input
// still waits for it. Each checkpoint that a claim commits has a later mark than the one before, so the
// stored one equals the attempt only if the transaction has committed.
func (c *Committer) reload(ctx context.Context, inputs map[*fetch.Partition]*input) (waiting bool, err error) {
	var parts []*part
	for _, in := range inputs {
		if in.unknown != nil {
			parts = append(parts, in.unknown)
		}
	}
	if len(parts) == 0 {
		return false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, txn.Timeout)
	defer cancel()
	stored := offsetsOf(parts)
	for i, p := range parts {
		stored[i].TopicID = p.input.TopicID
	}
	if err := c.config.Client.FetchStableOffsets(ctx, txn.Group(c.config.Group), stored); err != nil {
		return true, err
	}
	if err := c.checkMissing(ctx, parts, stored); err != nil {
		return true, err
	}
	for i, p := range parts {
		switch s := stored[i]; {
		case s.Err != nil:
			waiting = true
			p.input.source.reporter.Report("outcome", c.pace.Usual, event.Failure(time.Now(), "cannot learn the outcome of a transaction", s.Err))
		case s.Offset == p.offset.Offset && s.Metadata == p.offset.Metadata:
			p.finish()
		default:
			p.settle(output.Again, nil)
		}
	}
	return waiting, nil
}

// checkMissing sets an error for each checkpoint that may be missing only because its topic was deleted, which
// deletes the topic's offsets too. The transaction may then have committed, so its outputs must not be written
// again. The input waits until the fetcher notices the change and ends it.
//
// The fetch has asked the coordinator about the topic. This adds the view of any other broker, in case a proxy
// responds to metadata requests from a cache.
func (c *Committer) checkMissing(ctx context.Context, parts []*part, stored []kafka.Committed) error {
	missing := func(s kafka.Committed) bool { return s.Err == nil && s.Offset < 0 }
	var names []string
	for _, s := range stored {
		if missing(s) {
			names = append(names, s.Topic)
		}
	}
	if len(names) == 0 {
		return nil
	}
	topics, err := c.config.Client.Topics(ctx, slices.Compact(names)...) // offsetsOf has sorted them
	if err != nil {
		return err
	}
	for i, p := range parts {
		switch topic := topics[stored[i].Topic]; {
		case !missing(stored[i]):
		case topic.Err != nil:
			stored[i].Err = topic.Err
		case !p.input.TopicID.Same(topic.ID):
			stored[i].Err = fmt.Errorf("topic %s was re-created", lease.Printable(stored[i].Topic))
		}
	}
	return nil
}

// reportRecovery ends the problem that report has started. If that has lasted long enough to be logged, so is
// its end.
func (c *Committer) reportRecovery() {
	c.mu.Lock()
	since, lasted := c.failingSince, c.reportedAt.Sub(c.failingSince)
	c.failingSince, c.reportedAt = time.Time{}, time.Time{}
	c.mu.Unlock()
	c.eachReporter(func(r event.Reporter) {
		r.Clear(problemKey)
		if lasted >= problems.LastsAfter {
			r.Log(logrus.InfoLevel, fmt.Sprintf("committing outputs again after %v", time.Since(since).Round(100*time.Millisecond)))
		}
	})
}

// report reports the failure or the delay of a round. It is safe for concurrent use.
func (c *Committer) report(began time.Time, err error) {
	c.mu.Lock()
	if c.reportedAt = time.Now(); c.failingSince.IsZero() {
		c.failingSince = began
	}
	c.mu.Unlock()
	e := event.Failure(began, "cannot commit outputs", err)
	c.eachReporter(func(r event.Reporter) { r.Report(problemKey, 2*txn.Timeout, e) })
}

// eachReporter calls f for each consumer that has inputs or is being served.
func (c *Committer) eachReporter(f func(event.Reporter)) {
	c.mu.Lock()
	sources := slices.Clone(c.sources)
	for _, in := range c.inputs {
		if !slices.Contains(sources, in.source) {
			sources = append(sources, in.source)
		}
	}
	c.mu.Unlock()
	for _, s := range sources {
		f(s.reporter)
	}
}

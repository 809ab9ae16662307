package marshal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/IBM/sarama"
	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/consume/stalls"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/run"
)

// Handler processes one message for [Consumer.Run]. Returning nil commits the message. An error or
// a panic is retried, unless the error is [Permanent]. [RetryAfter] and [Unavailable] set the delay.
// [Postpone] asks for another call later, without a failure.
//
// ctx has the values of Run's context, and ends when the handler returns. Work that outlives the
// handler needs [context.WithoutCancel]. ctx ends earlier at RunOptions.Timeout, at a Seek, when the
// claim is lost, when a drain times out, when an operator skips the message (see [ErrSkipped]), or as
// RunOptions.CancelOnLeaseExpiry describes. Only the first of these counts as a failed attempt. After
// a drain, [context.Cause] names DrainTimeout and wraps [ErrClaimLost], or [ErrTerminated] if the
// partition is kept for a restart.
//
// A handler may change or keep the message; retries and dead letters get it as it was fetched.
// Calling Commit on it has no effect, and CommitMessages returns ErrCommitPending: only the
// returned error decides.
type Handler func(ctx context.Context, m *Message) error

// Order selects the messages that [Consumer.Run] handles one at a time, in offset order.
type Order int

const (
	// OrderByKey orders the messages of a partition that have the same key. Messages with a nil key
	// are unordered. It is the default.
	OrderByKey Order = iota
	// OrderByPartition orders all messages of a partition.
	OrderByPartition
	// OrderNone lets any messages run concurrently.
	OrderNone
)

// RunOptions configures [Consumer.Run]. The zero value works.
type RunOptions struct {
	// Concurrency is the most handlers that run at once, over all partitions, 1 to 1,000,000.
	// Fewer are started while they keep other goroutines waiting for a CPU, so that heartbeats still
	// go out. Under Run, the retries of calls that failed after a second or more share half of it, and get
	// more as they succeed. Defaults to 64, and to 16 for [Consumer.RunBatch].
	Concurrency int
	// Order selects the messages that wait for each other. With OrderByKey, [RunOptions.Key] says what
	// a key is. To handle whole partitions in order, use OrderByPartition.
	// [ConsumerOptions.StrictOrdering] is meant for the other ways to read, and overrides Order with
	// OrderByPartition. Defaults to OrderByKey.
	Order Order
	// Key returns the key for OrderByKey, or nil for an unordered message. Set it to order messages by
	// something other than the record's key, such as a header. It requires that [RunOptions.Order] is
	// OrderByKey, and is ignored with [ConsumerOptions.StrictOrdering].
	//
	// It is called concurrently for different partitions, and must not block, or change or keep the
	// message. A panic is a permanent failure of that message.
	//
	// With a handler that returns within microseconds, it doubles or triples the CPU for a message, because each
	// is then scheduled separately. Defaults to the record's key.
	Key func(m *Message) []byte

	// Timeout cancels the context of a handler or OnDeadLetter call that takes longer. The call
	// occupies its key and its worker until it returns, and nil still counts as success. Set
	// ConsumerOptions.DrainTimeout a few seconds higher, or a handover or shutdown cancels calls sooner.
	// Defaults to 0, no limit.
	Timeout time.Duration
	// MaxAttempts is the number of failed attempts after which a message is a dead letter. The count
	// restarts with each claim. With the default backoff, 5 attempts take 1.5 to 3 s, 12 take about 2 minutes
	// and 25 about 6 minutes. A partial outage that lasts longer makes dead letters of good messages, so prefer
	// to return [Permanent] for bad ones. If you set it, set MaxOutage too. Defaults to 0, which retries forever.
	MaxAttempts int
	// RetryBackoffMin and RetryBackoffMax bound the delay before a retry after the handler has failed.
	// The delay doubles with each failure and has jitter. Both must be at most 24 hours. For the delay
	// after a failed fetch or OnAssigned hook, see [ConsumerOptions.RetryBackoffMin].
	//
	// While a message waits for its retry, the others of its partition are scheduled separately. With a handler that
	// returns within microseconds, that about triples their CPU.
	//
	// The bounds default to 100 ms and 30 s, or to the other one if the default would conflict with it.
	RetryBackoffMin, RetryBackoffMax time.Duration

	// DeadLetterTopic is an existing topic that receives dead letters: their key, value and headers,
	// followed by the headers marshal-topic, marshal-partition, marshal-offset, marshal-timestamp,
	// marshal-group, marshal-attempts, marshal-error and marshal-partitions. A message is committed once
	// all in-sync replicas have its dead letter. A failed write is retried, and blocks the key meanwhile.
	//
	// When Run gives a partition up, the unfinished messages that Kafka no longer has become dead letters
	// too, because the next owner could not read them.
	//
	// Create the topic with retention.ms=-1, or Kafka deletes dead letters that still wait. All of them
	// then stay on disk until you delete them. Workers need Write on it, and Read to replay a message
	// that has expired from its own topic.
	//
	// If the message was a dead letter before, those headers are replaced, and marshal-round and
	// marshal-first-topic, -partition, -offset and -timestamp are added. A message that has been a
	// dead letter seven times is taken to be in a loop, and blocks its key instead.
	//
	// By default a dead letter goes nowhere: it blocks its key until it is skipped or the claim ends.
	DeadLetterTopic string
	// OnDeadLetter is the alternative to DeadLetterTopic. It runs like a handler and also receives
	// the last attempt's error. It is retried until it returns nil, which commits the message.
	OnDeadLetter func(ctx context.Context, m *Message, cause error) error

	// Partitioner chooses the partitions of the outputs of [Message.Emit]. Set it to the one that your producer
	// has used so far, such as sarama.NewHashPartitioner, or most keys move to other partitions. Dead letters
	// for DeadLetterTopic always use the default.
	//
	// As in sarama, it is called once for each topic, and the partitioner that it returns is not called
	// concurrently. That may see an output again after a failed write. It must not block, or change or keep the
	// message. An error, a panic or a partition out of range is treated like an output that Kafka refuses.
	//
	// Each output is converted to a sarama.ProducerMessage for it, which adds about a quarter to the CPU of
	// a handler that only copies. Defaults to the partitioning of Java's producer.
	Partitioner sarama.PartitionerConstructor

	// KeepPartitions reserves the partitions for the next process with the same client ID when Run's
	// context ends, for ConsumerOptions.RestartGrace. By default they are handed over.
	KeepPartitions bool
	// CancelOnLeaseExpiry cancels the contexts of running calls when the lease expires, which is before
	// another worker can take their partitions. [context.Cause] then wraps [ErrSuspended]. An error from
	// such a call is not a failed attempt, and nil still counts as success.
	//
	// By default calls continue, so that a Kafka outage wastes no work. A worker that is cut off from
	// Kafka then learns only when it reconnects that another one has taken over.
	CancelOnLeaseExpiry bool

	// MaxOutage is how long it counts as an outage, and not as bad messages, when nearly all calls fail.
	// Set it longer than any outage of your dependencies that you expect, such as an hour.
	//
	// With it, a retry waits until other calls succeed, for at most RetryBackoffMax, and a few retries
	// probe for the end of the outage. Failures count towards MaxAttempts only while other calls succeed,
	// so a bad message becomes a dead letter after MaxOutage if there is no other traffic. Each attempt
	// takes at least as long as another call, so among calls of 20 s, five attempts take two to six minutes.
	// If only some keys fail, as with one shard down, that looks like bad messages; use [RetryAfter].
	//
	// Defaults to 0, which counts every failure.
	MaxOutage time.Duration
	// RateLimit is the most handler calls per second for the whole group, retries included. Each worker
	// takes the fraction that it owns of its topics' partitions, and uses it on any of them. The group
	// stays below the limit if some workers have less to do. Give all workers the same value. A worker can
	// save up 50 ms of its share, plus one call. Workers that subscribe to different topics each apply the
	// limit to their own set of topics.
	//
	// With a handler that returns within microseconds, it doubles or triples the CPU for a message under Run,
	// because each call is then admitted separately. Defaults to 0, no limit.
	RateLimit float64
	// MaxCrashes makes a message a dead letter once the process has died this many times while the
	// message ran alone, as with os.Exit, a fatal error or an out-of-memory kill. It is 0, or 2 to 1000.
	//
	// After a crash, the next owner records in the coordination topic which offsets it is about to run.
	// If it crashes too, the next one runs those messages one at a time, and records each first. Finding
	// a message therefore takes two crashes more than MaxCrashes. A worker that was only frozen or cut
	// off retracts its record when it returns. Give all workers the same value.
	//
	// Defaults to 0, which redelivers such a message forever.
	MaxCrashes int
}

func (o RunOptions) withDefaults() RunOptions {
	o.Concurrency = cmp.Or(o.Concurrency, 64)
	o.RetryBackoffMax = cmp.Or(o.RetryBackoffMax, max(30*time.Second, o.RetryBackoffMin))
	o.RetryBackoffMin = cmp.Or(o.RetryBackoffMin, min(100*time.Millisecond, o.RetryBackoffMax))
	return o
}

// Validate returns all problems of the options in one error, or nil.
func (o RunOptions) Validate() error {
	o = o.withDefaults()
	var errs []error
	check := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf("marshal: "+format, args...))
		}
	}
	check(o.Concurrency >= 1 && o.Concurrency <= 1_000_000, "Concurrency is %d, must be 1 to 1000000", o.Concurrency)
	check(o.Order >= OrderByKey && o.Order <= OrderNone, "Order is %d, use OrderByKey, OrderByPartition or OrderNone", o.Order)
	check(o.Key == nil || o.Order == OrderByKey, "Key requires OrderByKey")
	check(o.Timeout >= 0, "Timeout is %v, must not be negative", o.Timeout)
	check(o.MaxOutage >= 0 && o.MaxOutage <= 365*24*time.Hour, "MaxOutage is %v, must be 0 to a year", o.MaxOutage)
	check(o.RateLimit == 0 || o.RateLimit >= 1e-6 && o.RateLimit <= 1e12, "RateLimit is %v, must be 0, or 1e-6 to 1e12", o.RateLimit)
	check(o.MaxCrashes == 0 || o.MaxCrashes >= 2 && o.MaxCrashes <= 1000, "MaxCrashes is %d, must be 0, or 2 to 1000", o.MaxCrashes)
	check(o.MaxAttempts >= 0, "MaxAttempts is %d, must not be negative", o.MaxAttempts)
	check(o.RetryBackoffMin > 0 && o.RetryBackoffMin <= o.RetryBackoffMax && o.RetryBackoffMax <= 24*time.Hour,
		"RetryBackoffMin and RetryBackoffMax are %v and %v, must be positive, in order and at most 24h",
		o.RetryBackoffMin, o.RetryBackoffMax)
	if o.DeadLetterTopic != "" {
		err := checkTopicName(o.DeadLetterTopic)
		check(err == nil, "DeadLetterTopic: %w", err)
		check(o.OnDeadLetter == nil, "set DeadLetterTopic or OnDeadLetter, not both")
	}
	return errors.Join(errs...)
}

// Run calls handler for every message, concurrently and in key order, until ctx ends. Use it unless you
// have a reason to commit and retry messages yourself.
//
// Run commits, retries and dead-letters messages as [RunOptions] describes. A slow or failing key
// delays only itself, until its partition reaches MaxInFlight or its share of MaxBufferedBytes.
// Failures do not end Run; they show in the log, Events and Healthy.
//
// Before a partition moves, its running handlers get DrainTimeout to finish and no others start.
// The next owner skips the messages that were finished, even those after an unfinished one.
//
// When ctx ends, Run drains all partitions in that way, terminates the consumer and returns nil.
// It waits up to 10 s more for Kafka, and 1 s for handlers that ignore their cancelled context.
// [ClaimHooks.OnRevoked] gets another DrainTimeout.
// The caller must still terminate the Marshaler.
//
// Run returns ErrTerminated if the consumer is terminated first. It must be the consumer's only
// reader, and returns ErrRunConflict otherwise.
func (c *Consumer) Run(ctx context.Context, handler Handler, options RunOptions) error {
	c.mustBeReal()
	return c.runHandler(ctx, handler, nil, options)
}

// runHandler carries out Run, or RunBatch if batch is set.
func (c *Consumer) runHandler(ctx context.Context, handler Handler, batch *run.BatchConfig[Message], options RunOptions) error {
	switch topic := options.DeadLetterTopic; {
	case ctx == nil:
		return ErrNilContext
	case handler == nil && batch == nil:
		return errors.New("marshal: Run requires a handler")
	case c.topicSet.Subscribes(topic) && !c.topicSet.Matches(topic):
		return fmt.Errorf("marshal: DeadLetterTopic %s is read by this consumer, so dead letters would loop", topic)
	case topic == c.m.cluster.settings.topic:
		return fmt.Errorf("marshal: DeadLetterTopic %s is the coordination topic", topic)
	}
	problems.WarnOfTinyDurations("RunOptions", options, (*runHost)(c).Warn) // first, because it may explain an error
	if err := options.Validate(); err != nil {
		return err
	}
	if c.options.StrictOrdering {
		options.Order, options.Key = OrderByPartition, nil
	}
	r := run.New(ctx, (*runHost)(c), c.runConfig(handler, batch, options.withDefaults()))
	if err := c.dispatcher.replaceDelivery(runDelivery{r}); err != nil {
		return err
	}
	_ = c.runLimits.update(c, func() { c.runner.Store(r) }) // r.Run reports a termination
	c.topicSet.ExcludeDeadLetters(options.DeadLetterTopic)
	c.trackFinishedRanges()
	clock.Notify(c.m.kick) // to publish the dead-letter topic
	return r.Run()
}

// Permanent marks an error that no retry can fix, such as a malformed message. If a [Handler] returns it,
// wrapped or not, the message is a dead letter at once.
//
// The result is never nil, even if err is. So call it only when the work has failed, and return nil otherwise.
func Permanent(err error) error { return run.Permanent(err) }

// IsPermanent reports whether err, or an error that it wraps, came from [Permanent].
func IsPermanent(err error) bool { return run.IsPermanent(err) }

// RetryAfter makes only this message's key wait for d, and then retries the message. If a [Handler] returns
// it, wrapped or not, no attempt is counted, so the message never becomes a dead letter for it. Use it when a
// part of a dependency refuses, such as one tenant's quota or one shard. It is reported as a failure, so use
// [Postpone] for a message that is only early.
//
// The result is never nil, even if err is. So call it only when the work has failed, and return nil otherwise.
// If d is not positive the usual backoff applies, and the longest wait is 24 hours. [Permanent] takes
// precedence.
func RetryAfter(err error, d time.Duration) error { return run.Delay(err, d, false) }

// Unavailable is like [RetryAfter], but the whole worker starts no call for d. It then starts one, and one
// more at a time with each result that is not Unavailable. Use it when a dependency is down or throttles all
// requests. The worker keeps its partitions and stays live. The same applies if OnDeadLetter returns it.
// The result is never nil, even if err is.
func Unavailable(err error, d time.Duration) error { return run.Delay(err, d, true) }

// Postpone returns an error, never nil, that asks for this message again after d. Use it for a message
// that is not due yet. If a [Handler] returns it, wrapped or not, the later messages of its key wait too, and
// the outputs of the call are dropped. It is neither a failure nor a success: no attempt is counted, nothing
// is logged, Healthy is not affected, and it tells RunOptions.MaxOutage and [Unavailable] nothing.
//
// The delay is not stored. A handover or shutdown does not wait for it, and the next owner calls the handler
// at once. So compute d from the message each time, for example from its timestamp. Postponed messages count
// towards MaxInFlight and MaxBufferedBytes, and each call counts towards RunOptions.RateLimit.
//
// The call does not count for MaxCrashes, StallTimeout or BalanceByLoad, and the attempts of earlier failures
// are kept. In [Stats] it counts in Postponed and HandlerTime, and the next call does not count in Retried.
// OnDeadLetter may return Postpone too.
//
// If d is below a millisecond, as when it is zero or negative, the message waits about 10 ms. That doubles each
// time in a row, up to 30 s. [Permanent], [RetryAfter] and [Unavailable] take precedence if they wrap the error
// or are joined with it. Any other error that is joined with it is ignored.
func Postpone(d time.Duration) error { return run.Postpone(d) }

// IsPostponed reports whether err, or an error that it wraps, came from [Postpone], and returns the delay. It
// returns false if another result takes precedence. Use it to test a handler, and in middleware that counts
// failures. For a [BatchErrors], pass each of its values.
func IsPostponed(err error) (time.Duration, bool) { return run.PostponementOf(err) }

// IsRetryAfter reports whether err, or an error that it wraps, came from [RetryAfter], and returns the
// delay. Use it to test a handler.
func IsRetryAfter(err error) (time.Duration, bool) { return run.DelayOf(err, false) }

// IsUnavailable is like [IsRetryAfter] for [Unavailable].
func IsUnavailable(err error) (time.Duration, bool) { return run.DelayOf(err, true) }

// SetConcurrency replaces RunOptions.Concurrency, 1 to 1,000,000. It does not block or interrupt running
// handlers. A call before [Consumer.Run] overrides the option. After Terminate it returns ErrTerminated.
func (c *Consumer) SetConcurrency(n int) error {
	c.mustBeReal()
	if err := (RunOptions{Concurrency: n}).Validate(); err != nil || n == 0 {
		return cmp.Or(err, errors.New("marshal: Concurrency is 0, must be 1 to 1000000; use Pause to stop"))
	}
	return c.runLimits.update(c, func() { c.runLimits.concurrency = &n })
}

// SetRateLimit replaces this worker's copy of RunOptions.RateLimit, so call it on every worker. 0 removes
// the limit. Otherwise it is like [Consumer.SetConcurrency].
func (c *Consumer) SetRateLimit(perSecond float64) error {
	c.mustBeReal()
	if err := (RunOptions{RateLimit: perSecond}).Validate(); err != nil {
		return err
	}
	return c.runLimits.update(c, func() { c.runLimits.rate = &perSecond })
}

// runLimits holds the values of SetConcurrency and SetRateLimit, which may come before Run.
type runLimits struct {
	mu          sync.Mutex
	concurrency *int
	rate        *float64
}

// update makes a change, and passes the values on to the consumer's runner.
func (l *runLimits) update(c *Consumer, change func()) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	change()
	r := c.runner.Load()
	if r != nil && l.concurrency != nil {
		r.SetConcurrency(*l.concurrency)
	}
	if r != nil && l.rate != nil {
		r.SetRateLimit(*l.rate)
	}
	if c.Terminated() {
		return ErrTerminated
	}
	return nil
}

// Attempt returns the attempt number of a [Handler]'s context, starting at 1. In OnDeadLetter it is
// the number of the last attempt. For any other context it is 1.
func Attempt(ctx context.Context) int {
	if ctx == nil {
		return 1
	}
	return run.Attempt(ctx)
}

// WithAttempt returns a context for which [Attempt] returns n. Use it to test a handler.
func WithAttempt(ctx context.Context, n int) context.Context { return run.WithAttempt(ctx, n) }

func (c *Consumer) runConfig(handler Handler, batch *run.BatchConfig[Message], o RunOptions) run.Config[Message] {
	cluster := c.m.cluster
	return run.Config[Message]{
		Handler: handler, Batch: batch, Key: o.Key, OnDeadLetter: o.OnDeadLetter, Join: joinCall, Transactions: c.transactions.Sink(), Coordination: runGroup{c.m},
		Clock: cluster.clock, Fetcher: c.fetcher, Client: cluster.client, Closed: c.closed, Partitioner: kafka.NewPartitioner(o.Partitioner),
		History: c.m.group,
		Options: run.Options{
			Concurrency: o.Concurrency, MaxAttempts: o.MaxAttempts, Order: run.Order(o.Order), Timeout: o.Timeout,
			RetryBackoffMin: o.RetryBackoffMin, RetryBackoffMax: o.RetryBackoffMax, DeadLetterTopic: o.DeadLetterTopic,
			MaxOutage: o.MaxOutage, RateLimit: o.RateLimit, MaxCrashes: o.MaxCrashes,
			KeepPartitions: o.KeepPartitions, DrainTimeout: c.options.DrainTimeout, BalanceByLoad: c.options.BalanceByLoad,
			CancelOnLeaseExpiry: o.CancelOnLeaseExpiry, Lease: cluster.settings.ttl, Group: c.m.groupID, TerminateTimeout: callLimit + c.lifecycle.RevokeTimeout(),
			CoordinationTopic: cluster.settings.topic,
			ReservedTopics:    append(c.Topics(), cluster.settings.topic),
		},
	}
}

// runHost is a Consumer as a run.Host.
type runHost Consumer

func (h *runHost) LeaseValid() (time.Duration, bool) { return h.dispatcher.leaseValid() }
func (h *runHost) LeaseDeadline() time.Duration {
	return time.Duration(h.dispatcher.deadline.mono.Load())
}
func (h *runHost) Changed() <-chan struct{} { return h.dispatcher.ready.watch() }
func (h *runHost) Touch()                   { h.liveness.Touch() }
func (h *runHost) NotifyIdle()              { clock.Notify(h.m.kick) }
func (h *runHost) Warn(text string)         { h.m.cluster.logger.Warn(h.m.fields(), "marshal: "+text) }

func (h *runHost) Asking(free bool) {
	if free {
		h.liveness.Asking.Add(1)
	} else {
		h.liveness.Asking.Add(-1)
	}
}

func (h *runHost) Partitions() (n int) {
	for _, name := range h.topicSet.Names() {
		n += len(h.topicSet.Topic(name).Partitions)
	}
	return n
}

func (h *runHost) NextReady() *run.Partition[Message] {
	if p := h.dispatcher.ready.pop(); p != nil {
		return &p.run
	}
	return nil
}

func (h *runHost) Terminate(ctx context.Context, release bool) {
	c := (*Consumer)(h)
	if err := c.terminate(ctx, release, errKeptAfterDrain); err != nil {
		c.m.emit(logrus.WarnLevel, c.trouble(time.Now(), "consumer terminated without confirmation", err))
	}
}

// runGroup is a Marshaler as a run.Group.
type runGroup struct{ m *Marshaler }

func (g runGroup) Update(f func(*lease.World, *extension.State) []lease.Directive) <-chan struct{} {
	m := g.m
	m.group.mu.Lock()
	defer m.group.mu.Unlock()
	if m.member != nil && m.group.Live() {
		m.publishDirectives(f(m.group.Log().World(), m.group.Log().Extension())...)
	}
	return m.changed
}

func (g runGroup) Flush() {
	g.m.group.mu.Lock()
	defer g.m.group.mu.Unlock()
	g.m.flushWanted = true
	clock.Notify(g.m.kick)
}

// runOwner is a partition as a run.Owner.
type runOwner struct{ *partition }

// partitionOf returns the partition that p is a field of.
func partitionOf(p *run.Partition[Message]) *partition { return p.Owner.(runOwner).partition }

// noCommit is the private offset of the messages that handlers get, less their index in the batch. No
// window contains it.
const noCommit = math.MaxInt64 - 1

func (o runOwner) Bind(m *Message) *sarama.ConsumerMessage {
	m.from, m.offset = o.partition, noCommit
	return &m.ConsumerMessage
}

func (o runOwner) NotifyDrain() { o.notifyDrain() }

func (o runOwner) Trouble(offset int64, err error, text string) {
	e := o.event(Trouble, text)
	if e.Offset = offset; err != nil {
		e.Err = &PartitionError{Topic: o.topic, Partition: o.id, Offset: offset, Err: err}
	}
	o.claim.m.emit(logrus.WarnLevel, e)
}

// runDelivery is the delivery of a consumer that Run reads. It leaves ready partitions to the runner's goroutine.
type runDelivery struct{ *run.Runner[Message] }

func (r runDelivery) deliverNow() bool                   { return false }
func (r runDelivery) ignored(p *partition) (int64, bool) { return r.Starved(&p.run) }
func (r runDelivery) skip(p *partition, offset int64)    { r.Skip(&p.run, offset) }
func (r runDelivery) drop(p *partition)                  { r.Drop(&p.run) }
func (r runDelivery) stop()                              { r.Stop() }

func (r runDelivery) deliveries(p *partition) stalls.Deliveries {
	f := r.InFlight(&p.run)
	return stalls.Deliveries{Held: f.Calls, Slow: f.Slow, InTransit: f.InTransit, Oldest: f.Oldest, Since: f.Since, Calls: true, Batch: f.Batch, Timeout: f.Timeout}
}

// runTroubles returns what holds partitions back under Run, or nil if Run has not been called.
func (c *Consumer) runTroubles(now time.Duration) []run.Trouble[Message] {
	if r := c.runner.Load(); r != nil {
		return r.Troubles(now)
	}
	return nil
}

// runErrors describes the lasting failures of each partition under Run.
func (c *Consumer) runErrors(now time.Duration) (errs []error) {
	troubles := c.runTroubles(now)
	slices.SortStableFunc(troubles, func(a, b run.Trouble[Message]) int { return lease.CompareKeys(a.Partition.Key, b.Partition.Key) })
	for _, t := range troubles {
		key := t.Partition.Key
		if t.KeyingAt != 0 && now-t.KeyingAt >= cmp.Or(c.options.StallTimeout, stalls.WarnAfter) {
			errs = append(errs, fmt.Errorf("%w: %s: the key function has not returned", ErrStalled, problems.KeyName(key)))
		}
		if t.Failing > 0 {
			detail := fmt.Sprintf("%d failing in this partition", t.Failing)
			if t.Partition.Buffer.Status().Unrecordable {
				detail += ", which is paused because it cannot record more finished messages after them"
			} else if t.Partition.Buffer.Full() {
				detail += ", which is paused at MaxInFlight or its share of MaxBufferedBytes"
			}
			errs = append(errs, fmt.Errorf("%w (%s)", &PartitionError{Topic: key.Topic, Partition: key.Partition, Offset: t.Offset, Err: t.Err()}, detail))
		}
	}
	if r := c.runner.Load(); r != nil && len(errs) == 0 {
		return []error{r.PauseError(now)} // errors.Join drops nil
	}
	return errs
}

package workers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/IBM/sarama"
	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/testenv/hooklog"
	"github.com/kafka-marshal/marshal/testutil"
)

// Worker is the configuration of a worker. Pass it to [Open] or [Start].
type Worker struct {
	// Brokers holds the brokers' addresses.
	Brokers []string
	// Process names this run of the worker and its log files. Each run needs its own name.
	Process string
	// Client is the worker's client ID in the group. Defaults to Process.
	Client string
	// Group is the group to join.
	Group string
	// Topics lists the topics to consume.
	Topics []string
	// Dir is the directory for the delivery log and the application log, <process>.log.
	Dir string
	// Coordination is the name of the coordination topic. Defaults to Marshal's default.
	Coordination string
	// TTL is the lease duration. Defaults to Marshal's default.
	TTL time.Duration
	// Read selects the API that the worker reads with. Defaults to Fetch.
	Read Reading
	// Keep makes the worker stop with Terminate(false), which reserves its partitions for a
	// restart.
	Keep bool
	// Readers is the number of goroutines that call FetchMessage. Defaults to 1.
	Readers int
	// Pace is the simulated processing time of each message, or of each batch.
	Pace time.Duration
	// Hang is the extra processing time of an occasional slow message.
	Hang time.Duration
	// HangEach is the minimum time between the starts of two slow messages.
	HangEach time.Duration
	// Poison is a message value. If Read is Run, messages with this value have no key, and their
	// handler always fails.
	Poison string
	// Cuttable lets Process.Cut disconnect the worker. It has no effect if Config is set.
	Cuttable bool
	// Watched makes the worker record its resource use every second; see ReadVitals.
	Watched bool
	// Insists makes the worker try again when joining the group times out, as a supervisor would.
	Insists bool
	// Connection describes how the worker reaches the brokers. Its delays do not apply to a
	// Cuttable worker.
	Connection Connection
	// Config replaces Connection if it is not nil. See Start for the limits in a child process.
	Config *sarama.Config `json:"-"`

	// Options configures the consumer. If Options.Hooks is set but empty, the worker installs its
	// own hooks, and records their calls in <process>.hooks.
	Options marshal.ConsumerOptions

	// DeadLetterTopic is passed to Consumer.Run as RunOptions.DeadLetterTopic. If it is set, the
	// worker also sets MaxAttempts, MaxOutage and MaxCrashes. It then omits from the delivery log
	// the messages that an operator replays, such as dead letters.
	DeadLetterTopic string
}

// Reading selects the API that a worker reads with.
type Reading string

// The APIs that a worker can read with.
const (
	Fetch    Reading = "fetch"    // Consumer.FetchMessage; the default
	Channel  Reading = "channel"  // Consumer.ConsumeChannel
	Messages Reading = "messages" // Consumer.Messages
	Batches  Reading = "batches"  // Consumer.Batches
	Run      Reading = "run"      // Consumer.Run, with concurrent keyed handlers and occasional retries
)

// Member is a worker that runs in the calling process. [Open] creates one. The caller may use its
// Marshaler and Consumer directly.
type Member struct {
	Worker
	Marshaler *marshal.Marshaler
	Consumer  *marshal.Consumer

	record    *testutil.HandoutLog
	hooks     *hooklog.Writer // nil without recorded hooks
	log       *os.File
	hurry     atomic.Bool
	delivered atomic.Int64
	wg        sync.WaitGroup
	listening sync.WaitGroup
	err       error
	network   *network     // nil unless Cuttable is set
	hung      atomic.Int64 // when the last slow message started, from testutil.Now
}

// Open starts a worker in the calling process. The worker joins the group and starts claiming
// partitions. Call [Member.Run] or [Member.Go] to read messages.
func Open(w Worker) (_ *Member, err error) {
	m := &Member{Worker: w}
	m.Client = cmp.Or(w.Client, w.Process)
	if m.record, err = testutil.OpenHandoutLog(w.Dir, w.Process, m.Client); err != nil {
		return nil, err
	}
	m.record.Note(testutil.Started)
	if m.log, err = os.OpenFile(LogFile(w.Dir, w.Process), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644); err != nil {
		return nil, errors.Join(err, m.record.Close())
	}
	if w.wantsRecordedHooks() {
		if m.hooks, err = hooklog.Create(w.Dir, w.Process); err != nil {
			return nil, errors.Join(err, m.close())
		}
		w.Options.Hooks = m.recordedHooks()
	}
	log := logrus.New()
	log.Out = m.log
	log.SetFormatter(&logrus.TextFormatter{DisableColors: true, FullTimestamp: true, TimestampFormat: "15:04:05.000"})
	problems.WarnOfTinyDurations("Worker", w, func(text string) { log.Warn("workers: " + text) })
	options := []marshal.Option{marshal.WithLease(w.TTL, 0), marshal.WithLogger(log)}
	if w.Coordination != "" {
		options = append(options, marshal.WithTopic(w.Coordination))
	}
	cfg, err := w.Connection.config()
	if err != nil {
		return nil, errors.Join(err, m.close())
	}
	if w.Cuttable {
		m.network = newNetwork()
		cfg.Net.Proxy.Enable, cfg.Net.Proxy.Dialer = true, m.network
	}
	if w.Cuttable || w.Connection != (Connection{}) {
		options = append(options, marshal.WithSaramaConfig(cfg))
	}
	if w.Config != nil {
		options = append(options, marshal.WithSaramaConfig(w.Config))
	}
	m.hung.Store(testutil.Now())
	for m.Marshaler == nil {
		m.Marshaler, err = marshal.NewMarshaler(m.Client, w.Group, w.Brokers, options...)
		if err != nil && w.Insists && errors.Is(err, context.DeadlineExceeded) {
			log.Warn("joining again: ", err)
		} else if err != nil {
			return nil, errors.Join(err, m.close())
		}
	}
	events := m.Marshaler.Events(context.Background())
	m.listening.Go(func() { m.listen(events) })
	if m.Read == Channel {
		m.record.Note(testutil.Offered)
	}
	if m.Consumer, err = m.Marshaler.NewConsumer(w.Topics, w.Options); err != nil {
		m.Marshaler.Terminate()
		return nil, errors.Join(err, m.close())
	}
	return m, nil
}

// listen records the starts and ends of claims in the delivery log, until the Marshaler terminates.
func (m *Member) listen(events iter.Seq[marshal.Event]) {
	for e := range events {
		since := testutil.Now() - time.Since(e.Time).Nanoseconds()
		switch e.Kind {
		case marshal.ClaimStarted:
			m.record.Held(since, e.Topic, e.Partition, e.Token)
		case marshal.ClaimReleased, marshal.ClaimLost:
			m.record.Over(since, e.Topic, e.Partition, e.Token)
		}
	}
}

// LogFile returns the path of a worker's application log.
func LogFile(dir, process string) string { return filepath.Join(dir, process+".log") }

func (m *Member) close() error {
	m.listening.Wait()
	err := errors.Join(m.record.Close(), m.log.Close())
	if m.hooks != nil {
		err = errors.Join(err, m.hooks.Close())
	}
	return err
}

// Run reads messages, records them in the delivery log and commits them, until ctx is done or the
// consumer is terminated. Before it returns, it terminates the Marshaler and closes the log files.
func (m *Member) Run(ctx context.Context) error {
	m.mustBeReal()
	ended := make(chan struct{})
	stop := context.AfterFunc(ctx, func() { // in a worker process, SIGTERM ends ctx
		defer close(ended)
		m.record.Note(testutil.Ending)
		if m.Keep {
			m.Consumer.Terminate(false)
		}
		m.Marshaler.Terminate()
		m.record.Note(testutil.Ended)
	})
	watching, unwatch := context.WithCancel(context.Background())
	if m.Watched {
		m.wg.Go(func() { m.watch(watching) })
	}
	err := m.read()
	unwatch()
	if !stop() {
		<-ended
	} else {
		m.Marshaler.Terminate()
	}
	return errors.Join(err, m.close())
}

// Go calls [Member.Run] in a new goroutine. Call [Member.End] to stop it.
func (m *Member) Go() {
	m.mustBeReal()
	m.wg.Go(func() { m.err = m.Run(context.Background()) })
}

// End stops a worker that [Member.Go] started, waits for it, and returns the error from Run. The
// worker releases its partitions unless Keep is set.
func (m *Member) End() error {
	m.mustBeReal()
	m.record.Note(testutil.Ending)
	if m.Keep {
		m.Consumer.Terminate(false)
	}
	m.Marshaler.Terminate()
	m.wg.Wait()
	return m.err
}

// fetch reads with FetchMessage until the consumer is terminated.
func (m *Member) fetch() error {
	for {
		before := testutil.Now()
		msg, err := m.Consumer.FetchMessage(context.Background())
		if errors.Is(err, marshal.ErrTerminated) {
			return nil
		}
		if err := m.message(before, msg, err); err != nil {
			return err
		}
	}
}

// read reads with the API that m.Read selects, and records and commits each message or batch. The
// variable before holds the time at which the current read call started.
func (m *Member) read() error {
	ctx := context.Background()
	before := testutil.Now()
	switch m.Read {
	case "", Fetch:
		errs := make([]error, max(m.Readers, 1))
		var readers sync.WaitGroup
		for i := range errs {
			readers.Go(func() { errs[i] = m.fetch() })
		}
		readers.Wait()
		return errors.Join(errs...)
	case Run, runBatch, runBatchByPartition:
		return m.runHandlers()
	case runEmit, runBatchEmit:
		return m.runEmitters()
	case Channel:
		for msg := range m.Consumer.ConsumeChannel() {
			if err := m.message(before, msg, nil); err != nil {
				return err
			}
			before = testutil.Now()
		}
	case Messages:
		for msg, err := range m.Consumer.Messages(ctx) {
			if err := m.message(before, msg, err); err != nil {
				return err
			}
			before = testutil.Now()
		}
	case Batches:
		for b, err := range m.Consumer.Batches(ctx) {
			if err := m.batch(before, b, err); err != nil {
				return err
			}
			before = testutil.Now()
		}
	default:
		return fmt.Errorf("unknown read mode %q", m.Read)
	}
	return nil
}

// handleReadError logs the failure of one partition and returns nil, so that reading continues. It
// returns any other error.
func (m *Member) handleReadError(err error) error {
	if p, ok := errors.AsType[*marshal.PartitionError](err); ok {
		_, err = fmt.Fprintln(m.log, "level=error partition failed:", p)
		return err
	}
	return fmt.Errorf("reading: %w", err)
}

func (m *Member) message(before int64, msg *marshal.Message, err error) error {
	after := testutil.Now()
	if err != nil {
		return m.handleReadError(err)
	}
	m.delivered.Add(1)
	m.record.Handout(before, after, msg.Topic, msg.Partition, msg.Token(), msg.Offset)
	m.work()
	m.record.Finished(msg.Topic, msg.Partition, msg.Token(), msg.Offset, msg.Offset)
	lost, err := claimEnded(msg.Commit())
	if lost {
		m.record.Refused(msg.Topic, msg.Partition, msg.Token(), msg.Offset, msg.Offset)
	}
	return err
}

func (m *Member) batch(before int64, b *marshal.Batch, err error) error {
	after := testutil.Now()
	if err != nil {
		return m.handleReadError(err)
	}
	m.delivered.Add(int64(len(b.Messages)))
	runs := runsOf(b.Messages)
	for _, r := range runs {
		m.record.Handouts(before, after, b.Topic(), b.Partition(), b.Token(), r.From, r.To-1)
	}
	m.work()
	for _, r := range runs {
		m.record.Finished(b.Topic(), b.Partition(), b.Token(), r.From, r.To-1) // before Commit, so that every committed message is logged
	}
	lost, err := claimEnded(b.Commit())
	for _, r := range runs {
		if lost {
			m.record.Refused(b.Topic(), b.Partition(), b.Token(), r.From, r.To-1)
		}
	}
	return err
}

// runsOf returns the offsets of a batch as runs of consecutive offsets.
func runsOf(ms []marshal.Message) []testutil.Span {
	var runs []testutil.Span
	for i := range ms {
		if n := len(runs); n > 0 && runs[n-1].To == ms[i].Offset {
			runs[n-1].To++
		} else {
			runs = append(runs, testutil.Span{From: ms[i].Offset, To: ms[i].Offset + 1})
		}
	}
	return runs
}

// Handed returns the number of messages delivered so far.
func (m *Member) Handed() int64 { return m.delivered.Load() }

// Hurry removes the processing delays of Pace and Hang for later messages.
func (m *Member) Hurry() { m.hurry.Store(true) }

func (m *Member) work() {
	if m.hurry.Load() {
		return
	}
	if last := m.hung.Load(); m.Hang > 0 && testutil.Now()-last > m.HangEach.Nanoseconds() && m.hung.CompareAndSwap(last, testutil.Now()) {
		<-time.After(m.Hang)
	}
	if m.Pace > 0 {
		<-time.After(m.Pace)
	}
}

// claimEnded reports whether a commit failed because the claim had ended. That is not an error, because
// the message is redelivered to the next owner.
func claimEnded(err error) (bool, error) {
	if errors.Is(err, marshal.ErrClaimLost) || errors.Is(err, marshal.ErrTerminated) {
		return true, nil
	}
	if err != nil {
		return false, fmt.Errorf("committing: %w", err)
	}
	return false, nil
}

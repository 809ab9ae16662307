package combine

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// fixture is the setup of a directed test, which runs one fixed scenario. Group g reads topic t, and
// may write to the topics out and dlq. A test sets the options before it starts a process.
type fixture struct {
	t     *testing.T
	k     *testutil.Cluster
	co    marshal.ConsumerOptions
	ro    marshal.RunOptions
	bo    *marshal.BatchOptions // nil for Run
	began time.Time

	gateway   *gateway // nil for direct connections
	configure func(*sarama.Config)

	mu  sync.Mutex
	log bytes.Buffer // the log output of all processes
}

// withFixture runs f with a new fixture on the fake clock. If the test fails, it prints what the
// processes have logged.
func withFixture(t *testing.T, partitions int32, f func(*testing.T, *fixture), options ...testutil.Option) {
	topics := []testutil.Option{testutil.WithTopic("t", partitions), testutil.WithTopic("out", 1), testutil.WithTopic("dlq", 1)}
	bubble(t, func(t *testing.T) {
		k := testutil.NewCluster(t, append(topics, options...)...)
		k.Faults().Add(testutil.Fault{Do: testutil.DelayAnswers, Delay: 2 * ms, Keys: []kmsg.Key{kmsg.Produce, kmsg.Fetch}})
		s := &fixture{t: t, k: k, began: time.Now()}
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("the processes logged:\n%s", s.logText())
			}
		})
		f(t, s)
	})
}

// withRunAndRunBatch runs f in two subtests. The workers use Run in the first, and RunBatch in the second.
func withRunAndRunBatch(t *testing.T, partitions int32, f func(*testing.T, *fixture)) {
	t.Run("Run", func(t *testing.T) { withFixture(t, partitions, f) })
	t.Run("RunBatch", func(t *testing.T) {
		withFixture(t, partitions, func(t *testing.T, s *fixture) {
			s.bo = new(marshal.BatchOptions)
			f(t, s)
		})
	})
}

// Write records a line of a process's log.
func (s *fixture) Write(line []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fmt.Fprintf(&s.log, "%8.3f %s", time.Since(s.began).Seconds(), line)
	return len(line), nil
}

func (s *fixture) logText() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log.String()
}

// logged reports whether any process has logged text.
func (s *fixture) logged(text string) bool { return strings.Contains(s.logText(), text) }

// put appends n messages to a partition of t. The i-th message gets the key that key returns for i.
func (s *fixture) put(partition int32, n int, key func(i int) string) {
	records := make([]testutil.Message, n)
	for i := range records {
		records[i] = testutil.Message{Key: []byte(key(i)), Value: []byte("v")}
	}
	_, err := s.k.Produce("t", partition, records...)
	must(s.t, err)
}

// distinctKey returns a different key for each i.
func distinctKey(i int) string { return fmt.Sprint("k", i) }

// committed returns the group's committed offset in Kafka, or -1 if it has none.
func (s *fixture) committed(partition int32) int64 {
	offset, _, err := s.k.Committed("g", "t", partition)
	must(s.t, err)
	return offset
}

// deadLetters returns the end offset of the dead-letter topic, which is the number of dead letters.
func (s *fixture) deadLetters() int64 {
	_, end, err := s.k.Offsets("dlq", 0)
	must(s.t, err)
	return end
}

// process is a worker in a directed test.
type process struct {
	link
	id         string
	m          *marshal.Marshaler
	c          *marshal.Consumer
	cancel     func()        // begins a clean shutdown
	done       chan struct{} // closed when the shutdown is complete
	allowedErr error         // an error that Run may return without failing the test
}

// start starts a process that calls h with Run, or with RunBatch if s.bo is set.
func (s *fixture) start(id string, h func(context.Context, *process, []*marshal.Message) error) *process {
	p := &process{k: s.k, via: s.gateway, configure: s.configure, id: id, done: make(chan struct{})}
	var err error
	p.m, err = joinGroup(&p.link, id, id, s)
	must(s.t, err)
	p.c, err = p.m.NewConsumer([]string{"t"}, s.co)
	must(s.t, err)
	ctx, cancel := context.WithCancel(bg)
	p.cancel = cancel
	runOptions, batchOptions := s.ro, s.bo
	go func() {
		defer close(p.done)
		defer p.m.Terminate()
		handler := func(ctx context.Context, batch []*marshal.Message) error { return h(ctx, p, batch) }
		if err := runOrRunBatch(ctx, p.c, handler, batchOptions, runOptions); err != nil && !errors.Is(err, p.allowedErr) {
			s.t.Errorf("Run of %s: %v", id, err)
		}
	}()
	s.t.Cleanup(p.stop)
	return p
}

// runOrRunBatch calls RunBatch. If batch is nil it calls Run instead, and passes each message to h as a batch of one.
func runOrRunBatch(ctx context.Context, c *marshal.Consumer, h marshal.BatchHandler, batch *marshal.BatchOptions, options marshal.RunOptions) error {
	if batch != nil {
		return c.RunBatch(ctx, h, *batch, options)
	}
	return c.Run(ctx, func(ctx context.Context, msg *marshal.Message) error {
		return h(ctx, []*marshal.Message{msg})
	}, options)
}

// stop shuts the process down cleanly, and waits for that.
func (p *process) stop() {
	p.cancel()
	<-p.done
}

// kill disconnects the process permanently, so the group sees what it would after kill -9.
func (p *process) kill() {
	p.down.Store(true)
	p.gone.Store(true)
	p.k.Faults().Kill(p.id)
	p.cancel()
}

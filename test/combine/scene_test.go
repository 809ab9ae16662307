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

// scene is the setting of a directed test: group g reads topic t, and may write to out and dlq.
// A test sets the options before it starts a process.
type scene struct {
	t     *testing.T
	k     *testutil.Cluster
	co    marshal.ConsumerOptions
	ro    marshal.RunOptions
	bo    *marshal.BatchOptions // nil for Run
	began time.Time

	gateway   *gateway // nil for direct connections
	configure func(*sarama.Config)

	mu  sync.Mutex
	log bytes.Buffer // of all processes
}

// play runs f on the fake clock. If the test fails, it prints what the processes have logged.
func play(t *testing.T, partitions int32, f func(*testing.T, *scene), options ...testutil.Option) {
	topics := []testutil.Option{testutil.WithTopic("t", partitions), testutil.WithTopic("out", 1), testutil.WithTopic("dlq", 1)}
	bubble(t, func(t *testing.T) {
		k := testutil.NewCluster(t, append(topics, options...)...)
		k.Faults().Add(testutil.Fault{Do: testutil.DelayAnswers, Delay: 2 * ms, Keys: []kmsg.Key{kmsg.Produce, kmsg.Fetch}})
		s := &scene{t: t, k: k, began: time.Now()}
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("the processes logged:\n%s", s.logText())
			}
		})
		f(t, s)
	})
}

// bothWays plays a scene with Run, and again with RunBatch.
func bothWays(t *testing.T, partitions int32, f func(*testing.T, *scene)) {
	t.Run("Run", func(t *testing.T) { play(t, partitions, f) })
	t.Run("RunBatch", func(t *testing.T) {
		play(t, partitions, func(t *testing.T, s *scene) {
			s.bo = new(marshal.BatchOptions)
			f(t, s)
		})
	})
}

// Write records a line of a process's log.
func (s *scene) Write(line []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fmt.Fprintf(&s.log, "%8.3f %s", time.Since(s.began).Seconds(), line)
	return len(line), nil
}

func (s *scene) logText() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log.String()
}

// logged reports whether any process has logged text.
func (s *scene) logged(text string) bool { return strings.Contains(s.logText(), text) }

// put appends n messages with the given keys.
func (s *scene) put(partition int32, n int, key func(i int) string) {
	records := make([]testutil.Message, n)
	for i := range records {
		records[i] = testutil.Message{Key: []byte(key(i)), Value: []byte("v")}
	}
	_, err := s.k.Produce("t", partition, records...)
	must(s.t, err)
}

// distinct gives each message its own key.
func distinct(i int) string { return fmt.Sprint("k", i) }

// committed returns the group's offset in Kafka, or -1 if it has none.
func (s *scene) committed(partition int32) int64 {
	offset, _, err := s.k.Committed("g", "t", partition)
	must(s.t, err)
	return offset
}

// letters returns the end offset of the dead-letter topic.
func (s *scene) letters() int64 {
	_, end, err := s.k.Offsets("dlq", 0)
	must(s.t, err)
	return end
}

// process is a worker of a scene.
type process struct {
	link
	id     string
	m      *marshal.Marshaler
	c      *marshal.Consumer
	cancel func()        // begins a clean shutdown
	done   chan struct{} // closed when the shutdown is complete
	ends   error         // what Run may return besides nil
}

// start starts a process that calls h with Run, or with RunBatch if s.bo is set.
func (s *scene) start(id string, h func(context.Context, *process, []*marshal.Message) error) *process {
	p := &process{link: link{k: s.k, via: s.gateway, configure: s.configure}, id: id, done: make(chan struct{})}
	var err error
	p.m, err = member(&p.link, id, id, s)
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
		if err := runEitherWay(ctx, p.c, handler, batchOptions, runOptions); err != nil && !errors.Is(err, p.ends) {
			s.t.Errorf("Run of %s: %v", id, err)
		}
	}()
	s.t.Cleanup(p.stop)
	return p
}

// runEitherWay calls RunBatch, or Run with batches of one if batch is nil.
func runEitherWay(ctx context.Context, c *marshal.Consumer, h marshal.BatchHandler, batch *marshal.BatchOptions, options marshal.RunOptions) error {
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

// kill unplugs the process for good, so the group sees what it would after kill -9.
func (p *process) kill() {
	p.down.Store(true)
	p.gone.Store(true)
	p.k.Faults().Kill(p.id)
	p.cancel()
}

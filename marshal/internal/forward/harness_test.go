package forward

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/sirupsen/logrus"
	logtest "github.com/sirupsen/logrus/hooks/test"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/forwarding/forwardingtest"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

const defaultPartitions = 4

// harness runs a broker, forwarders and their services on the fake clock. Messages are numbered from 0.
// A message's value is its number, and its key is that number modulo keys.
//
// The harness checks each request as it arrives. The message must be the next one of its key, and the
// forwarder must be allowed to deliver its partition.
type harness struct {
	t        *testing.T
	broker   *testutil.Cluster
	began    time.Time
	keys     int
	produced int
	logger   *logrus.Logger
	log      *logtest.Hook
	admin    func() *marshal.Admin

	mu               sync.Mutex
	seen             []*seenRequest
	accepted         map[int]int    // by message number: how often a service answered 200
	dropped          map[int]int    // by message number: how often a forwarded port accepted the request while the service was down
	deadLetterErrors map[int]string // by message number: the error of its dead letter
	skipped          map[int]bool
	tokens           []int64 // the highest fencing token so far, for each partition
	bans             []*ban
}

// ban is a period in which some requests must not start.
type ban struct {
	reason  string
	from    time.Duration
	applies func(v *seenRequest) bool
	lifted  bool
}

// simulate runs a test with a harness whose topic has a backlog of the given number of messages and keys.
func simulate(t *testing.T, messages, keys int, test func(t *testing.T, s *harness)) {
	simulateWithPartitions(t, defaultPartitions, messages, keys, test)
}

func simulateWithPartitions(t *testing.T, partitions, messages, keys int, test func(t *testing.T, s *harness)) {
	memnet.Simulate(t, func(t *testing.T) {
		s := &harness{
			t: t, began: time.Now(), keys: keys, tokens: make([]int64, partitions),
			accepted: map[int]int{}, dropped: map[int]int{}, deadLetterErrors: map[int]string{}, skipped: map[int]bool{},
		}
		s.broker = testutil.NewCluster(t, testutil.WithTopic("orders", int32(partitions)), testutil.WithTopic("dlq", 1))
		s.logger = logrus.New()
		s.logger.Out = io.Discard
		s.logger.AddHook(LogHook{})
		s.log = logtest.NewLocal(s.logger)
		s.admin = sync.OnceValue(func() *marshal.Admin {
			quiet := logrus.New()
			quiet.Out = io.Discard
			cluster, err := marshal.Dial("admin", s.broker.Addrs(), marshal.WithSaramaConfig(s.broker.Config("admin")), marshal.WithLogger(quiet))
			require.NoError(t, err)
			t.Cleanup(cluster.Terminate)
			return cluster.Admin()
		})
		s.produce(messages)
		test(t, s)
		log := strings.ReplaceAll(s.logged(), "sending it to OnDeadLetter", "") // the command never sets that callback; only the harness does
		assert.Empty(t, forwardingtest.LibraryWords(log), "the log should not use terms of the Go API")
	})
}

func (s *harness) now() time.Duration { return time.Since(s.began) }

func (s *harness) partitionOf(message int) int32 { return int32(message % s.keys % len(s.tokens)) }

func (s *harness) produce(n int) {
	batches := make([][]testutil.Message, len(s.tokens))
	for end := s.produced + n; s.produced < end; s.produced++ {
		batch := &batches[s.partitionOf(s.produced)]
		*batch = append(*batch, testutil.Message{Key: fmt.Append(nil, s.produced%s.keys), Value: fmt.Append(nil, s.produced)})
	}
	for partition, batch := range batches {
		if len(batch) > 0 {
			_, err := s.broker.Produce("orders", int32(partition), batch...)
			require.NoError(s.t, err)
		}
	}
}

// serve starts a service, which runs until the test ends.
func (s *harness) serve(service *service) *service {
	service.harness = s
	service.start()
	s.t.Cleanup(service.stop)
	return service
}

// flags holds the settings that marshal forward takes from its flags.
type flags struct {
	Config
	marshal.RunOptions
}

// worker is a running forwarder.
type worker struct {
	*Forwarder
	name     string
	consumer *marshal.Consumer
	stop     func() // has the effect of SIGTERM, and waits until the forwarder has stopped
}

// forward starts a forwarder with the command's defaults, which runs until the test ends.
func (s *harness) forward(name string, to *service, change ...func(*flags)) *worker {
	f := flags{
		Config{URL: &url.URL{Scheme: "http", Host: "service", Path: "/" + name}, ContentType: DefaultContentType, Timeout: 30 * time.Second, Dial: to.dial},
		marshal.RunOptions{Concurrency: 256, MaxAttempts: 5, MaxOutage: time.Hour, OnDeadLetter: s.deadLetter},
	}
	for _, c := range change {
		c(&f)
	}
	cluster, err := marshal.Dial(name, s.broker.Addrs(), marshal.WithSaramaConfig(s.broker.Config(name)), marshal.WithLogger(s.logger))
	require.NoError(s.t, err)
	m, err := Join(s.t.Context(), cluster, name, "billing")
	require.NoError(s.t, err)
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{DrainTimeout: f.Config.Timeout + 5*time.Second})
	require.NoError(s.t, err)

	w := &worker{Forwarder: New(f.Config, f.RunOptions), name: name, consumer: c}
	ctx, cancel := context.WithCancel(context.Background())
	returned := make(chan error, 1)
	go func() { returned <- w.Run(ctx, c) }()
	w.stop = sync.OnceFunc(func() {
		cancel()
		defer s.forbid(0, "its forwarder is stopping", w.sends)()
		assert.NoError(s.t, <-returned)
		cluster.Terminate()
	})
	s.t.Cleanup(w.stop)
	return w
}

func (w *worker) sends(v *seenRequest) bool { return v.forwarder == w.name }

// disconnectFromKafka cuts a forwarder's connections to Kafka until reconnect is called.
func (s *harness) disconnectFromKafka(w *worker) (reconnect func()) {
	fault := s.broker.Faults().Add(testutil.Fault{Client: w.name, Do: testutil.Cut})
	lift := s.forbid(marshal.LeaseTTL, "its lease has expired", w.sends)
	return sync.OnceFunc(func() {
		lift()
		fault.Remove()
	})
}

// forbid fails the test for each request for which applies returns true. The ban begins after the given
// delay, and lasts until lift is called.
func (s *harness) forbid(after time.Duration, reason string, applies func(v *seenRequest) bool) (lift func()) {
	b := &ban{reason: reason, from: s.now() + after, applies: applies}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.bans = append(s.bans, b)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		b.lifted = true
	}
}

func (s *harness) requestArrived(v seenRequest) *seenRequest {
	s.mu.Lock()
	defer s.mu.Unlock()
	v.arrived = s.now()
	refuse := func(reason string) {
		s.t.Errorf("at %v, %s started a request for message %d of partition %d, although %s", v.arrived, v.forwarder, v.message, v.partition, reason)
	}
	for _, b := range s.bans {
		if !b.lifted && v.arrived > b.from && b.applies(&v) {
			refuse(b.reason)
		}
	}
	if v.token < s.tokens[v.partition] {
		refuse("a later owner of the partition has already sent a request")
	}
	if previous := v.message - s.keys; previous >= 0 && !s.isFinished(previous) {
		refuse("an earlier message of its key is unfinished")
	}
	s.tokens[v.partition] = max(s.tokens[v.partition], v.token)
	s.seen = append(s.seen, &v)
	return &v
}

func (s *harness) requestEnded(v *seenRequest, status int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if v.ended, v.status = s.now(), status; status == http.StatusOK {
		s.accepted[v.message]++
	}
}

func (s *harness) drop(message int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropped[message]++
}

// unanswered returns how many requests for a message got no response, whether or not they reached the service.
func (s *harness) unanswered(message int) int {
	arrived := len(s.requests(func(v seenRequest) bool { return v.message == message && v.status == 0 }))
	s.mu.Lock()
	defer s.mu.Unlock()
	return arrived + s.dropped[message]
}

func (s *harness) deadLetter(_ context.Context, m *marshal.Message, cause error) error {
	n, _ := strconv.Atoi(string(m.Value))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.deadLetterErrors[n] = cause.Error()
	return nil
}

func (s *harness) isFinished(message int) bool {
	return s.accepted[message] > 0 || s.deadLetterErrors[message] != "" || s.skipped[message]
}

// finishedUpTo reports whether the first n messages are finished.
func (s *harness) finishedUpTo(n int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for message := range n {
		if !s.isFinished(message) {
			return false
		}
	}
	return true
}

// await waits until done returns true, and returns how long that took. It fails the test after limit.
func (s *harness) await(what string, limit time.Duration, done func() bool) time.Duration {
	s.t.Helper()
	began := s.now()
	for ; !done(); time.Sleep(100 * time.Millisecond) {
		require.Less(s.t, s.now()-began, limit, "waiting for %s", what)
	}
	return s.now() - began
}

// finish waits until every message has been accepted, skipped or made a dead letter, and returns how long that took.
func (s *harness) finish(limit time.Duration) time.Duration {
	s.t.Helper()
	return s.await("all messages", limit, func() bool { return s.finishedUpTo(s.produced) })
}

// requests returns the requests so far that match, in the order of their arrival.
func (s *harness) requests(match func(v seenRequest) bool) (found []seenRequest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, v := range s.seen {
		if match(*v) {
			found = append(found, *v)
		}
	}
	return found
}

func all(seenRequest) bool { return true }

func inFlight(v seenRequest) bool { return v.ended == 0 }

func answered(status int) func(seenRequest) bool {
	return func(v seenRequest) bool { return v.status == status }
}

// rate sleeps for the given time, and returns how many messages per second were accepted meanwhile.
func (s *harness) rate(during time.Duration) float64 {
	before := len(s.requests(answered(http.StatusOK)))
	time.Sleep(during)
	return float64(len(s.requests(answered(http.StatusOK)))-before) / during.Seconds()
}

func (s *harness) deadLetters() map[int]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.deadLetterErrors)
}

func (s *harness) deadLetterNumbers() []int { return slices.Sorted(maps.Keys(s.deadLetters())) }

// epochSum returns the sum of the partitions' epochs. Any change of owner raises it, so tests use it to
// check that no partition has moved.
func (s *harness) epochSum() (sum int64) {
	state, err := s.admin().State(s.t.Context(), "billing")
	require.NoError(s.t, err)
	for _, k := range state.Keys {
		sum += k.Epoch
	}
	return sum
}

// why returns the problems of the group as "marshal why" explains them, one on each line.
func (s *harness) why() string {
	state, err := s.admin().State(s.t.Context(), "billing")
	require.NoError(s.t, err)
	var text strings.Builder
	for _, p := range state.Problems {
		fmt.Fprintf(&text, "%s %s: %s. %s\n", p.Severity, p.Code, p.Text, p.Advice)
	}
	for _, k := range state.Keys { // the status page and marshal state show these conditions
		assert.Empty(s.t, forwardingtest.LibraryWords(fmt.Sprint(k.Conditions)))
	}
	assert.Empty(s.t, forwardingtest.LibraryWords(text.String()))
	return cmp.Or(text.String(), "no problem")
}

// logged returns the log of all forwarders.
func (s *harness) logged() string {
	var text strings.Builder
	for _, e := range s.log.AllEntries() {
		fmt.Fprintln(&text, e.Message)
	}
	return text.String()
}

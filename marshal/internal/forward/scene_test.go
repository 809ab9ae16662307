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

const scenePartitions = 4

// scene is a broker, forwarders and their services, on the fake clock. A message's value is its number, and its
// key is that modulo keys.
//
// The scene checks each request as it arrives: it must be the next of its key, and its partition must be one
// that its forwarder may deliver.
type scene struct {
	t        *testing.T
	broker   *testutil.Cluster
	began    time.Time
	keys     int
	produced int
	logger   *logrus.Logger
	log      *logtest.Hook
	admin    func() *marshal.Admin

	mu       sync.Mutex
	visits   []*visit
	accepted map[int]int    // how often
	dropped  map[int]int    // how often a port forwarder took it while the service was down
	letters  map[int]string // with their errors
	skipped  map[int]bool
	tokens   []int64 // the highest so far, for each partition
	bans     []*ban
}

// ban is a period in which some requests must not start.
type ban struct {
	reason  string
	from    time.Duration
	applies func(v *visit) bool
	lifted  bool
}

// play runs a test in a scene whose topic has a backlog.
func play(t *testing.T, messages, keys int, test func(t *testing.T, s *scene)) {
	playOn(t, scenePartitions, messages, keys, test)
}

func playOn(t *testing.T, partitions, messages, keys int, test func(t *testing.T, s *scene)) {
	memnet.Simulate(t, func(t *testing.T) {
		s := &scene{
			t: t, began: time.Now(), keys: keys, tokens: make([]int64, partitions),
			accepted: map[int]int{}, dropped: map[int]int{}, letters: map[int]string{}, skipped: map[int]bool{},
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
		log := strings.ReplaceAll(s.logged(), "sending it to OnDeadLetter", "") // only a scene has that callback
		assert.Empty(t, forwardingtest.LibraryWords(log), "in the log")
	})
}

func (s *scene) now() time.Duration { return time.Since(s.began) }

func (s *scene) partitionOf(message int) int32 { return int32(message % s.keys % len(s.tokens)) }

func (s *scene) produce(n int) {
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
func (s *scene) serve(service *service) *service {
	service.scene = s
	service.start()
	s.t.Cleanup(service.stop)
	return service
}

// flags holds what the command takes from its flags.
type flags struct {
	Config
	marshal.RunOptions
}

// worker is a running forwarder.
type worker struct {
	*Forwarder
	name     string
	consumer *marshal.Consumer
	stop     func() // like SIGTERM; it waits for the end
}

// forward starts a forwarder with the command's defaults, which runs until the test ends.
func (s *scene) forward(name string, to *service, change ...func(*flags)) *worker {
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

func (w *worker) sends(v *visit) bool { return v.forwarder == w.name }

// cutOff makes a forwarder lose Kafka, until the result is called.
func (s *scene) cutOff(w *worker) (reconnect func()) {
	fault := s.broker.Faults().Add(testutil.Fault{Client: w.name, Do: testutil.Cut})
	lift := s.forbid(marshal.LeaseTTL, "its lease has expired", w.sends)
	return sync.OnceFunc(func() {
		lift()
		fault.Remove()
	})
}

// forbid fails the test for each request that it applies to, from after a delay until the result is called.
func (s *scene) forbid(after time.Duration, reason string, applies func(v *visit) bool) (lift func()) {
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

func (s *scene) arrive(v visit) *visit {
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
		refuse("a later owner has started")
	}
	if previous := v.message - s.keys; previous >= 0 && !s.isFinished(previous) {
		refuse("an earlier message of its key is unfinished")
	}
	s.tokens[v.partition] = max(s.tokens[v.partition], v.token)
	s.visits = append(s.visits, &v)
	return &v
}

func (s *scene) leave(v *visit, status int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if v.ended, v.status = s.now(), status; status == http.StatusOK {
		s.accepted[v.message]++
	}
}

func (s *scene) drop(message int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropped[message]++
}

// unanswered returns how many requests for a message got no response, whether or not they reached the service.
func (s *scene) unanswered(message int) int {
	arrived := len(s.requests(func(v visit) bool { return v.message == message && v.status == 0 }))
	s.mu.Lock()
	defer s.mu.Unlock()
	return arrived + s.dropped[message]
}

func (s *scene) deadLetter(_ context.Context, m *marshal.Message, cause error) error {
	n, _ := strconv.Atoi(string(m.Value))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.letters[n] = cause.Error()
	return nil
}

func (s *scene) isFinished(message int) bool {
	return s.accepted[message] > 0 || s.letters[message] != "" || s.skipped[message]
}

// finishedUpTo reports whether the first n messages are finished.
func (s *scene) finishedUpTo(n int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for message := range n {
		if !s.isFinished(message) {
			return false
		}
	}
	return true
}

// await waits for a condition, for at most a time, and returns how long that took.
func (s *scene) await(what string, limit time.Duration, done func() bool) time.Duration {
	s.t.Helper()
	began := s.now()
	for ; !done(); time.Sleep(100 * time.Millisecond) {
		require.Less(s.t, s.now()-began, limit, "waiting for %s", what)
	}
	return s.now() - began
}

// finish waits until all messages are finished.
func (s *scene) finish(limit time.Duration) time.Duration {
	s.t.Helper()
	return s.await("all messages", limit, func() bool { return s.finishedUpTo(s.produced) })
}

// requests returns the requests so far that match, in the order of their arrival.
func (s *scene) requests(match func(v visit) bool) (found []visit) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, v := range s.visits {
		if match(*v) {
			found = append(found, *v)
		}
	}
	return found
}

func all(visit) bool { return true }

func inFlight(v visit) bool { return v.ended == 0 }

func answered(status int) func(visit) bool { return func(v visit) bool { return v.status == status } }

// rate lets some time pass, and returns how many messages were accepted in each second of it.
func (s *scene) rate(during time.Duration) float64 {
	before := len(s.requests(answered(http.StatusOK)))
	time.Sleep(during)
	return float64(len(s.requests(answered(http.StatusOK)))-before) / during.Seconds()
}

func (s *scene) deadLetters() map[int]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.letters)
}

func (s *scene) deadNumbers() []int { return slices.Sorted(maps.Keys(s.deadLetters())) }

// moves returns the sum of the partitions' epochs, which any change of owner raises.
func (s *scene) moves() (sum int64) {
	state, err := s.admin().State(s.t.Context(), "billing")
	require.NoError(s.t, err)
	for _, k := range state.Keys {
		sum += k.Epoch
	}
	return sum
}

// why returns the problems of the group as "marshal why" explains them, one on each line.
func (s *scene) why() string {
	state, err := s.admin().State(s.t.Context(), "billing")
	require.NoError(s.t, err)
	var text strings.Builder
	for _, p := range state.Problems {
		fmt.Fprintf(&text, "%s %s: %s. %s\n", p.Severity, p.Code, p.Text, p.Advice)
	}
	for _, k := range state.Keys { // the status page and marshal state show these
		assert.Empty(s.t, forwardingtest.LibraryWords(fmt.Sprint(k.Conditions)))
	}
	assert.Empty(s.t, forwardingtest.LibraryWords(text.String()))
	return cmp.Or(text.String(), "no problem")
}

// logged returns the log of all forwarders.
func (s *scene) logged() string {
	var text strings.Builder
	for _, e := range s.log.AllEntries() {
		fmt.Fprintln(&text, e.Message)
	}
	return text.String()
}

package secure

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka/scram"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/replay"
)

// Kind is the kind of security that a broker's listener requires.
type Kind string

// The kinds of listeners.
const (
	Plain     Kind = "plain"   // no encryption or authentication
	TLS       Kind = "tls"     // TLS without a client certificate
	MutualTLS Kind = "mtls"    // TLS with a client certificate
	SASL      Kind = "sasl"    // SASL authentication without encryption
	SASLTLS   Kind = "sasltls" // SASL over TLS
)

func (k Kind) tls() bool  { return k == TLS || k == MutualTLS || k == SASLTLS }
func (k Kind) sasl() bool { return k == SASL || k == SASLTLS }

// Brokers with SASL must accept these users with PLAIN, SCRAM-SHA-256 and SCRAM-SHA-512. [Secret]
// returns their passwords.
const (
	Worker  = "worker"  // has all permissions
	Limited = "limited" // has only the permissions that ACLs grant
)

// Secret returns a user's initial password.
func Secret(user string) string { return user + "-secret" }

// Brokers describes the cluster under test.
type Brokers struct {
	// Addrs holds the addresses of the listeners of the requested Kind.
	Addrs []string
	// Admin is the configuration that connects to AdminAddrs as a superuser.
	Admin *sarama.Config
	// AdminAddrs holds the addresses through which the suite sets up and inspects the cluster.
	AdminAddrs []string
	// Authority is the certificate authority that brokers and clients trust. It is nil without TLS.
	Authority *testutil.Authority
	// Serve replaces the brokers' certificate for new connections. It is nil without TLS.
	Serve func(tls.Certificate)
	// Silent indicates that the brokers reject wrong SCRAM credentials by closing the connection,
	// without an error response.
	Silent bool
	// Session is the lifetime of a SCRAM-SHA-256 session on the SASL listener. It is too short for
	// a client to renew the session.
	Session time.Duration
	// Renewable is the lifetime of a PLAIN session on the SASLTLS listener. Zero means no limit.
	Renewable time.Duration
	// Tokens indicates that the SASLTLS listener accepts unsigned OAUTHBEARER tokens.
	Tokens bool
	// TTL is a short lease duration that works on these brokers.
	TTL time.Duration
}

// fixture holds the brokers of one test, and the clients with which the test manages them.
type fixture struct {
	*Brokers
	t        *testing.T
	kind     Kind
	admin    sarama.ClusterAdmin
	producer sarama.SyncProducer
	logs     map[string]string // coordination topics, by group
}

func newFixture(t *testing.T, open func(*testing.T, Kind) *Brokers, kind Kind) *fixture {
	t.Helper()
	l := &fixture{Brokers: open(t, kind), t: t, kind: kind, logs: map[string]string{}}
	problems.WarnOfTinyDurations("Brokers", *l.Brokers, func(text string) { t.Log(text) })
	l.Admin.Version = sarama.V3_6_0_0
	var err error
	l.admin, err = sarama.NewClusterAdmin(l.AdminAddrs, l.Admin)
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.admin.Close() })
	cfg := *l.Admin
	cfg.Producer.Return.Successes, cfg.Producer.Partitioner, cfg.Producer.Retry.Max = true, sarama.NewManualPartitioner, 30
	l.producer, err = sarama.NewSyncProducer(l.AdminAddrs, &cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.producer.Close() })
	t.Cleanup(l.verify)
	return l
}

// verify checks the coordination records of the test's groups when the test ends. A group whose workers
// were rejected has no records.
func (l *fixture) verify() {
	for group, topic := range l.logs {
		if ts, err := l.admin.DescribeTopics([]string{topic}); err == nil && len(ts) == 1 && ts[0].Err == sarama.ErrUnknownTopicOrPartition {
			continue
		}
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		c, err := marshal.DialContext(ctx, "verify", l.AdminAddrs, marshal.WithSaramaConfig(l.Admin), marshal.WithTopic(topic),
			marshal.WithoutTopicCreation(), marshal.WithLogger(testutil.Logger(l.t)))
		if !assert.NoError(l.t, err, "connecting to verify the coordination topic") {
			return
		}
		defer c.Terminate()
		r, err := replay.Log(ctx, c, group)
		assert.NoError(l.t, err)
		if r.Records > 0 {
			assert.NoError(l.t, r.Err())
		}
		l.t.Logf("verify: %d records, %d replayed, %d findings", r.Records, r.Replayed, len(r.Findings))
	}
}

// newTopicAndGroup creates a topic, and returns its name and a group name. No other test uses either.
func (l *fixture) newTopicAndGroup(partitions int32) (topic, group string) {
	l.t.Helper()
	name := strings.Map(func(r rune) rune {
		if strings.ContainsRune("/ ,*#", r) {
			return '-'
		}
		return r
	}, l.t.Name()) + "-" + unique()
	require.NoError(l.t, l.admin.CreateTopic(name, &sarama.TopicDetail{NumPartitions: partitions, ReplicationFactor: 1}, false))
	eventually(l.t, "the topic should get leaders", func() bool {
		ts, err := l.admin.DescribeTopics([]string{name})
		return err == nil && len(ts) == 1 && ts[0].Err == sarama.ErrNoError && !slices.ContainsFunc(ts[0].Partitions, func(p *sarama.PartitionMetadata) bool { return p.Leader < 0 })
	})
	l.logs["g-"+name] = marshal.MarshalTopic
	return name, "g-" + name
}

// produce writes n messages to each partition.
func (l *fixture) produce(topic string, partitions int32, n int) {
	l.t.Helper()
	for id := range partitions {
		for range n {
			_, _, err := l.producer.SendMessage(&sarama.ProducerMessage{Topic: topic, Partition: id, Value: sarama.StringEncoder("v")})
			require.NoError(l.t, err)
		}
	}
}

// login holds the credentials of a process.
type login struct {
	mechanism sarama.SASLMechanism // empty without SASL
	user      string
	password  func() string              // called at each SCRAM login
	tokens    sarama.AccessTokenProvider // for OAUTHBEARER
}

func loginAs(mechanism sarama.SASLMechanism, user string) login {
	return login{mechanism: mechanism, user: user, password: func() string { return Secret(user) }}
}

// config returns a sarama configuration with the given credentials, and its dialer, with which the test
// can close the connections.
func (l *fixture) config(credentials login) (*sarama.Config, *trackingDialer) {
	l.t.Helper()
	cfg, w := sarama.NewConfig(), &trackingDialer{}
	cfg.Net.Proxy.Enable, cfg.Net.Proxy.Dialer = true, w
	if l.kind.tls() {
		cfg.Net.TLS.Enable, cfg.Net.TLS.Config = true, &tls.Config{RootCAs: l.Authority.Pool()}
	}
	if l.kind == MutualTLS {
		c, err := l.Authority.Issue(Worker, time.Now().Add(time.Hour))
		require.NoError(l.t, err)
		cfg.Net.TLS.Config.Certificates = []tls.Certificate{c}
	}
	if credentials.mechanism != "" {
		cfg.Net.SASL.Enable, cfg.Net.SASL.Mechanism = true, credentials.mechanism
		if cfg.Net.SASL.TokenProvider = credentials.tokens; credentials.tokens == nil {
			cfg.Net.SASL.User, cfg.Net.SASL.Password = credentials.user, credentials.password()
		}
		cfg.Net.SASL.SCRAMClientGeneratorFunc = scram.Generator(credentials.mechanism, credentials.password)
	}
	return cfg, w
}

// trackingDialer dials the brokers for one process, and keeps track of the connections.
type trackingDialer struct {
	mu    sync.Mutex
	conns []net.Conn
	dials atomic.Int32
}

// Dial implements sarama's Net.Proxy.Dialer.
func (w *trackingDialer) Dial(network, addr string) (net.Conn, error) {
	w.dials.Add(1)
	nc, err := net.DialTimeout(network, addr, time.Second)
	if err == nil {
		w.mu.Lock()
		w.conns = append(w.conns, nc)
		w.mu.Unlock()
	}
	return nc, err
}

// closed counts the connections that the client has closed.
func (w *trackingDialer) closed() (n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.conns {
		if errors.Is(c.(*net.TCPConn).SetNoDelay(true), net.ErrClosed) { // has no effect on an open connection
			n++
		}
	}
	return n
}

// closeAll closes all connections. The client can reconnect.
func (w *trackingDialer) closeAll() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.conns {
		_ = c.Close() // the client may have closed it already
	}
	w.conns = nil
}

// process is a member of a group, with a consumer whose messages are read and committed in the background.
type process struct {
	l       *fixture
	m       *marshal.Marshaler
	c       *marshal.Consumer
	w       *trackingDialer
	logged  *logRecorder
	dialled int32 // the connections opened before consumeSteadily began to produce
	closed  int   // the connections closed by the time that consumeSteadily stopped producing
	cancel  context.CancelFunc
	wg      sync.WaitGroup

	mu       sync.Mutex
	total    int
	problems []error
	newest   time.Time     // when the newest message was delivered
	gap      time.Duration // the longest time between two deliveries
}

// join starts a member of a group. options are applied after the fixture's own.
func (l *fixture) join(client, group string, credentials login, options ...marshal.Option) (*process, error) {
	l.t.Helper()
	cfg, w := l.config(credentials)
	log, logged := testutil.Logger(l.t), &logRecorder{}
	log.AddHook(logged)
	options = append([]marshal.Option{marshal.WithSaramaConfig(cfg), marshal.WithLease(l.TTL, 0), marshal.WithLogger(log)}, options...)
	m, err := marshal.NewMarshaler(client, group, l.Addrs, options...)
	if err != nil {
		return nil, err
	}
	p := &process{l: l, m: m, w: w, logged: logged}
	l.t.Cleanup(p.end)
	return p, nil
}

func (l *fixture) mustJoin(client, group string, credentials login, options ...marshal.Option) *process {
	l.t.Helper()
	p, err := l.join(client, group, credentials, options...)
	require.NoError(l.t, err)
	return p
}

// consume starts reading a topic in the background.
func (p *process) consume(topic string) *process {
	p.l.t.Helper()
	var err error
	p.c, err = p.m.NewConsumer([]string{topic}, marshal.ConsumerOptions{WatchInterval: 200 * time.Millisecond, CommitInterval: 200 * time.Millisecond})
	require.NoError(p.l.t, err)
	var ctx context.Context
	ctx, p.cancel = context.WithCancel(context.Background())
	p.wg.Go(func() {
		for m, err := range p.c.Messages(ctx) {
			p.record(err)
			if err == nil {
				_ = m.Commit() // if the claim is lost, the message is redelivered
			}
		}
	})
	return p
}

func (p *process) record(err error) {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil {
		p.problems = append(p.problems, err)
		return
	}
	if p.total > 0 {
		p.gap = max(p.gap, now.Sub(p.newest))
	}
	p.total++
	p.newest = now
}

func (p *process) count() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.total
}

// problem returns the first read error that satisfies the given predicate, or nil.
func (p *process) problem(is func(error) bool) (found error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, err := range p.problems {
		if is(err) {
			return err
		}
	}
	return nil
}

// end terminates the member and waits for its reader.
func (p *process) end() {
	p.m.Terminate()
	if p.cancel != nil {
		p.cancel()
	}
	p.wg.Wait()
}

// logRecorder is a logrus hook that keeps the logged lines.
type logRecorder struct {
	mu    sync.Mutex
	texts []string
}

// Levels returns all log levels.
func (l *logRecorder) Levels() []logrus.Level { return logrus.AllLevels }

// Fire records a log entry.
func (l *logRecorder) Fire(e *logrus.Entry) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.texts = append(l.texts, e.Level.String()+": "+e.Message)
	return nil
}

func (l *logRecorder) has(parts ...string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, text := range l.texts {
		all := true
		for _, part := range parts {
			all = all && strings.Contains(text, part)
		}
		if all {
			return true
		}
	}
	return false
}

// patience is the timeout of every wait. On a quiet machine, the waits take milliseconds.
const patience = 40 * time.Second

func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	require.Eventually(t, ok, patience, 10*time.Millisecond, what)
}

func unique() string { return strings.ToLower(rand.Text()[:8]) }

package test

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/clientconfig"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

// loginSession is a short lifetime for a SASL session.
const loginSession = 2 * time.Second

// loginTest is a worker that has its login from a properties file. It starts as the user "old".
type loginTest struct {
	*testutil.Cluster
	t         *testing.T
	mechanism string
	path      string
	logs      *testenv.Logs
	received  *testenv.Collector

	initialWarnings int
	writesAsOld     atomic.Int64 // on connections that have logged in as "old"
}

// loginConn is a connection of the worker.
type loginConn struct {
	net.Conn
	test  *loginTest
	isOld atomic.Bool
}

func (c *loginConn) Write(b []byte) (int, error) {
	if c.isOld.Load() || bytes.Contains(b, []byte("\x00old\x00")) || bytes.Contains(b, []byte("n=old,")) {
		c.isOld.Store(true)
		c.test.writesAsOld.Add(1)
	}
	return c.Conn.Write(b)
}

type loginDialer struct{ test *loginTest }

func (d loginDialer) Dial(network, addr string) (net.Conn, error) {
	c, err := memnet.Of(d.test.t).Dial(network, addr)
	if err != nil {
		return nil, err
	}
	return &loginConn{Conn: c, test: d.test}, nil
}

// newLoginTest takes the brokers' connections.max.reauth.ms. With 0, their default, sessions never end.
func newLoginTest(t *testing.T, mechanism string, session time.Duration) *loginTest {
	l := &loginTest{t: t, mechanism: mechanism, path: filepath.Join(t.TempDir(), "client.properties")}
	l.Cluster = testutil.NewCluster(t, testutil.WithTopic("t", 1),
		testutil.WithUser(mechanism, "old", "first-secret"), testutil.WithUser(mechanism, "new", "other-secret"),
		testutil.WithKfake(kfake.BrokerConfigs(map[string]string{"connections.max.reauth.ms": fmt.Sprint(session.Milliseconds())})))
	l.write(`username="old" password="first-secret";`)
	config, err := clientconfig.Load(l.path)
	require.NoError(t, err)
	config.Sarama.Net.Proxy.Enable, config.Sarama.Net.Proxy.Dialer = true, loginDialer{l}
	log, logs := testenv.CaptureLogs(t)
	m, err := marshal.NewMarshaler("a", testGroup, l.Addrs(),
		marshal.WithSaramaConfig(config.Sarama), marshal.WithLease(testTTL, 0), marshal.WithLogger(log))
	require.NoError(t, err)
	t.Cleanup(m.Terminate)
	c, err := m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
	require.NoError(t, err)
	l.logs, l.received = logs, collect(t, c)
	l.delivers()
	l.initialWarnings = logs.Count("warning", "")
	return l
}

func (l *loginTest) write(options string) {
	text := "client.id=a\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=" + l.mechanism + "\nsasl.jaas.config=Module required " + options
	require.NoError(l.t, os.WriteFile(l.path+".new", []byte(text), 0o600))
	require.NoError(l.t, os.Rename(l.path+".new", l.path))
}

func (l *loginTest) delivers() {
	l.t.Helper()
	offset, err := l.Fill("t", 0, 1, 10)
	require.NoError(l.t, err)
	eventually(l.t, "the next message", func() bool { return int64(l.received.Count()) > offset })
}

// rewriteLogins passes each SASL message through change before the broker sees it. The embedded broker's users are fixed.
func (l *loginTest) rewriteLogins(change func(string) string) {
	l.Kfake().ControlKey(int16(kmsg.SASLAuthenticate), func(kr kmsg.Request) (kmsg.Response, error, bool) {
		l.Kfake().KeepControl()
		r := kr.(*kmsg.SASLAuthenticateRequest)
		r.SASLAuthBytes = []byte(change(string(r.SASLAuthBytes)))
		return nil, nil, false
	})
}

func TestWorkerUsesThePasswordThatIsInItsPropertiesFile(t *testing.T) {
	simulate(t, func(t *testing.T) {
		l := newLoginTest(t, sarama.SASLTypePlaintext, loginSession)
		l.write(`username="old" password="second-secret";`)
		l.rewriteLogins(strings.NewReplacer("first-secret", "revoked", "second-secret", "first-secret").Replace)
		time.Sleep(2 * loginSession)
		l.delivers()
		assert.Equal(t, l.initialWarnings, l.logs.Count("warning", ""), "open connections must renew their sessions with the new password")
		l.Faults().Kill("a")
		l.delivers()

		l.write(`username="old" password="third-secr`)
		l.Faults().Kill("a")
		l.delivers()
		time.Sleep(loginSession)
		assert.Equal(t, 1, l.logs.Count("warning", "cannot read the SASL user and password again, so the last good ones stay in use: line 4"))
		assert.NotContains(t, strings.Join(l.logs.Lines(), "\n"), "-secr")
	})
}

func TestWorkerReplacesItsConnectionsWhenItsPropertiesFileNamesAnotherUser(t *testing.T) {
	for _, mechanism := range []string{sarama.SASLTypePlaintext, sarama.SASLTypeSCRAMSHA256} {
		for session, limit := range map[time.Duration]time.Duration{0: time.Minute, time.Hour: time.Minute, loginSession: 2 * loginSession} {
			simulateSubtest(t, fmt.Sprint(mechanism, " with sessions of ", session), func(t *testing.T) {
				l := newLoginTest(t, mechanism, session)
				time.Sleep(5 * time.Second) // until it has all its connections, because a new one would find the user at once
				l.write(`username="new" password="other-secret";`)
				l.rewriteLogins(strings.NewReplacer("\x00old\x00", "\x00removed\x00", "n=old,", "n=removed,").Replace)
				time.Sleep(limit)
				require.Positive(t, l.writesAsOld.Swap(0))
				l.delivers()
				time.Sleep(5 * time.Second)
				assert.Zero(t, l.writesAsOld.Load())
				assert.Equal(t, l.initialWarnings, l.logs.Count("warning", ""))
			})
		}
	}
}

package test

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

// Brokers: those that are not there at the start, that throttle, and that do not let us in any more.

// badNet adds two hosts to a network: "lost" does not resolve, and SYNs to "hole" vanish.
type badNet struct {
	rest    *memnet.Network
	aliases map[string]string // addresses that lead to others
}

// onBadNet returns the option with which a client dials through a badNet.
func onBadNet(t *testing.T) marshal.Option {
	config := sarama.NewConfig()
	config.Net.Proxy.Enable, config.Net.Proxy.Dialer = true, badNet{rest: memnet.Of(t)}
	return marshal.WithSaramaConfig(config)
}

func (n badNet) Dial(network, addr string) (net.Conn, error) {
	return n.DialContext(context.Background(), network, addr)
}

func (n badNet) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	addr = cmp.Or(n.aliases[addr], addr)
	switch host, _, _ := strings.Cut(addr, ":"); host {
	case "lost":
		return nil, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
	case "hole":
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return n.rest.DialContext(ctx, network, addr)
}

// badAddrs are addresses where no broker is, by what is there.
func badAddrs(t *testing.T) map[string]string {
	serve := func(each func(net.Conn)) string {
		l, err := memnet.Of(t).Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		var wg sync.WaitGroup
		wg.Go(func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				wg.Go(func() { each(c); c.Close() })
			}
		})
		t.Cleanup(func() { l.Close(); wg.Wait() })
		return l.Addr().String()
	}
	return map[string]string{
		"nobody":              testenv.RefusingAddr(t),
		"a name without host": "lost:9092",
		"a black hole":        "hole:9092",
		"silence":             serve(func(c net.Conn) { _, _ = io.Copy(io.Discard, c) }),
		"a web server": serve(func(c net.Conn) {
			_, _ = c.Read(make([]byte, 4096))
			fmt.Fprint(c, "HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n")
		}),
		"one that hangs up": serve(func(net.Conn) {}),
		"nonsense": serve(func(c net.Conn) {
			_, _ = c.Read(make([]byte, 4096))
			fmt.Fprint(c, strings.Repeat("\x00\x00\x01\x00nonsense", 50))
		}),
		"a TLS server's end": serve(func(c net.Conn) { _, _ = c.Read(make([]byte, 5)); _, _ = c.Write([]byte{21, 3, 3, 0, 2, 2, 10}) }),
	}
}

func TestOneReachableBrokerSufficesAndNoneIsAnErrorNamingTheAddresses(t *testing.T) {
	simulateSubtest(t, "a bad one and a broker", func(t *testing.T) {
		b := newEnv(t)
		for name, addr := range badAddrs(t) {
			began := time.Now()
			m, err := marshal.NewMarshaler("a", "group of "+name, append([]string{addr}, b.Addrs()...), onBadNet(t), marshal.WithLogger(testutil.Logger(t)))
			require.NoError(t, err, name)
			assert.Less(t, time.Since(began), 5*time.Second, name)
			m.Terminate()
		}
	})
	simulateSubtest(t, "none", func(t *testing.T) {
		for name, addr := range badAddrs(t) {
			began := time.Now()
			_, err := marshal.DialContext(within(t, 2500*time.Millisecond), "a", []string{addr}, onBadNet(t), marshal.WithLogger(testutil.Logger(t)))
			t.Logf("%s: %v", name, err)
			assert.ErrorContains(t, err, addr)
			assert.Less(t, time.Since(began), 5*time.Second, name)
		}
	})
	simulateSubtest(t, "a broker that comes later", func(t *testing.T) {
		b := newEnv(t)
		addr := b.Addrs()[0]
		memnet.Of(t).Redirect(addr, testenv.RefusingAddr(t))
		log, seen := testenv.CaptureLogs(t)
		var wg sync.WaitGroup
		wg.Go(func() {
			c, err := marshal.DialContext(within(t, patience), "a", []string{addr}, b.network(), marshal.WithLogger(log))
			if assert.NoError(t, err) {
				c.Terminate()
			}
		})
		eventually(t, "whoever reads the log knows what it waits for", func() bool { return seen.Has("warning", "cannot connect to any of ["+addr+"] yet") })
		memnet.Of(t).Redirect(addr, addr)
		wg.Wait()
	})
	simulateSubtest(t, "a broker that tells of an address where nobody is", func(t *testing.T) {
		liar := newEnv(t)
		liar.Kfake().ControlKey(int16(kmsg.Metadata), func(req kmsg.Request) (kmsg.Response, error, bool) {
			liar.Kfake().KeepControl()
			resp := req.ResponseKind().(*kmsg.MetadataResponse)
			at := kmsg.NewMetadataResponseBroker()
			at.Host, at.Port = "hole", 9092
			resp.ControllerID = at.NodeID
			resp.Brokers = append(resp.Brokers, at)
			for _, of := range req.(*kmsg.MetadataRequest).Topics {
				topic := kmsg.NewMetadataResponseTopic()
				topic.Topic, topic.ErrorCode = of.Topic, kerr.UnknownTopicOrPartition.Code
				resp.Topics = append(resp.Topics, topic)
			}
			return resp, nil, true
		})
		_, err := marshal.DialContext(within(t, 6*time.Second), "a", liar.Addrs(), onBadNet(t), marshal.WithLogger(testutil.Logger(t)))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		assert.ErrorContains(t, err, "hole:9092")
	})
}

// Real sockets add resets and the system's own errors to what the bad addresses do.
func TestDialOnSocketsNamesEveryBadAddressAndFindsTheBrokerAmongThem(t *testing.T) {
	t.Parallel()
	bad := slices.Collect(maps.Values(badAddrs(t)))
	_, err := marshal.DialContext(within(t, 2500*time.Millisecond), "a", bad, onBadNet(t), marshal.WithLogger(testutil.Logger(t)))
	for _, addr := range bad {
		require.ErrorContains(t, err, addr)
	}
	cluster, err := marshal.Dial("a", append(bad, newEnv(t).Addrs()...), onBadNet(t), marshal.WithLogger(testutil.Logger(t)))
	require.NoError(t, err)
	cluster.Terminate()
}

// throttled answers the next n requests of a kind that f takes with a throttle time and nothing else; -1: all of them.
func (b *testEnv) throttled(key kmsg.Key, n int64, millis int32, f func(kmsg.Request) bool) *atomic.Int64 {
	left := new(atomic.Int64)
	left.Store(n)
	b.Kfake().ControlKey(int16(key), func(req kmsg.Request) (kmsg.Response, error, bool) {
		b.Kfake().KeepControl()
		if left.Load() == 0 || !f(req) {
			return nil, nil, false
		}
		left.Add(-1)
		resp := req.ResponseKind()
		resp.(kmsg.SetThrottleResponse).SetThrottle(millis)
		return resp, nil, true
	})
	return left
}

// fetches tells requests for the data of a topic from others.
func (b *testEnv) fetchesOf(topic string) func(kmsg.Request) bool {
	id := b.Kfake().TopicInfo(topic).TopicID
	return func(req kmsg.Request) bool {
		return slices.ContainsFunc(req.(*kmsg.FetchRequest).Topics, func(t kmsg.FetchRequestTopic) bool { return t.Topic == topic || t.TopicID == id })
	}
}

// A throttled answer is empty and comes at once. It is kept to, and is neither an answer that lacks something nor a broker that is lost. In the
// coordination topic it may come as often as it likes, as long as heartbeats come back within the lease.
func TestFetchThrottlingIsHonouredAndIsNotAFailure(t *testing.T) {
	const times, millis = 20, 100
	for _, name := range []string{"data", "coordination"} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			log, seen := testenv.CaptureLogs(t)
			m := b.marshaler("a", marshal.WithLogger(log), marshal.WithLease(10*time.Second, 0))
			c := b.consumer(m, marshal.ConsumerOptions{}, "t")
			k := collect(t, c)
			b.ProduceNumbered("t", 4, 0, 10)
			eventually(t, "all messages", func() bool { return k.count() == 40 })
			before, dials, quietly := epochs(m), c.Stats().Dials, seen.Len()
			topic := "t"
			if name == "coordination" {
				topic = marshal.MarshalTopic
			}
			begin := time.Now()
			left := b.throttled(kmsg.Fetch, times, millis, b.fetchesOf(topic))
			b.ProduceNumbered("t", 4, 10, 10)
			trusted := true
			eventually(t, "the end of it", func() bool {
				trusted = trusted && leaseValid(m)
				return left.Load() == 0 && k.count() == 80
			})
			assert.True(t, trusted)
			took := time.Since(begin)
			assert.GreaterOrEqual(t, took, times/2*millis*time.Millisecond, "either connection keeps to what it was told")
			assert.Equal(t, before, epochs(m), "nothing was released")
			assert.LessOrEqual(t, c.Stats().Dials-dials, int64(took/time.Second), "no reconnecting")
			assert.Zero(t, c.Stats().Losses)
			assert.Zero(t, seen.Count("warning", "fetch")+seen.Count("error", ""))
			healthy(t, c)
			if name == "data" {
				assert.True(t, seen.WaitFor("info", "is throttling fetches"))
				assert.Equal(t, 1, seen.Count("info", "is throttling fetches"))
			}
			assert.LessOrEqual(t, seen.Len()-quietly, 1+int(took/(millis*time.Millisecond)), "a line for each period at most")
		})
	}
}

// A throttled producer is one whose next request is not read for a while; of old brokers, one that is answered late. The recipe has the answer come at
// once and say "twice the heartbeat interval", which nothing waits for.
func TestThrottledHeartbeatArrivesInTime(t *testing.T) {
	for _, effect := range []testutil.Effect{testutil.DelayRequests, testutil.DelayAnswers} {
		simulateSubtest(t, effect.String(), func(t *testing.T) {
			b := newEnv(t, "t")
			log, seen := testenv.CaptureLogs(t)
			const ttl = 3 * testTTL
			m := b.marshaler("a", marshal.WithLogger(log), marshal.WithLease(ttl, 0))
			k := collect(t, b.consumer(m, marshal.ConsumerOptions{CommitInterval: 50 * time.Millisecond}, "t"))
			eventually(t, "all", func() bool { return holds(m) == 4 })
			before := epochs(m)
			f := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: effect, Delay: ttl / 4})
			trusted := true
			for i := 0; f.Hits() < 6; i++ {
				testenv.WaitTicks(t, 1, ttl/100) // paces the traffic
				b.ProduceNumbered("t", 4, i*5, 5)
				eventually(t, "messages", func() bool { trusted = trusted && leaseValid(m); return k.count() >= 20*(i+1) })
			}
			assert.True(t, trusted)
			f.Remove()
			assert.Equal(t, before, epochs(m))
			assert.Zero(t, seen.Count("warning", "append")+seen.Count("error", ""))
		})
	}
}

// Credentials that worked stop working, the connections end, and later they work again. Each is refused at the start too.
func TestRevokedCredentialsEndTheLeaseAreReportedAndRecover(t *testing.T) {
	for name, s := range map[string]struct {
		open   func(t *testing.T) (b *testEnv, refuse func(bool))
		reason string
	}{
		"a password that was changed": {openPassword, "authentication failed"},
		"a certificate nobody trusts": {openCertificate(func(t *testing.T, _ *testutil.Authority) tls.Certificate {
			other, err := testutil.NewAuthority()
			require.NoError(t, err)
			return issue(t, other, time.Now().Add(time.Hour))
		}), "certificate"},
		"a certificate that has expired": {openCertificate(func(t *testing.T, a *testutil.Authority) tls.Certificate {
			return issue(t, a, time.Now().Add(-time.Hour))
		}), "certificate"},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b, refuse := s.open(t)
			require.NoError(t, b.CreateTopic("t", 4, nil))
			log, seen := testenv.CaptureLogs(t)
			m := b.marshaler("a", marshal.WithSaramaConfig(b.Config("a")), marshal.WithLogger(log))
			c := b.consumer(m, marshal.ConsumerOptions{}, "t")
			k := collect(t, c)
			b.ProduceNumbered("t", 4, 0, 10)
			eventually(t, "all messages", func() bool { return k.count() == 40 })

			refuse(true)
			dialed := time.Now()
			_, err := marshal.DialContext(within(t, 3*time.Second), "new", b.Addrs(), marshal.WithSaramaConfig(b.Config("new")), marshal.WithLogger(testutil.Logger(t)))
			require.ErrorContains(t, err, s.reason, "at the start it is an error")
			require.ErrorIs(t, err, marshal.ErrAuthentication)
			assert.Less(t, time.Since(dialed), 5*time.Second)

			b.Faults().Kill("a")
			begin := time.Now()
			lines := seen.Len()
			eventually(t, "trust that ends", func() bool { return !leaseValid(m) })
			eventually(t, "a line that says why", func() bool { return seen.Has("warning", s.reason) || seen.Has("error", s.reason) })
			assert.ErrorIs(t, m.Healthy(), marshal.ErrAuthentication)
			assert.ErrorIs(t, c.Healthy(), marshal.ErrSuspended)
			assert.LessOrEqual(t, seen.Len()-lines, 10+int(time.Since(begin)/time.Second), "however often it is tried")
			refuse(false)
			b.ProduceNumbered("t", 4, 10, 10)
			eventually(t, "it goes on by itself", func() bool { return k.count() >= 80 })
			healthy(t, m)
		})
	}
}

func openPassword(t *testing.T) (*testEnv, func(bool)) {
	b := newEnvWith(t, testutil.WithUser(sarama.SASLTypePlaintext, "user", "right"))
	var refuses atomic.Bool
	b.Kfake().ControlKey(int16(kmsg.SASLAuthenticate), func(kr kmsg.Request) (kmsg.Response, error, bool) {
		b.Kfake().KeepControl()
		if !refuses.Load() {
			return nil, nil, false
		}
		resp := kr.ResponseKind().(*kmsg.SASLAuthenticateResponse)
		resp.ErrorCode, resp.ErrorMessage = kerr.SaslAuthenticationFailed.Code, kmsg.StringPtr("changed")
		return resp, nil, true
	})
	return b, refuses.Store
}

// openCertificate is a broker that shows another certificate while it refuses.
func openCertificate(bad func(*testing.T, *testutil.Authority) tls.Certificate) func(t *testing.T) (*testEnv, func(bool)) {
	return func(t *testing.T) (*testEnv, func(bool)) {
		var now atomic.Pointer[tls.Certificate]
		var good, wrong tls.Certificate
		b := newEnvWith(t, testutil.WithTLS(func(server *tls.Config, a *testutil.Authority) {
			good, wrong = server.Certificates[0], bad(t, a)
			now.Store(&good)
			server.Certificates = nil
			server.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return now.Load(), nil }
		}))
		return b, func(refuse bool) {
			if refuse {
				now.Store(&wrong)
			} else {
				now.Store(&good)
			}
		}
	}
}

func issue(t *testing.T, a *testutil.Authority, end time.Time) tls.Certificate {
	c, err := a.Issue("broker", end)
	require.NoError(t, err)
	return c
}

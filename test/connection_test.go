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

// These tests cover brokers that are unreachable at the start, that throttle, or that stop accepting
// the client's credentials.

// badNet adds two hosts to a network: "lost" does not resolve, and SYNs to "hole" vanish.
type badNet struct {
	rest    *memnet.Network
	aliases map[string]string // maps a dialed address to the one that is connected to instead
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

// badAddrs returns addresses that have no broker, keyed by what a client finds there. For example,
// "nobody" refuses connections, "a name without host" does not resolve, "silence" accepts connections
// but never responds, and "a TLS server's end" responds with a TLS alert.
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

func TestDialNeedsOneReachableBrokerOrNamesTheAddresses(t *testing.T) {
	simulateSubtest(t, "a bad address and a broker", func(t *testing.T) {
		b := newEnv(t)
		for name, addr := range badAddrs(t) {
			began := time.Now()
			m, err := marshal.NewMarshaler("a", "group of "+name, append([]string{addr}, b.Addrs()...), onBadNet(t), marshal.WithLogger(testutil.Logger(t)))
			require.NoError(t, err, name)
			assert.Less(t, time.Since(began), 5*time.Second, name)
			m.Terminate()
		}
	})
	simulateSubtest(t, "no broker", func(t *testing.T) {
		for name, addr := range badAddrs(t) {
			began := time.Now()
			_, err := marshal.DialContext(within(t, 2500*time.Millisecond), "a", []string{addr}, onBadNet(t), marshal.WithLogger(testutil.Logger(t)))
			t.Logf("%s: %v", name, err)
			assert.ErrorContains(t, err, addr)
			assert.Less(t, time.Since(began), 5*time.Second, name)
		}
	})
	simulateSubtest(t, "a broker that starts later", func(t *testing.T) {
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
		eventually(t, "a warning that names the unreachable broker", func() bool { return seen.Has("warning", "cannot connect to any of ["+addr+"] yet") })
		memnet.Of(t).Redirect(addr, addr)
		wg.Wait()
	})
	simulateSubtest(t, "a broker that advertises an unreachable address", func(t *testing.T) {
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

// On real sockets, the bad addresses also cause connection resets and the operating system's own errors.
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

// throttled makes the broker send an empty response with a throttle time to the next n requests of a
// kind for which f returns true, or to all of them if n is -1. It returns a counter of how many are
// left.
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

// fetchesOf returns a function that reports whether a Fetch request includes the topic.
func (b *testEnv) fetchesOf(topic string) func(kmsg.Request) bool {
	id := b.Kfake().TopicInfo(topic).TopicID
	return func(req kmsg.Request) bool {
		return slices.ContainsFunc(req.(*kmsg.FetchRequest).Topics, func(t kmsg.FetchRequestTopic) bool { return t.Topic == topic || t.TopicID == id })
	}
}

// A throttled response is empty and arrives at once. The client honours the throttle time, and treats
// the response neither as incomplete nor as a lost broker. Fetches of the coordination topic may be
// throttled any number of times, as long as heartbeats are read back within the lease.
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
			eventually(t, "all messages", func() bool { return k.Count() == 40 })
			before, dials, quietly := epochs(m), c.Stats().Dials, seen.Len()
			topic := "t"
			if name == "coordination" {
				topic = marshal.MarshalTopic
			}
			begin := time.Now()
			left := b.throttled(kmsg.Fetch, times, millis, b.fetchesOf(topic))
			b.ProduceNumbered("t", 4, 10, 10)
			leaseStayedValid := true
			eventually(t, "the throttling to end and all messages to arrive", func() bool {
				leaseStayedValid = leaseStayedValid && leaseValid(m)
				return left.Load() == 0 && k.Count() == 80
			})
			assert.True(t, leaseStayedValid)
			took := time.Since(begin)
			assert.GreaterOrEqual(t, took, times/2*millis*time.Millisecond, "each of the two connections must wait for the throttle time")
			assert.Equal(t, before, epochs(m), "nothing was released")
			assert.LessOrEqual(t, c.Stats().Dials-dials, int64(took/time.Second), "no reconnecting")
			assert.Zero(t, c.Stats().Losses)
			assert.Zero(t, seen.Count("warning", "fetch")+seen.Count("error", ""))
			healthy(t, c)
			if name == "data" {
				assert.True(t, seen.WaitFor("info", "is throttling fetches"))
				assert.Equal(t, 1, seen.Count("info", "is throttling fetches"))
			}
			assert.LessOrEqual(t, seen.Len()-quietly, 1+int(took/(millis*time.Millisecond)), "want at most one log line for each throttle period")
		})
	}
}

// A broker throttles a producer by not reading its next request for a while. An old broker delays the
// response instead. The test simulates both delays. It does not send a prompt response with a long
// throttle time, because the producer would not wait for that.
func TestThrottledHeartbeatArrivesInTime(t *testing.T) {
	for _, effect := range []testutil.Effect{testutil.DelayRequests, testutil.DelayAnswers} {
		simulateSubtest(t, effect.String(), func(t *testing.T) {
			b := newEnv(t, "t")
			log, seen := testenv.CaptureLogs(t)
			const ttl = 3 * testTTL
			m := b.marshaler("a", marshal.WithLogger(log), marshal.WithLease(ttl, 0))
			k := collect(t, b.consumer(m, marshal.ConsumerOptions{CommitInterval: 50 * time.Millisecond}, "t"))
			eventually(t, "all claims", func() bool { return claimCount(m) == 4 })
			before := epochs(m)
			f := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: effect, Delay: ttl / 4})
			leaseStayedValid := true
			for i := 0; f.Hits() < 6; i++ {
				testenv.WaitTicks(t, 1, ttl/100) // paces the traffic
				b.ProduceNumbered("t", 4, i*5, 5)
				eventually(t, "messages", func() bool { leaseStayedValid = leaseStayedValid && leaseValid(m); return k.Count() >= 20*(i+1) })
			}
			assert.True(t, leaseStayedValid)
			f.Remove()
			assert.Equal(t, before, epochs(m))
			assert.Zero(t, seen.Count("warning", "append")+seen.Count("error", ""))
		})
	}
}

// Working credentials become invalid, the connections are closed, and later the credentials work again.
// A new client that dials meanwhile gets an error.
func TestRevokedCredentialsEndTheLeaseAreReportedAndRecover(t *testing.T) {
	for name, s := range map[string]struct {
		open   func(t *testing.T) (b *testEnv, refuse func(bool))
		reason string
	}{
		"a password that was changed": {newPasswordEnv, "authentication failed"},
		"an untrusted certificate": {newCertificateEnv(func(t *testing.T, _ *testutil.Authority) tls.Certificate {
			other, err := testutil.NewAuthority()
			require.NoError(t, err)
			return issueCertificate(t, other, time.Now().Add(time.Hour))
		}), "certificate"},
		"a certificate that has expired": {newCertificateEnv(func(t *testing.T, a *testutil.Authority) tls.Certificate {
			return issueCertificate(t, a, time.Now().Add(-time.Hour))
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
			eventually(t, "all messages", func() bool { return k.Count() == 40 })

			refuse(true)
			dialed := time.Now()
			_, err := marshal.DialContext(within(t, 3*time.Second), "new", b.Addrs(), marshal.WithSaramaConfig(b.Config("new")), marshal.WithLogger(testutil.Logger(t)))
			require.ErrorContains(t, err, s.reason, "Dial must return the reason")
			require.ErrorIs(t, err, marshal.ErrAuthentication)
			assert.Less(t, time.Since(dialed), 5*time.Second)

			b.Faults().Kill("a")
			begin := time.Now()
			lines := seen.Len()
			eventually(t, "the lease to expire", func() bool { return !leaseValid(m) })
			eventually(t, "a log line with the reason", func() bool { return seen.Has("warning", s.reason) || seen.Has("error", s.reason) })
			assert.ErrorIs(t, m.Healthy(), marshal.ErrAuthentication)
			assert.ErrorIs(t, c.Healthy(), marshal.ErrSuspended)
			assert.LessOrEqual(t, seen.Len()-lines, 10+int(time.Since(begin)/time.Second), "retries must not flood the application log")
			refuse(false)
			b.ProduceNumbered("t", 4, 10, 10)
			eventually(t, "the consumer to resume by itself", func() bool { return k.Count() >= 80 })
			healthy(t, m)
		})
	}
}

// newPasswordEnv returns a broker that requires a password, and a function that sets whether it rejects the password.
func newPasswordEnv(t *testing.T) (*testEnv, func(bool)) {
	b := newEnvWith(t, testutil.WithUser(sarama.SASLTypePlaintext, "user", "right"))
	var refuses atomic.Bool
	b.Kfake().ControlKey(int16(kmsg.SASLAuthenticate), func(kr kmsg.Request) (kmsg.Response, error, bool) {
		b.Kfake().KeepControl()
		if !refuses.Load() {
			return nil, nil, false
		}
		resp := kr.ResponseKind().(*kmsg.SASLAuthenticateResponse)
		resp.ErrorCode, resp.ErrorMessage = kerr.SaslAuthenticationFailed.Code, new("changed")
		return resp, nil, true
	})
	return b, refuses.Store
}

// newCertificateEnv returns a function like newPasswordEnv for a TLS broker. While it is set to refuse,
// the broker presents the certificate that bad returns.
func newCertificateEnv(bad func(*testing.T, *testutil.Authority) tls.Certificate) func(t *testing.T) (*testEnv, func(bool)) {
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

func issueCertificate(t *testing.T, a *testutil.Authority, end time.Time) tls.Certificate {
	c, err := a.Issue("broker", end)
	require.NoError(t, err)
	return c
}

package kafka

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
)

// These addresses do not work. badDialer simulates them, because a test must not try them on a real network.
const (
	unresolvedAddr = "lost.example:9092"    // does not resolve
	blackholeAddr  = "blackin.example:9092" // drops every SYN
)

type badDialer struct{ network *memnet.Network }

func (d badDialer) Dial(network, addr string) (net.Conn, error) {
	return d.DialContext(context.Background(), network, addr)
}

func (d badDialer) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	switch addr {
	case unresolvedAddr:
		return nil, &net.DNSError{Err: "no such host", Name: "lost.example", IsNotFound: true}
	case blackholeAddr:
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return d.network.DialContext(ctx, network, addr)
}

func badConfig(t testing.TB) *sarama.Config {
	c := sarama.NewConfig()
	c.Net.Proxy.Enable, c.Net.Proxy.Dialer = true, badDialer{memnet.Of(t)}
	return c
}

// deadAddr returns an address on which nothing listens.
func deadAddr(t testing.TB) string {
	l, err := memnet.Of(t).Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	return l.Addr().String()
}

// serve starts a server that handles each connection with f, and returns its address.
func serve(t testing.TB, f func(net.Conn)) string {
	l, err := memnet.Of(t).Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var wg sync.WaitGroup
	var mu sync.Mutex
	var open []net.Conn
	wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			mu.Lock()
			open = append(open, c)
			mu.Unlock()
			wg.Go(func() { f(c) })
		}
	})
	t.Cleanup(func() {
		l.Close()
		mu.Lock()
		for _, c := range open {
			c.Close()
		}
		mu.Unlock()
		wg.Wait()
	})
	return l.Addr().String()
}

// silentAddr returns an address that accepts connections and never responds, like a suspended broker.
func silentAddr(t testing.TB) string {
	return serve(t, func(c net.Conn) { _, _ = io.Copy(io.Discard, c) })
}

func httpAddr(t testing.TB) string {
	return serve(t, func(c net.Conn) {
		_, _ = c.Read(make([]byte, 4096))
		fmt.Fprint(c, "HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
		c.Close()
	})
}

func hangUpAddr(t testing.TB) string {
	return serve(t, func(c net.Conn) { c.Close() })
}

func TestDialWithOneBadAddressTakesUnderASecond(t *testing.T) {
	for name, badAddr := range map[string]func(testing.TB) string{
		"dead": deadAddr, "silent": silentAddr, "http": httpAddr, "hangs up": hangUpAddr,
		"unresolved": func(testing.TB) string { return unresolvedAddr }, "blackhole": func(testing.TB) string { return blackholeAddr },
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			good, bad := newCluster(t, kfake.NumBrokers(1)).ListenAddrs()[0], badAddr(t)
			for range 4 { // the order in which they are tried is random
				begin := time.Now()
				c, err := Dial(within(t, 5*time.Second), "test", []string{bad, good}, badConfig(t))
				require.NoError(t, err)
				assert.Less(t, time.Since(begin), time.Second)
				require.NoError(t, c.Close())
			}
		})
	}
}

func TestDialWithManyBadAddressesTakesAboutASecondAtMost(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(1))
		begin := time.Now()
		c, err := Dial(within(t, 5*time.Second), "test",
			[]string{silentAddr(t), blackholeAddr, unresolvedAddr, deadAddr(t), httpAddr(t), silentAddr(t), k.ListenAddrs()[0]}, badConfig(t))
		require.NoError(t, err)
		assert.Less(t, time.Since(begin), 1100*time.Millisecond)
		require.NoError(t, c.Close())
	})
}

func TestDialErrorNamesEachAddressAndItsFailure(t *testing.T) {
	simulate(t, func(t *testing.T) {
		dead, silent, http, hangs := deadAddr(t), silentAddr(t), httpAddr(t), hangUpAddr(t)
		begin := time.Now()
		_, err := Dial(within(t, 2600*time.Millisecond), "test", []string{dead, silent, http, hangs, unresolvedAddr, blackholeAddr}, badConfig(t))
		require.Error(t, err)
		assert.Less(t, time.Since(begin), 3*time.Second)
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.True(t, Retriable(err))
		u, ok := errors.AsType[*UnreachableError](err)
		require.True(t, ok)
		reason := map[string]error{}
		for _, r := range u.Tried {
			assert.Contains(t, err.Error(), r.Addr)
			reason[r.Addr] = r
		}
		require.Len(t, reason, 6)
		assert.ErrorIs(t, reason[dead], syscall.ECONNREFUSED)
		assert.ErrorContains(t, reason[http], "HTTP")
		assert.ErrorContains(t, reason[hangs], "closed the connection")
		assert.ErrorContains(t, reason[unresolvedAddr], "no such host")
		assert.Regexp(t, "timeout|no response", reason[silent].Error())
		assert.ErrorContains(t, reason[blackholeAddr], "deadline")
		t.Log(err)
	})
}

func TestDialWaitsForBrokersThatStartLater(t *testing.T) {
	simulate(t, func(t *testing.T) {
		l, err := memnet.Of(t).Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		port := l.Addr().(*net.TCPAddr).Port
		require.NoError(t, l.Close())
		var wg sync.WaitGroup
		wg.Go(func() {
			c, err := Dial(within(t, 5*time.Second), "test", []string{fmt.Sprintf("127.0.0.1:%d", port)}, memnet.Configure(t, nil))
			if assert.NoError(t, err) {
				assert.NoError(t, c.Close())
			}
		})
		<-time.After(300 * time.Millisecond) // Dial has failed a few times by then
		newCluster(t, kfake.NumBrokers(1), kfake.Ports(port))
		wg.Wait()
	})
}

func TestDialEndsWithItsContextWhateverTheDialerDoes(t *testing.T) {
	simulate(t, func(t *testing.T) {
		release := make(chan struct{})
		cfg := sarama.NewConfig()
		cfg.Net.Proxy.Enable, cfg.Net.Proxy.Dialer = true, dialFunc(func(string, string) (net.Conn, error) {
			<-release
			return nil, errors.New("released")
		})
		begin := time.Now()
		_, err := Dial(within(t, 300*time.Millisecond), "test", []string{"somewhere:1"}, cfg)
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.Less(t, time.Since(begin), 600*time.Millisecond)
		close(release)
	})
}

type dialFunc func(network, addr string) (net.Conn, error)

func (f dialFunc) Dial(network, addr string) (net.Conn, error) { return f(network, addr) }

func TestDialToASilentAddressFailsAfterTheReadTimeout(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(1))
		c := dial(t, withReadTimeout(2*time.Second), k.ListenAddrs()...)
		begin := time.Now()
		_, err := c.open(c.newOpening(silentAddr(t)))
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
		assert.True(t, Retriable(err))
		assert.Equal(t, 2*time.Second, time.Since(begin))
	})
}

func withReadTimeout(d time.Duration) *sarama.Config {
	cfg := sarama.NewConfig()
	cfg.Net.ReadTimeout = d
	return cfg
}

func TestFailedDialsLeakNoGoroutines(t *testing.T) {
	simulate(t, func(t *testing.T) {
		dead, hangs := deadAddr(t), hangUpAddr(t)
		for range 200 { // the simulation fails if a goroutine remains
			_, err := Dial(within(t, 5*time.Millisecond), "test", []string{dead, hangs}, memnet.Configure(t, nil))
			require.Error(t, err)
		}
	})
}

func TestDialWithoutAnAddressIsAnErrorAtOnce(t *testing.T) {
	for _, brokers := range [][]string{nil, {}, {" "}, {"noport"}} {
		_, err := Dial(t.Context(), "test", brokers, nil)
		assert.Error(t, err, "%q", brokers)
	}
}

func TestDialCopiesAndValidatesTheSaramaConfig(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(1))
		user := sarama.NewConfig()
		user.RackID = "r1"
		user.Net.DialTimeout = time.Hour
		user.Version = sarama.V1_0_0_0
		s, err := newSettings("name", user)
		require.NoError(t, err)
		assert.Equal(t, "name", s.clientID, "sarama's default client ID must not count as the user's choice")
		user.ClientID = "mine"
		s, err = newSettings("name", user)
		require.NoError(t, err)
		assert.Equal(t, "mine", s.clientID)
		assert.Equal(t, "r1", s.rack)
		cfg := s.config(s.dialer())
		assert.Equal(t, sarama.MaxVersion, cfg.Version)
		assert.Equal(t, time.Hour, cfg.Net.DialTimeout)

		dialled := 0
		user.Net.Proxy.Enable, user.Net.Proxy.Dialer = true, dialFunc(func(network, addr string) (net.Conn, error) {
			dialled++
			return memnet.Of(t).Dial(network, addr)
		})
		c := dial(t, user, k.ListenAddrs()...)
		user.Net.Proxy.Dialer = nil // changes after Dial have no effect
		_, err = c.Topics(within(t, 5*time.Second))
		require.NoError(t, err)
		assert.Positive(t, dialled)

		user = sarama.NewConfig()
		user.Net.SASL.Enable = true // without a user
		_, err = Dial(t.Context(), "test", k.ListenAddrs(), user)
		assert.ErrorContains(t, err, "sarama configuration")
	})
}

func TestCloseEndsCallsInFlightWithErrClosed(t *testing.T) {
	simulate(t, func(t *testing.T) {
		w := &wire{network: memnet.Of(t)}
		k := newCluster(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "t"), kfake.ListenFn(w.Listen))
		c := dial(t, nil, k.ListenAddrs()...)
		ts, err := c.Topics(t.Context(), "t")
		require.NoError(t, err)
		f, err := c.OpenFetch(t.Context(), 0, fetchSettings)
		require.NoError(t, err)
		p := c.NewProducer("t", 0)
		_, err = p.Append(t.Context(), []Message{{nil, []byte("v")}})
		require.NoError(t, err)
		require.NoError(t, f.Send([]FetchPart{{Topic: "t", TopicID: ts["t"].ID, Offset: 1, LeaderEpoch: -1, LastEpoch: -1, MaxBytes: 1 << 20}}, 5*time.Second))
		requested := make(chan struct{}, 10)
		w.intercept(func(_ net.Conn, key int16, _ []byte) bool { // no more responses
			if key == int16(kmsg.Metadata) || key == int16(kmsg.Produce) {
				requested <- struct{}{}
			}
			return key != int16(kmsg.ApiVersions) // Topics needs a second connection
		})
		var wg sync.WaitGroup
		wg.Go(func() { _, err := f.Receive(); assert.ErrorIs(t, err, ErrClosed) })
		wg.Go(func() {
			_, err := p.Append(t.Context(), []Message{{nil, []byte("v")}})
			assert.ErrorIs(t, err, ErrClosed)
			assert.False(t, Refused(err), "an append that was sent must not count as refused")
		})
		<-requested // the append has taken the idle connection; a new connection would get no metadata
		wg.Go(func() { _, err := c.Topics(t.Context(), "t"); assert.ErrorIs(t, err, ErrClosed) })
		<-requested
		begin := time.Now()
		require.NoError(t, c.Close())
		wg.Wait()
		assert.Less(t, time.Since(begin), 1500*time.Millisecond)
		_, err = c.Topics(t.Context(), "t")
		assert.ErrorIs(t, err, ErrClosed)
		assert.ErrorIs(t, c.Offsets(t.Context(), []OffsetQuery{{Topic: "t", Partition: 0, At: -1}})[0].Err, ErrClosed)
		assert.ErrorIs(t, c.FetchOffsets(t.Context(), "g", []Committed{{Topic: "t"}}), ErrClosed)
		_, err = c.OpenFetch(t.Context(), 0, fetchSettings)
		assert.ErrorIs(t, err, ErrClosed)
		_, err = p.Append(t.Context(), []Message{{nil, []byte("v")}})
		assert.ErrorIs(t, err, ErrClosed)
		_, _, err = c.EnsureTopic(t.Context(), TopicSpec{Name: "x", Partitions: 1}, nil)
		assert.ErrorIs(t, err, ErrClosed)
	})
}

var fetchSettings = FetchSettings{MaxWait: 500 * time.Millisecond, MinBytes: 1, MaxBytes: 1 << 20}

func TestAbandonClosesAConnectionThatIsBeingOpened(t *testing.T) { // otherwise the check for leaked goroutines fails at the end
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(1))
		c := dial(t, nil, k.ListenAddrs()...)
		o := c.newOpening(k.ListenAddrs()[0])
		o.d.ready = func() {}
		require.NoError(t, o.broker.Open(c.set.config(o.d)))
		ok, err := o.broker.Connected() // waits until sarama is done
		require.NoError(t, err)
		require.True(t, ok)
		o.abandon()
		ok, _ = o.broker.Connected()
		assert.False(t, ok)
	})
}

func TestDisconnectHintIsOmittedForABrokerThatWorkedBefore(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(1))
		addr := k.ListenAddrs()[0]
		c := dial(t, nil, addr)
		hint := func(addr string) string { return new(dialer).hint(io.EOF, c.historyOf(addr)) }
		for range maxRestartDisconnects - 1 {
			assert.Empty(t, hint(addr), "no hint at first, because the broker may be restarting")
		}
		assert.Equal(t, hintDisconnected, hint(addr), "repeated disconnects mean that the broker rejects this client")
		c.historyOf(addr).recordResponse()
		assert.Empty(t, hint(addr))
		assert.Equal(t, hintDisconnected, hint("other:1"), "for a broker that never responded, the settings may be wrong")
		for _, proven := range []bool{true, false} {
			mine, peer := net.Pipe()
			require.NoError(t, peer.Close())
			n := &conn{addr: addr, raw: mine, nc: mine, broker: sarama.NewBroker(addr), history: new(dialHistory), corr: 2}
			n.history.proven.Store(proven)
			err := n.fail("Metadata", io.EOF)
			if proven {
				assert.NotContains(t, err.Error(), hintDisconnected)
			} else {
				assert.ErrorContains(t, err, hintDisconnected)
			}
		}
	})
}

// sarama allocates as much memory as a response's size field says, up to 4 GiB. The program that
// listens on the port must not be able to cause such an allocation.
func TestDialDoesNotAllocateForAnAbsurdResponseSize(t *testing.T) {
	reply := func(size uint32, body int) func(net.Conn) {
		return func(c net.Conn) {
			_, _ = c.Read(make([]byte, 4096))
			first := binary.BigEndian.AppendUint32(nil, 10) // a plausible size with an invalid body, so sarama sends another request
			_, _ = c.Write(append(first, make([]byte, 10)...))
			_, _ = c.Read(make([]byte, 4096))
			_, _ = c.Write(append(binary.BigEndian.AppendUint32(nil, size), make([]byte, body)...))
			c.Close()
		}
	}
	for name, handle := range map[string]func(net.Conn){
		"1 GiB in the second response":        reply(1<<30, 4),
		"negative size":                       reply(1<<32-1, 4),
		"smaller than a correlation ID":       reply(3, 4),
		"zero size":                           reply(0, 8),
		"2 MiB, of which only a part arrives": reply(2<<20, 100),
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			addr := serve(t, handle)
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			_, err := Dial(within(t, 500*time.Millisecond), "test", []string{addr}, memnet.Configure(t, nil))
			runtime.ReadMemStats(&after)
			require.ErrorContains(t, err, addr)
			assert.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(16<<20))
		})
	}
}

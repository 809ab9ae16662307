package testenv

import (
	"context"
	"net"
	"runtime"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
)

// Eventually waits up to Patience for ok to return true, and otherwise fails the test. what describes
// the condition in the failure message.
func Eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	EventuallyEvery(t, 2*time.Millisecond, what, ok)
}

// EventuallyEvery is [Eventually] with a polling interval, for a condition that is costly to check.
func EventuallyEvery(t testing.TB, interval time.Duration, what string, ok func() bool) {
	t.Helper()
	require.True(t, poll(interval, ok), "timed out waiting for: %s", what)
}

// poll reports whether ok returned true within Patience.
func poll(every time.Duration, ok func() bool) bool {
	began := time.Now()
	for !ok() {
		if time.Since(began) > Patience {
			return false
		}
		time.Sleep(every)
	}
	return true
}

// RefusingAddr returns a loopback address that refuses connections until the test ends. With real
// sockets, the address is the local end of an open connection. So the system cannot assign its port to
// another test, as it could that of a closed listener.
func RefusingAddr(t testing.TB) string {
	t.Helper()
	l, err := memnet.Of(t).Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	if memnet.Of(t) != nil { // the in-memory network never reuses a port
		require.NoError(t, l.Close())
		return l.Addr().String()
	}
	t.Cleanup(func() { l.Close() })
	conn, err := net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	return conn.LocalAddr().String()
}

// Within returns a context that ends after d, or when the test ends.
func Within(t testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	t.Cleanup(cancel)
	return ctx
}

// UpTo returns the numbers from 0 to n-1.
func UpTo(n int64) []int64 {
	all := make([]int64, n)
	for i := range all {
		all[i] = int64(i)
	}
	return all
}

func IsClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// WaitTicks waits for n ticks of period d.
func WaitTicks(t *testing.T, n int, d time.Duration) {
	tick := time.NewTicker(d)
	defer tick.Stop()
	for range n {
		<-tick.C
	}
}

// LiveHeap returns the heap size after garbage collection. It leaves out what was allocated during the
// collection, which survives it even if it is garbage.
func LiveHeap() int64 {
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	runtime.GC() // frees what the first collection removed from pools
	runtime.ReadMemStats(&after)
	return int64(after.HeapAlloc) - int64(after.TotalAlloc-before.TotalAlloc)
}

// InBothClaimModes simulates a test with claims of partitions and with claims of whole topics.
func InBothClaimModes(t *testing.T, test func(t *testing.T, whole bool)) {
	for _, whole := range []bool{false, true} {
		memnet.SimulateSubtest(t, map[bool]string{false: "partitions", true: "whole"}[whole], func(t *testing.T) {
			test(t, whole)
		})
	}
}

// ReservedAddr returns a loopback address for a server that stops and starts again. Its port is below
// the system's range of ephemeral ports, and a UDP socket keeps other tests from choosing it.
func ReservedAddr(t testing.TB) string {
	t.Helper()
	for port := 14000; port < 15000; port++ {
		addr := net.JoinHostPort("127.0.0.1", strconv.Itoa(port))
		lock, err := net.ListenPacket("udp", addr)
		if err != nil {
			continue
		}
		t.Cleanup(func() { lock.Close() })
		if listener, err := net.Listen("tcp", addr); err == nil {
			listener.Close()
			return addr
		}
	}
	t.Fatal("no free port")
	return ""
}

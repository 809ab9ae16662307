package kafka

import (
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// openSession returns a FetchConn that has a fetch session, and its partitions. The third result
// receives the ID of the last session that the broker was asked to end.
func (k faultyCluster) openSession(t *testing.T) (*FetchConn, []FetchPart, *atomic.Int32) {
	ended := new(atomic.Int32)
	control(k.Cluster, kmsg.Fetch, func(req kmsg.Request) kmsg.Response {
		if r := req.(*kmsg.FetchRequest); r.SessionEpoch == -1 {
			ended.Store(r.SessionID)
		}
		return nil
	})
	f, err := k.client.OpenFetch(t.Context(), 0, fetchSettings)
	require.NoError(t, err)
	var parts []FetchPart
	for i := range int32(minSessionPartitions) {
		parts = append(parts, FetchPart{Topic: "t", Partition: i, LeaderEpoch: -1, LastEpoch: -1, MaxBytes: 1 << 20})
	}
	parts[0].Offset = 1
	require.NoError(t, f.Send(parts, 0))
	_, err = f.Receive()
	require.NoError(t, err)
	require.NotZero(t, f.session.id)
	return f, parts, ended
}

func TestAFetchSessionEndsWithItsConnection(t *testing.T) {
	for name, leave := range map[string]func(*testing.T, faultyCluster, *FetchConn, []FetchPart){
		"closed while idle": func(_ *testing.T, _ faultyCluster, f *FetchConn, _ []FetchPart) { _ = f.Close() },
		"discarded":         func(_ *testing.T, _ faultyCluster, f *FetchConn, _ []FetchPart) { f.Discard() },
		"closed during a long poll": func(t *testing.T, _ faultyCluster, f *FetchConn, parts []FetchPart) {
			require.NoError(t, f.Send(parts, time.Minute))
			_ = f.Close()
		},
		"replaced by a backup": func(t *testing.T, k faultyCluster, f *FetchConn, parts []FetchPart) {
			k.wire.once(kmsg.Fetch, func(net.Conn, []byte) {})
			require.NoError(t, f.Send(parts, 0))
			_, err := f.Receive()
			require.NoError(t, err)
		},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			k := newFaultyCluster(t, 1)
			f, parts, ended := k.openSession(t)
			id := f.session.id
			leave(t, k, f, parts)
			require.NoError(t, k.client.Close())
			assert.Equal(t, id, ended.Load())
		})
	}
}

func TestCloseWaitsAtMostASecondForASilentBroker(t *testing.T) {
	for limit, want := range map[time.Duration]time.Duration{time.Minute: time.Second, time.Millisecond: time.Millisecond} {
		simulate(t, func(t *testing.T) {
			k := newFaultyCluster(t, 1)
			f, _, _ := k.openSession(t)
			k.wire.intercept(func(net.Conn, int16, []byte) bool { return true })
			began := time.Now()
			require.NoError(t, f.Close())
			require.NoError(t, k.client.CloseContext(within(t, limit)))
			assert.Equal(t, want, time.Since(began))
		})
	}
}

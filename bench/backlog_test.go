package main

import (
	"encoding/binary"
	"io"
	"net"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestTopicsFlagSelectsBacklogWorkloadsByKind(t *testing.T) {
	defer func(names string, short bool) { *topics, *quick = names, short }(*topics, *quick)
	*topics, *quick = "lagging,distant", false
	require.NoError(t, checkSelection())
	assert.Len(t, backlogContents(), 10)
	assert.Empty(t, keyedContents())
	*topics = "run"
	assert.Empty(t, backlogContents())
	*topics, *quick = "", true
	assert.Len(t, backlogContents(), 2)
}

func TestDownloadSizeTargetIsCheckedAgainstMarshalsWorstResult(t *testing.T) {
	text, _ := verdicts(measured{Topics: []readings{{Name: "lag_100k", Rounds: []map[string]result{{
		"marshal-by-key":       {Downloaded: 110, Stored: 100},
		"marshal-by-partition": {Downloaded: 130, Stored: 100},
		"franz-by-key":         {Downloaded: 200, Stored: 100},
	}}}}}, false)
	assert.Contains(t, text, "bar downloads_lag_100k 1.300 ratio limit<=1.200 missed\n")
}

func TestTopicCopyBenchmarksHaveTheirOwnTableAndTargets(t *testing.T) {
	defer func(names, other string) { *topics, *beside = names, other }(*topics, *beside)
	*topics, *beside = "distant_once,distant_emit", "another"
	var m measured
	for _, c := range backlogContents() {
		results := map[string]result{}
		for i, mode := range c.modesOfRound(0) { // the modes are the clients to measure: Marshal, franz-go, and Marshal built from another Git commit
			results[mode] = result{Messages: 1e6, Bytes: 84e6, CPU: 3, RSS: 90, FirstData: 1, Seconds: 1 + []float64{2, 0.84, 8}[i]}
		}
		m.Topics = append(m.Topics, readings{c, []map[string]result{results}})
	}
	lines, _ := evaluateAll(m, false)
	assert.Contains(t, lines, "bar rate_distant_once 0.420 ratio limit>=")
	assert.Contains(t, lines, "bar rate_distant_emit 0.420 ratio limit>=")
	assert.Contains(t, copiedTable(m.Topics), "| distant_emit | marshal-emit | 42.0 | 28.0 | 3.00 | 90 |\n")
	assert.Contains(t, overheadTable(m.Topics, true), "| distant_once | marshal-once | marshal-beside | 4.00 ")
	assert.Empty(t, onceTable(m.Topics)+backlogTable(m.Topics, distant)+overheadTable(m.Topics, false))
}

func TestTrafficMeterTimesTheFirstLargeResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		begin := time.Now()
		go func() {
			defer far.Close()
			for _, size := range []uint32{10, 1000, dataResponse, dataResponse} {
				time.Sleep(time.Second)
				_, _ = far.Write(append(binary.BigEndian.AppendUint32(nil, size), make([]byte, size)...))
			}
		}()
		var meter trafficMeter
		conn := &meteredConn{Conn: near, meter: &meter}
		_, err := io.CopyN(io.Discard, iotest.OneByteReader(conn), 20) // a response's size prefix may arrive in pieces
		require.NoError(t, err)
		n, err := io.Copy(io.Discard, conn)
		require.NoError(t, err)
		r := result{First: 5}
		meter.addTo(&r, begin)
		assert.Equal(t, 20+n, r.Downloaded)
		assert.Equal(t, 3.0, r.FirstData)
	})
}

func TestRelayedConnectionsShareTheNetworkBandwidth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 3_000_000
		begin, down := time.Now(), &wire{network: distantNetwork}
		received := make(chan int64)
		for range 2 {
			broker, src := net.Pipe()
			dst, client := net.Pipe()
			go down.relay(dst, src)
			go func() {
				defer broker.Close()
				_, _ = broker.Write(make([]byte, size))
			}()
			go func() {
				n, _ := io.Copy(io.Discard, client)
				received <- n
			}()
		}
		assert.EqualValues(t, 2*size, <-received+<-received)
		assert.InDelta(t, 0.05+2*size/distantNetwork.rate, time.Since(begin).Seconds(), 0.001)
	})
}

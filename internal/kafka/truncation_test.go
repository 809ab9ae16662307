package kafka

import (
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestFetchDetectsTruncationOnOldBrokers(t *testing.T) {
	for name, c := range map[string]struct {
		replica   Replica
		end       int64
		code      int16
		diverging bool
		err       error
		requests  int32 // for two fetches
	}{
		"intact":        {end: 2, requests: 1},
		"unknown epoch": {end: -1, requests: 1},
		"truncated":     {end: 1, diverging: true, requests: 2},
		"error":         {code: 6, err: ErrNotLeader, requests: 2},
		"follower":      {replica: Follower},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			f := newFetcher(t, fetchSettings)
			f.append("t", 0, 10, 3)
			require.NoError(t, f.k.MoveTopicPartition("t", 0, 0))
			f.f.conn.versions[int16(kmsg.Fetch)] = versions{4, 11}
			var requests atomic.Int32
			control(f.k, kmsg.OffsetForLeaderEpoch, func(req kmsg.Request) kmsg.Response {
				requests.Add(1)
				return &kmsg.OffsetForLeaderEpochResponse{Version: req.GetVersion(), Topics: []kmsg.OffsetForLeaderEpochResponseTopic{{
					Topic: "t", Partitions: []kmsg.OffsetForLeaderEpochResponseTopicPartition{{EndOffset: c.end, ErrorCode: c.code}},
				}}}
			})
			p := f.part("t", 0, 2)
			p.LeaderEpoch, p.LastEpoch, p.Replica = 1, 0, c.replica
			for range 2 {
				got := f.fetch(0, p).Parts
				require.Len(t, got, 1)
				require.ErrorIs(t, got[0].Err, c.err)
				require.Equal(t, c.diverging, got[0].Diverging)
				require.Equal(t, c.diverging || c.err != nil, got[0].Size() == 0)
			}
			require.Equal(t, c.requests, requests.Load())
		})
	}
}

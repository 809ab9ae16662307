package kafka

import (
	"math"
	"math/rand/v2"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/kafka/records"
)

// sessionRecorder is a fetcher that records the Fetch requests that the broker receives.
type sessionRecorder struct {
	*fetcher
	requests []kmsg.FetchRequest
	reply    func(*kmsg.FetchRequest) kmsg.Response // if it returns a response, that replaces the broker's
}

func newSessionRecorder(t *testing.T) *sessionRecorder {
	k := &sessionRecorder{fetcher: newFetcher(t, fetchSettings, kfake.SeedTopics(minSessionPartitions+4, "many"))}
	var err error
	k.ts, err = k.c.Topics(t.Context(), "many", "t")
	require.NoError(t, err)
	control(k.k, kmsg.Fetch, func(req kmsg.Request) kmsg.Response {
		r := req.(*kmsg.FetchRequest)
		k.requests = append(k.requests, *r)
		if k.reply != nil {
			return k.reply(r)
		}
		return nil
	})
	return k
}

// parts returns n partitions of the topic "many", starting with first. Each has the matching offset
// from offsets, or else 0.
func (k *sessionRecorder) parts(first, n int32, offsets ...int64) []FetchPart {
	var ps []FetchPart
	for i := range n {
		ps = append(ps, k.part("many", first+i, 0))
		if int(i) < len(offsets) {
			ps[i].Offset = offsets[i]
		}
	}
	return ps
}

// lastRequest returns the newest request's session ID and epoch, and the numbers of partitions that it
// names and forgets.
func (k *sessionRecorder) lastRequest() (id, epoch int32, named, forgotten int) {
	r := &k.requests[len(k.requests)-1]
	for _, t := range r.Topics {
		named += len(t.Partitions)
	}
	for _, t := range r.ForgottenTopics {
		forgotten += len(t.Partitions)
	}
	return r.SessionID, r.SessionEpoch, named, forgotten
}

func (k *sessionRecorder) assertLastRequest(id, epoch int32, named, forgotten int) {
	k.Helper()
	gotID, gotEpoch, gotNamed, gotForgotten := k.lastRequest()
	assert.Equal(k, []int32{id, epoch, int32(named), int32(forgotten)}, []int32{gotID, gotEpoch, int32(gotNamed), int32(gotForgotten)},
		"session, epoch, named, forgotten")
}

func TestFetchSessionSendsOnlyChangedPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const n = minSessionPartitions
		k := newSessionRecorder(t)
		k.append("many", 3, 10, 2)
		a := k.fetch(0, k.parts(0, n)...)
		k.assertLastRequest(0, 0, n, 0)
		require.Len(t, a.Parts, n, "the first response must list every partition")
		assert.False(t, a.Incremental)
		id := k.f.session.id
		require.NotZero(t, id)

		a = k.fetch(0, k.parts(0, n, 0, 0, 0, 2)...)
		k.assertLastRequest(id, 1, 1, 0)
		assert.True(t, a.Incremental)
		assert.Empty(t, a.Parts, "no partition has new records")

		k.append("many", 3, 10, 1)
		k.append("many", 5, 10, 1)
		a = k.fetch(0, k.parts(0, n, 0, 0, 0, 2)...)
		k.assertLastRequest(id, 2, 0, 0)
		require.Len(t, a.Parts, 2)
		for _, p := range a.Parts {
			require.NoError(t, p.Err)
			assert.Equal(t, int(p.Partition), p.At)
			assert.Len(t, recordsOf(t, p.Records), 1)
		}

		// Some partitions are removed and others added, the order changes, and one partition's last
		// fetched epoch changes.
		parts := append(k.parts(8, n-4), k.parts(0, 4, 0, 0, 0, 3)...)
		parts[0].LastEpoch = 0
		a = k.fetch(0, parts...)
		k.assertLastRequest(id, 3, 2+4, 4)
		for _, p := range a.Parts {
			require.Equal(t, parts[p.At].Partition, p.Partition)
		}
		k.append("many", 5, 10, 1) // the session has forgotten this partition
		k.append("many", n+3, 10, 1)
		a = k.fetch(0, parts...)
		k.assertLastRequest(id, 4, 0, 0)
		require.Len(t, a.Parts, 1)
		assert.Equal(t, int32(n+3), a.Parts[0].Partition)

		a = k.fetch(0, k.part("many", n+3, 0))
		k.assertLastRequest(id, 5, 0, n-1)
		assert.Len(t, a.Parts, 1, "the session must continue when only a few partitions are left")
	})
}

func TestFetchSessionIsNotUsedForFewPartitionsOrOldBrokers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newSessionRecorder(t)
		for range 2 {
			a := k.fetch(0, k.parts(0, minSessionPartitions-1)...)
			k.assertLastRequest(0, -1, minSessionPartitions-1, 0)
			assert.Len(t, a.Parts, minSessionPartitions-1)
			assert.False(t, a.Incremental)
		}
		k.f.conn.versions[int16(kmsg.Fetch)] = versions{4, firstFetchWithSessions - 1}
		for range 2 {
			k.fetch(0, k.parts(0, minSessionPartitions)...)
			_, _, named, _ := k.lastRequest()
			assert.Equal(t, minSessionPartitions, named)
		}
	})
}

func TestFetchSendsAllPartitionsIfTheBrokerGrantsNoSession(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newSessionRecorder(t)
		k.reply = func(r *kmsg.FetchRequest) kmsg.Response {
			set := make([]setPart, minSessionPartitions)
			for i := range set {
				set[i] = func(*kmsg.FetchResponseTopicPartition) {}
			}
			return fetchResponseFor(r, 0, set...) // session ID 0 means that no session was created
		}
		for range 3 {
			a := k.fetch(0, k.parts(0, minSessionPartitions)...)
			k.assertLastRequest(0, 0, minSessionPartitions, 0)
			assert.Len(t, a.Parts, minSessionPartitions)
		}
	})
}

func TestLostFetchSessionIsRestarted(t *testing.T) {
	for name, code := range map[string]int16{"evicted": 70, "epoch": 71, "ids": 106, "another id": 103} {
		simulateSubtest(t, name, func(t *testing.T) {
			k := newSessionRecorder(t)
			k.append("many", 2, 10, 1)
			parts := k.parts(0, minSessionPartitions)
			k.fetch(0, parts...)
			k.fetch(0, parts...)
			k.reply = func(r *kmsg.FetchRequest) kmsg.Response { return fetchResponseFor(r, code) }
			a := k.fetch(0, parts...)
			assert.Empty(t, a.Parts, "a lost session must not fail any partition")
			assert.False(t, a.Incremental, "the response must not imply that the partitions are unchanged")
			k.reply = nil
			a = k.fetch(0, parts...)
			k.assertLastRequest(0, 0, minSessionPartitions, 0)
			require.Len(t, a.Parts, minSessionPartitions)
			assert.Len(t, recordsOf(t, a.Parts[2].Records), 1)
			k.fetch(0, parts...)
			_, epoch, _, _ := k.lastRequest()
			assert.Equal(t, int32(1), epoch)

			k.f.session = session{}
			k.reply = func(r *kmsg.FetchRequest) kmsg.Response { return fetchResponseFor(r, code) }
			a = k.fetch(0, parts...)
			require.Len(t, a.Parts, minSessionPartitions, "for a full request, the error must apply to each partition")
			require.Error(t, a.Parts[0].Err)
		})
	}
}

func TestFetchSessionEndsOnAnyOtherTopLevelError(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newSessionRecorder(t)
		parts := k.parts(0, minSessionPartitions)
		k.fetch(0, parts...)
		k.reply = func(r *kmsg.FetchRequest) kmsg.Response { return fetchResponseFor(r, 56) } // KAFKA_STORAGE_ERROR
		a := k.fetch(0, parts...)
		require.Len(t, a.Parts, minSessionPartitions)
		require.Error(t, a.Parts[1].Err)
		k.reply = nil
		a = k.fetch(0, parts...)
		k.assertLastRequest(0, 0, minSessionPartitions, 0)
		require.NoError(t, a.Parts[1].Err)
	})
}

func TestFetchSessionRestartsOnSwitchFromTopicIDsToNames(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newSessionRecorder(t)
		parts := k.parts(0, minSessionPartitions)
		k.fetch(0, parts...)
		id := k.f.session.id
		parts[0].TopicID = [16]byte{}
		a := k.fetch(0, parts...)
		k.assertLastRequest(id, 0, minSessionPartitions, 0) // epoch 0 closes the old session
		assert.Len(t, a.Parts, minSessionPartitions)
	})
}

func TestFetchSessionIsNotReusedOnANewConnection(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newSessionRecorder(t)
		parts := k.parts(0, minSessionPartitions)
		k.fetch(0, parts...)
		require.NoError(t, k.f.Close())
		synctest.Wait() // for the request that ends the session
		var err error
		k.f, err = k.c.OpenFetch(t.Context(), 0, fetchSettings)
		require.NoError(t, err)
		a := k.fetch(0, parts...)
		k.assertLastRequest(0, 0, minSessionPartitions, 0)
		assert.Len(t, a.Parts, minSessionPartitions)
	})
}

func TestFetchSessionEpochWrapsAround(t *testing.T) {
	s := session{id: 7, inUse: true, epoch: math.MaxInt32 - 1}
	for _, want := range []int32{math.MaxInt32, 1, 2} {
		require.False(t, s.update(7, nil))
		assert.Equal(t, want, s.epoch)
	}
}

// A throttled broker returns no partitions. That does not mean that the partitions are unchanged.
func TestThrottledFetchSessionResponseIsNotIncremental(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newSessionRecorder(t)
		parts := k.parts(0, minSessionPartitions)
		k.fetch(0, parts...)
		id := k.f.session.id
		k.reply = func(r *kmsg.FetchRequest) kmsg.Response {
			resp := fetchResponseFor(r, 0)
			resp.ThrottleMillis, resp.SessionID = 100, id
			return resp
		}
		a := k.fetch(0, parts...)
		assert.False(t, a.Incremental)
		assert.Empty(t, a.Parts)
		k.fetch(0, parts...)
		k.assertLastRequest(id, 2, 0, 0)
	})
}

// Each partition must be read without a gap, whichever partitions are requested in whichever order, and
// however often the session is lost.
func TestFetchSessionSkipsNoRecordsUnderRandomRequests(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const n = minSessionPartitions + 4
		k := newSessionRecorder(t)
		r := rand.New(rand.NewPCG(1, 1))
		var next, end [n]int64
		lost := false
		k.reply = func(req *kmsg.FetchRequest) kmsg.Response {
			if lost = req.SessionEpoch > 0 && r.IntN(10) == 0; lost {
				return fetchResponseFor(req, 70+int16(r.IntN(2)))
			}
			return nil
		}
		for round := 0; round < 150 || next != end; round++ {
			require.Less(t, round, 1000)
			if round < 100 {
				p := r.IntN(n)
				k.append("many", int32(p), 10, 1)
				end[p]++
			}
			var parts []FetchPart
			for _, p := range r.Perm(n) {
				if r.IntN(5) > 0 {
					parts = append(parts, k.part("many", int32(p), next[p]))
				}
			}
			a := k.fetch(0, parts...)
			if lost {
				require.Empty(t, a.Parts)
			}
			for _, p := range a.Parts {
				require.NoError(t, p.Err)
				require.Equal(t, parts[p.At].Partition, p.Partition)
				require.Equal(t, end[p.Partition], p.HighWatermark)
				var reader records.Reader
				reader.Reset(p.Records, records.Options{From: next[p.Partition]})
				for _, ok := reader.NextBatch(); ok; _, ok = reader.NextBatch() {
				}
				require.NoError(t, reader.Err())
				next[p.Partition] = reader.Next()
			}
		}
		ids := map[int32]bool{}
		for _, req := range k.requests {
			ids[req.SessionID] = true
		}
		assert.Greater(t, len(ids), 3)
	})
}

func TestIncrementalFetchNamesOnlyChangesAndSurvivesALostSession(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newSessionRecorder(t)
		parts := k.parts(0, minSessionPartitions)
		k.append("many", 3, 10, 1)
		k.fetch(0, parts...)
		resend := func() *FetchResponse {
			require.NoError(t, k.f.Resend(parts, []int{3}, 0))
			a, err := k.f.Receive()
			require.NoError(t, err)
			return a
		}
		id := k.f.session.id
		for epoch := range int32(3) {
			k.append("many", 3, 10, 1)
			parts[3].Offset++
			a := resend()
			k.assertLastRequest(id, epoch+1, 1, 0)
			require.Len(t, a.Parts, 1)
			assert.Equal(t, 3, a.Parts[0].At)
			assert.Len(t, recordsOf(t, a.Parts[0].Records), 1)
			assert.Equal(t, parts, k.f.requested, "a backup request must have the updated partitions to repeat")
		}
		k.fetch(0, parts...)
		k.assertLastRequest(id, 4, 0, 0)

		k.f.session.epoch += 10
		assert.Empty(t, resend().Parts)
		assert.Len(t, resend().Parts, minSessionPartitions)
	})
}

func TestIncrementalFetchOmitsLastFetchedEpochOnlyIfEqualToLeaderEpoch(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for name, test := range map[string]struct {
			replica           Replica
			leaderEpoch, want int32
		}{
			"current epoch": {Leader, 0, -1},
			"older epoch":   {Leader, 1, 0},
			"unknown epoch": {Leader, -1, 0},
			"follower":      {Follower, 0, 0},
		} {
			k := newSessionRecorder(t)
			parts := k.parts(0, minSessionPartitions)
			k.fetch(0, parts...)
			k.fetch(0, parts...) // the first incremental request
			parts[3].Replica, parts[3].LeaderEpoch, parts[3].LastEpoch = test.replica, test.leaderEpoch, 0
			require.NoError(t, k.f.Resend(parts, []int{3}, 0))
			assert.Equal(t, test.want, k.f.sent.Topics[0].Partitions[0].LastFetchedEpoch, name)
			assert.Equal(t, parts, k.f.requested, "a backup request uses a new connection, so it must include the last epoch")
		}
	})
}

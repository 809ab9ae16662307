//go:build integration

package integration

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/testutil/workers"
)

// These tests cover workers that set RackID and read empty partitions. Broker N is in rackN, and broker 1 leads
// every partition. The brokers need RackAwareReplicaSelector, which .ci/integration sets.

// rackReader is a worker in this process, with a record of where it fetches a topic from.
type rackReader struct {
	*workers.Member
	tap     tap
	own     string // the address of the broker in its rack
	topicID [16]byte

	// guarded by the tap's lock
	fetching map[*tappedConn]bool // the connections whose fetch session is for the topic
	remote   int                  // the number of fetches of the topic from other racks
}

// joinInRack starts a worker in the rack of a broker.
func (s *fixture) joinInRack(process, topic string, broker int) *rackReader {
	s.t.Helper()
	topics, err := s.client.Topics(s.within(patience), topic)
	require.NoError(s.t, err)
	require.NoError(s.t, topics[topic].Err)
	r := &rackReader{own: s.addrs[broker-1], topicID: topics[topic].ID, fetching: map[*tappedConn]bool{}}
	r.tap.decide = r.record
	r.Member = s.join(s.worker(process, []string{topic}, through(&r.tap), func(w *workers.Worker) { w.Config.RackID = fmt.Sprint("rack", broker) }))
	return r
}

func (r *rackReader) record(req *tapped) tapAction {
	if fetch, ok := req.Request.(*kmsg.FetchRequest); ok && len(fetch.Topics) > 0 { // an incremental fetch may name none
		r.fetching[req.conn] = fetch.Topics[0].TopicID == r.topicID
	}
	if r.isRemote(req) {
		r.remote++
	}
	return pass
}

// isRemote reports whether a request fetches the topic from another rack.
func (r *rackReader) isRemote(req *tapped) bool {
	return req.is(kmsg.Fetch) && r.fetching[req.conn] && req.addr != r.own
}

// staysInRack returns a condition that holds once the worker has delivered n messages in a row without a fetch
// from another rack.
func (r *rackReader) staysInRack(n int64) func() bool {
	remote, since := -1, int64(0)
	return r.tap.holds(func() bool {
		if r.remote != remote || slices.ContainsFunc(r.tap.pending, r.isRemote) {
			remote, since = r.remote, r.Handed()
		}
		return r.remote > 0 && r.Handed()-since >= n // every partition starts at its leader
	})
}

// awaitOwnRacks waits until all readers satisfy staysInRack.
func (s *fixture) awaitOwnRacks(when string, n int64, readers ...*rackReader) {
	s.t.Helper()
	var conditions []func() bool
	for _, r := range readers {
		conditions = append(conditions, r.staysInRack(n))
	}
	s.wait("fetches from the workers' own racks only, "+when, func() bool {
		conditions = slices.DeleteFunc(conditions, func(holds func() bool) bool { return holds() })
		return len(conditions) == 0
	})
}

// awaitFollowers returns once the followers of a topic's first n partitions know their current leader epoch. It
// appends a message to each, which all in-sync replicas must acknowledge. A follower that does not know the epoch
// rejects fetches, and after three rejections a worker reads from the leader for 30 s.
func (s *fixture) awaitFollowers(topic string, n int32) { s.fill(topic, n, 1) }

// After an election, a worker asks the leader whether an empty partition was truncated, in a request that states no
// rack. If it was not, a fetch session that already has the partition omits it from the response. Unless the worker
// accepts that, it keeps asking, and the leader cannot redirect any partition of those requests.
func TestWorkersReturnToTheirRackAfterLeadersMoveAwayAndBack(t *testing.T) {
	requireBrokers(t, threeBrokers)
	const busy, empty = 18, 24
	const perSecond = 10 * busy
	s := newFixture(t)
	topic := "t-" + s.run
	s.createOn(topic, busy+empty, 1, 2, 3)
	s.awaitFollowers(topic, busy)
	readers := []*rackReader{s.joinInRack("a", topic, 2), newFixture(t).joinInRack("a", topic, 3)} // two groups
	for _, r := range readers {
		s.wait("the first messages, and the redirect of every partition", r.tap.holds(func() bool {
			return r.Handed() >= busy && !slices.ContainsFunc(r.tap.pending, r.isRemote)
		}))
	}

	// The pause keeps the workers from fetching during the elections. An error would make the session list the partition.
	for _, r := range readers {
		r.Consumer.Pause(topic)
	}
	s.moveLeaders(topic, busy+empty, 2, 3, 1)
	s.moveLeaders(topic, busy+empty, 1, 2, 3)
	s.awaitFollowers(topic, busy)
	for _, r := range readers {
		r.Consumer.Resume(topic)
	}
	s.load(topic, busy, time.Second*busy/perSecond)
	s.awaitOwnRacks("after the elections", 2*perSecond, readers...)
}

// A group that restarts knows a leader epoch for its empty partition. A follower has no record of that epoch, and
// would reject a fetch that states it with OFFSET_OUT_OF_RANGE.
func TestRestartedGroupReadsAnEmptyPartitionInItsRackWithoutAWarning(t *testing.T) {
	requireBrokers(t, threeBrokers)
	const perSecond = 20
	s := newFixture(t)
	topic := "t-" + s.run
	s.createOn(topic, 2, 1, 2, 3)
	s.awaitFollowers(topic, 1)
	s.load(topic, 1, time.Second/perSecond) // partition 1 stays empty
	a := s.joinInRack("a", topic, 2)
	s.awaitOwnRacks("at the start", perSecond, a)
	s.leave(a.Member)

	inRack := s.joinInRack("b", topic, 2).staysInRack(2 * perSecond)
	warnings := func() int { return s.countLogged("OFFSET_OUT_OF_RANGE") }
	s.wait("fetches from the worker's own rack only, or a warning", func() bool { return inRack() || warnings() > 0 })
	s.finish()
	assert.Zero(t, warnings(), "warnings of OFFSET_OUT_OF_RANGE")
}

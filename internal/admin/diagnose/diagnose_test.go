package diagnose

import (
	"cmp"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

var (
	first  = lease.Key{Topic: "orders", Partition: 0} // the partition that is diagnosed
	second = lease.Key{Topic: "orders", Partition: 1}
	whole  = lease.Key{Topic: "orders", Partition: lease.WholeTopic}
)

// groupBuilder builds the state of a group from coordination records.
type groupBuilder struct {
	Partition
	Reports
	w   *lease.World
	now time.Time
	ext extension.State
}

func (s *groupBuilder) write(id lease.InstanceID, r lease.Record) {
	r.Offset, r.Timestamp, r.Version, r.Instance = s.w.Last()+1, s.now.UnixMilli(), lease.WireVersion, id
	r.Seq = cmp.Or(r.Seq, uint64(r.Offset)+1)
	s.ext.Apply(s.w, &r, s.w.Apply(&r, nil))
}

func (s *groupBuilder) join(client string, interest lease.Interest, keys ...lease.Key) lease.InstanceID {
	if interest.Topics == nil {
		interest.Topics = []lease.TopicInterest{{Topic: "orders", Partitions: 2}}
	}
	id := lease.InstanceID{byte(s.w.Last() + 2)}
	s.write(id, lease.Record{Kind: lease.KindJoin, Seq: 1, Join: lease.Join{
		Client: client, Host: "host", TTL: 10 * time.Second, MaxVersion: extension.Level, Interests: []lease.Interest{interest},
	}})
	s.write(id, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: keys}})
	return id
}

func (s *groupBuilder) owner() lease.InstanceID { return s.join("a", lease.Interest{}, first, second) }

func (s *groupBuilder) heartbeat(id lease.InstanceID, inFlight int64) {
	s.write(id, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{Load: lease.Load{InFlight: inFlight}}})
}

func (s *groupBuilder) wait(seconds time.Duration) { s.now = s.now.Add(seconds * time.Second) }

func (s *groupBuilder) pause(k lease.Key) {
	s.Pauses = map[lease.Key]Request{k: {"ops", "outage", s.now}}
}

func (s *groupBuilder) drain() { s.Drains = map[string]Request{"a": {By: "ops", Since: s.now}} }

func reporting(kind, reason string) func(*groupBuilder) {
	return func(s *groupBuilder) {
		s.owner()
		s.Late = true
		s.Conditions = map[lease.Key]Condition{first: {Kind: kind, Reason: reason, Offset: 7, Since: s.now.Add(-time.Minute), Attempts: 3}}
	}
}

func subscription(topic string, partitions int32) lease.Interest {
	return lease.Interest{Topics: []lease.TopicInterest{{Topic: topic, Partitions: partitions}}}
}

func TestTotalLagIsUnknownIfAPartitionsOffsetIsUnknown(t *testing.T) {
	for _, c := range []struct{ next, end, wantEnd, wantLag int64 }{{3, 10, 30, 23}, {12, 10, 30, 16}, {-1, 10, 30, -1}, {3, -1, -1, -1}} {
		end, lag := Total([]Partition{{Next: c.next, End: c.end}, {Next: 4, End: 20}})
		assert.Equal(t, [2]int64{c.wantEnd, c.wantLag}, [2]int64{end, lag}, "%+v", c)
	}
}

func TestFlagOfASuggestedCommandIsQuotedForAShell(t *testing.T) {
	assert.Equal(t, " -group=-n", Flag("group", "-n"))
	if _, err := exec.LookPath("bash"); err != nil {
		t.Skip("bash is not installed")
	}
	for _, value := range []string{"plain", "", "a b", "it's", `\'`, "$(echo x)", "`echo x`", "a;b", "*", "~", "né", "a\n", "\x1b[2J'1", "\xff"} {
		flag := Flag("group", value)
		assert.NotRegexp(t, `[[:cntrl:]]`, flag)
		out, err := exec.Command("bash", "-c", "printf '<%s>'"+flag).Output()
		require.NoError(t, err, flag)
		assert.Equal(t, "<-group><"+value+">", string(out))
	}
}

func TestPartitionPassedBackToItsOwnerIsAlsoReportedAsBehind(t *testing.T) {
	s := &groupBuilder{Partition: Partition{Key: first, Next: 5, End: 100}, w: lease.NewWorld(lease.TopicID{}), now: time.Unix(1e9, 0)}
	reporting("passed_back", "")(s)
	var codes []string
	for _, p := range NewGroup("g", s.w, s.Reports, policy.Compute(s.w), s.now).Partition(s.Partition) {
		codes = append(codes, p.Code)
	}
	assert.Equal(t, []string{"behind", "passed_back"}, codes)
}

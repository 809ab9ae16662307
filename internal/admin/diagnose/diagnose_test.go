package diagnose

import (
	"cmp"
	"fmt"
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

// scene builds a group from records.
type scene struct {
	Partition
	Reports
	w     *lease.World
	now   time.Time
	level uint8
	ext   extension.State
}

func (s *scene) write(id lease.InstanceID, r lease.Record) {
	r.Offset, r.Timestamp, r.Version, r.Instance = s.w.Last()+1, s.now.UnixMilli(), lease.WireVersion, id
	r.Seq = cmp.Or(r.Seq, uint64(r.Offset)+1)
	s.ext.Apply(s.w, &r, s.w.Apply(&r, nil))
}

func (s *scene) join(client string, interest lease.Interest, keys ...lease.Key) lease.InstanceID {
	if interest.Topics == nil {
		interest.Topics = []lease.TopicInterest{{Topic: "orders", Partitions: 2}}
	}
	id := lease.InstanceID{byte(s.w.Last() + 2)}
	s.write(id, lease.Record{Kind: lease.KindJoin, Seq: 1, Join: lease.Join{
		Client: client, TTL: 10 * time.Second, MaxVersion: s.level, Interests: []lease.Interest{interest},
	}})
	s.write(id, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: keys}})
	return id
}

func (s *scene) owner() lease.InstanceID { return s.join("a", lease.Interest{}, first, second) }

func (s *scene) heartbeat(id lease.InstanceID, inFlight int64) {
	s.write(id, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{Load: lease.Load{InFlight: inFlight}}})
}

func (s *scene) wait(seconds time.Duration) { s.now = s.now.Add(seconds * time.Second) }

func (s *scene) pause(k lease.Key) { s.Pauses = map[lease.Key]Request{k: {"ops", "outage", s.now}} }

func (s *scene) drain() { s.Drains = map[string]Request{"a": {By: "ops", Since: s.now}} }

func reporting(kind, reason string) func(*scene) {
	return func(s *scene) {
		s.owner()
		s.Late = true
		s.Conditions = map[lease.Key]Condition{first: {Kind: kind, Reason: reason, Offset: 7, Since: s.now.Add(-time.Minute), Attempts: 3}}
	}
}

func subscription(topic string, partitions int32) lease.Interest {
	return lease.Interest{Topics: []lease.TopicInterest{{Topic: topic, Partitions: partitions}}}
}

func TestDiagnosis(t *testing.T) {
	var plain lease.Interest
	const skip = ".*marshal skip -group 'my group' -topic orders -partition 0 -offset 7"
	for _, c := range []struct {
		name  string
		build func(*scene)
		want  string // matches the only problem
	}{
		{"healthy", func(s *scene) { s.owner() }, ""},
		{"restart after a crash", func(s *scene) { s.owner(); s.wait(3); s.join("a", plain) }, "^awaiting_lease .*another 7s"},
		{"duplicate client ID", func(s *scene) { a := s.owner(); s.join("a", plain); s.heartbeat(a, 0) }, "^duplicate_client "},
		{"member blocked by mixed claims", func(s *scene) { s.owner(); s.join("b", lease.Interest{Whole: true}) }, "^mixed_claims b claims orders as a whole and a by"},
		{"partition blocked by mixed claims", func(s *scene) { s.join("a", lease.Interest{Whole: true}, second) }, "^mixed_claims "},
		{"spare member", func(s *scene) { s.join("a", plain, first); s.join("b", plain, second); s.join("c", plain) }, "^idle_member c .*more members than"},
		{"greedy peer", func(s *scene) { s.join("a", lease.Interest{Greedy: true}, first, second); s.join("b", plain) }, "^idle_member b .*GreedyClaims"},
		{"maximum", func(s *scene) { s.join("a", lease.Interest{Max: 1}, second) }, "^maximum_claims "},
		{"unfit", func(s *scene) {
			a := s.join("a", lease.Interest{Max: 1}, first, second)
			s.write(a, lease.Record{Kind: lease.KindRelease, Release: lease.Release{Unfit: true, Keys: []lease.ReleasedKey{{Key: first, Epoch: 1}}}})
		}, "^released_after_stall "},
		{"empty group", func(*scene) {}, "^no_workers "},
		{"only a dead subscriber", func(s *scene) { s.join("a", plain); s.wait(11) }, "^no_workers "},
		{"no subscriber", func(s *scene) { s.join("a", subscription("other", 1), lease.Key{Topic: "other"}) }, "^no_subscriber "},
		{"missing topic", func(s *scene) { s.join("a", subscription("orders", 0), lease.Key{Topic: "other"}) }, "^topic_missing "},
		{"new partition", func(s *scene) { s.owner(); s.Key.Partition = 2 }, "^partition_unknown "},
		{"about to be claimed", func(s *scene) { s.join("a", plain, second) }, "^claim_pending .*a is next"},
		{"parked", func(s *scene) {
			s.write(s.owner(), lease.Record{Kind: lease.KindLeave, Leave: lease.Leave{Keep: true, Grace: time.Minute}})
			s.wait(20)
		}, "^owner_parked .*another 40s"},
		{"silent or suspended", func(s *scene) { s.owner(); s.wait(6) }, "^owner_silent .*expires in 4s.*HandOutSuspended"},
		{"dead and alone, with an old report", func(s *scene) { reporting("stalled", "")(s); s.wait(11) }, "^owner_dead .*Start a worker"},
		{"dead with a peer", func(s *scene) { s.join("a", plain, first); s.wait(11); s.join("b", plain, second) }, "^owner_dead .*about to evict"},
		{"split set", func(s *scene) {
			set := lease.Interest{Options: lease.CoPartition, Topics: []lease.TopicInterest{{Topic: "orders", Partitions: 2}, {Topic: "paid", Partitions: 2}}}
			s.join("a", set, first)
		}, "^set_split "},
		{"slow", func(s *scene) { s.owner(); s.Late = true }, "^behind lag is 95"},
		{"quiet partition with a new message", func(s *scene) { s.owner(); s.Unchanged = time.Hour }, ""},
		{"stuck with messages in flight", func(s *scene) { s.heartbeat(s.owner(), 1); s.Late, s.Unchanged = true, 2*time.Minute }, "^stuck .*been 5 .*missing Commit"},
		{"stuck with none", func(s *scene) { s.owner(); s.Late, s.Unchanged = true, Patience }, "^stuck .*stopped reading"},
		{"stalled", reporting("stalled", ""), "^stalled offset 7 .*1m0s" + skip},
		{"retrying", reporting("retrying", ""), "^retrying .*attempt 3" + skip},
		{"blocked", reporting("blocked", ""), "^blocked " + skip},
		{"unread", reporting("unread", ""), "^unread "},
		{"unread behind a stall", func(s *scene) { reporting("unread", "")(s); s.Conditions[second] = Condition{Kind: "stalled"} }, "^unread .*why .*-partition 1$"},
		{"unread during a flush", func(s *scene) {
			reporting("unread", "")(s)
			s.Conditions[second] = Condition{Kind: "stalled", Cause: extension.CauseUsual}
		}, "^unread .*This is normal"},
		{"not started", reporting("not_started", "no coordinator"), "^not_started .*no coordinator"},
		{"nothing fetched", reporting("failed", "no data"), "^failed .*no data.*leader"},
		{"corrupt batch", reporting("failed", "bad checksum"), "^failed .*bad checksum.*marshal seek"},
		{"paused by the application", reporting("paused", ""), "^paused_locally "},
		{"passed back", func(s *scene) { reporting("passed_back", "it came back once")(s); s.Late = false }, "^passed_back .*disagree.*came back once.*same release"},
		{"condition of a later release", reporting("other", "details"), "^notice .*details"},
		{"paused topic", func(s *scene) { s.owner(); s.Late = true; s.pause(whole) }, "^paused .*ops.*outage.*resume .*-topic orders$"},
		{"resumed partition of a paused topic", func(s *scene) { s.owner(); s.pause(whole); s.Resumed = map[lease.Key]bool{first: true} }, ""},
		{"report about a committed message", func(s *scene) { reporting("stalled", "")(s); s.Next, s.Late = 8, false }, ""},
		{"paused partition", func(s *scene) { s.owner(); s.pause(first) }, "^paused .*-partition 0$"},
		{"paused under an old owner", func(s *scene) { s.level = 2; s.owner(); s.pause(first) }, "^pause_ignored .*a is too old"},
		{"drained", func(s *scene) { s.owner(); s.drain() }, "^drained .*undrain .*-client a$"},
		{"drained but old", func(s *scene) { s.level = 2; s.owner(); s.drain() }, "^drain_ignored "},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := &scene{Partition: Partition{Key: first, Next: 5, End: 100}, w: lease.NewWorld(lease.TopicID{}), now: time.Unix(1e9, 0), level: extension.Level}
			c.build(s)
			g := NewGroup("my group", s.w, s.Reports, new(policy.Planner).PlanWith(s.w, &s.ext), s.now)
			problems := append(g.Members(), g.Partition(s.Partition)...)
			if c.want == "" {
				assert.Empty(t, problems)
				return
			}
			require.Len(t, problems, 1)
			p := problems[0]
			assert.Regexp(t, c.want, fmt.Sprintf("%s %s %s %s", p.Code, p.Text, p.Advice, p.Command))
		})
	}
}

func TestTotalIsUnknownIfATermIs(t *testing.T) {
	for _, c := range []struct{ next, end, wantEnd, wantLag int64 }{{3, 10, 30, 23}, {12, 10, 30, 16}, {-1, 10, 30, -1}, {3, -1, -1, -1}} {
		end, lag := Total([]Partition{{Next: c.next, End: c.end}, {Next: 4, End: 20}})
		assert.Equal(t, [2]int64{c.wantEnd, c.wantLag}, [2]int64{end, lag}, "%+v", c)
	}
}

func TestFlagSurvivesAShell(t *testing.T) {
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

func TestAPartitionThatIsPassedBackCanAlsoBeBehind(t *testing.T) {
	s := &scene{Partition: Partition{Key: first, Next: 5, End: 100}, w: lease.NewWorld(lease.TopicID{}), now: time.Unix(1e9, 0), level: extension.Level}
	reporting("passed_back", "")(s)
	var codes []string
	for _, p := range NewGroup("g", s.w, s.Reports, policy.Compute(s.w), s.now).Partition(s.Partition) {
		codes = append(codes, p.Code)
	}
	assert.Equal(t, []string{"behind", "passed_back"}, codes)
}

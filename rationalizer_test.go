package marshal

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// Compaction removes records from the middle of the coordination topic. That would change the group's
// history, so a compacted topic is rejected.
func TestCompactedCoordinationTopicIsRejected(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, policy := range []string{"compact", "compact,delete", "delete,compact"} {
			b := newEnv(t)
			b.SkipAudit = "the coordination topic is rejected"
			require.NoError(t, b.CreateTopic(MarshalTopic, 32, map[string]string{"cleanup.policy": policy}))
			for _, o := range []Option{func(*settings) {}, WithoutTopicCreation(), WithAllGroups()} {
				began := time.Now()
				_, err := Dial("a", b.Addrs(), b.network(), o, WithLogger(testutil.Logger(t)))
				require.ErrorContains(t, err, "cleanup.policy is "+policy)
				require.ErrorContains(t, err, "set it to delete")
				assert.Less(t, time.Since(began), timeSlack)
			}
			_, end, err := b.Offsets(MarshalTopic, lease.ShardOf(testGroup))
			require.NoError(t, err)
			assert.Zero(t, end, "nothing must be written")
		}
	})
}

// waitForBalance waits until the members have divided all n partitions evenly, and each sees exactly these members.
func waitForBalance(t testing.TB, n int, ms ...*Marshaler) {
	t.Helper()
	eventually(t, "a balanced assignment", func() bool {
		sum := 0
		for _, m := range ms {
			h := claimCount(m)
			if h < n/len(ms) || h > (n+len(ms)-1)/len(ms) || memberCount(m) != len(ms) {
				return false
			}
			sum += h
		}
		return sum == n
	})
}

func TestGroupsAreIsolatedFromEachOther(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 25)
		groups := []string{"g1", "g", "g2", "g10", shardMate("g1")}
		require.Equal(t, lease.ShardOf(groups[0]), lease.ShardOf(groups[4]))
		var ms [][2]*Marshaler
		var ks [][2]*testenv.Collector
		var cs [][2]*Consumer
		for _, g := range groups {
			var m [2]*Marshaler
			var k [2]*testenv.Collector
			var c [2]*Consumer
			for i, client := range []string{"same", "other"} {
				ttl := longLease
				if g == groups[0] && i == 0 { // this member crashes later
					ttl = shortLease
				}
				var err error
				m[i], err = NewMarshaler(client, g, b.Addrs(), b.network(), ttl, WithLogger(testutil.Logger(t)))
				require.NoError(t, err)
				t.Cleanup(m[i].Terminate)
				c[i] = b.consumer(m[i], ConsumerOptions{}, "t")
				k[i] = collect(t, c[i])
			}
			ms, ks, cs = append(ms, m), append(ks, k), append(cs, c)
		}
		count := func(i int) int { return ks[i][0].Count() + ks[i][1].Count() }
		for i := range groups {
			waitForBalance(t, 4, ms[i][:]...)
			eventually(t, "each group to read all messages", func() bool { return count(i) >= 100 })
		}
		epochs := func() (all [][]int64) {
			for _, m := range ms[1:] {
				var es []int64
				for _, k := range m[0].State().Keys {
					es = append(es, k.Epoch)
				}
				all = append(all, es)
			}
			return all
		}
		seen, before := make([]int, len(groups)), epochs()
		for i := range groups {
			seen[i] = count(i)
		}
		cs[0][0].Pause("t") // The first group pauses,
		cs[0][1].Pause("t")
		require.True(t, cs[0][1].Terminate(true)) // hands its partitions over,
		eventually(t, "the remaining consumer to own all partitions", func() bool { return claimCount(ms[0][0]) == 4 })
		ms[0][0].cancel() // and crashes.
		eventually(t, "the crashed member to be evicted", func() bool { return memberCount(ms[0][1]) == 1 })
		_ = ms[0][0].Close(within(t, 10*time.Millisecond)) // cleans up what is left of it
		b.ProduceNumbered("t", 4, 25, 5)
		for i := 1; i < len(groups); i++ {
			eventually(t, "the other groups to read the new messages", func() bool { return count(i) >= seen[i]+20 })
			assert.Equal(t, seen[i]+20, count(i), "each message must be delivered once")
			assert.Equal(t, 2, memberCount(ms[i][0]))
			s := ms[i][0].State()
			assert.Equal(t, groups[i], s.Group)
			assert.Contains(t, s.String(), "group "+groups[i])
			for _, other := range ms {
				for _, in := range other[0].State().Instances {
					assert.Equal(t, other[0] == ms[i][0], slices.ContainsFunc(s.Instances, func(n InstanceState) bool { return n.Instance == in.Instance }))
				}
			}
		}
		assert.Equal(t, before, epochs(), "no claim of the other groups must move")
		assert.Equal(t, seen[0], count(0), "the first group must read nothing more")
	})
}

// shardMate returns the name of another group that uses the same partition of the coordination topic.
func shardMate(group string) string {
	for i := 0; ; i++ {
		if name := fmt.Sprint("mate", i); lease.ShardOf(name) == lease.ShardOf(group) {
			return name
		}
	}
}

func TestBadCoordinationRecordIsReportedOnceAndCounted(t *testing.T) {
	for name, c := range map[string]struct {
		value []byte
		says  string
	}{
		"unreadable":                             {[]byte("nonsense"), "cannot be read"},
		"empty":                                  {nil, "cannot be read"},
		"from the original Marshal":              {[]byte("Heartbeat/1/1448572397/instance/client/group/topic/3/12345"), "is from the original Marshal"},
		"from an unknown instance":               {testenv.ForeignHeartbeat(), "is from instance 01000000, which has never joined"},
		"newer version from an unknown instance": {append([]byte{0, 3}, testenv.ForeignHeartbeat()[2:]...), "is from instance 01000000, which has never joined"},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			b.ExpectForeign("the test writes foreign records")
			log, seen := testenv.CaptureLogs(t)
			m := b.marshaler("a", WithLogger(log))
			other := b.marshaler("b")
			heard, heardToo := listen(t, m), listen(t, other)
			require.Zero(t, m.State().Foreign)
			b.AppendRecords(c.value, c.value, c.value)
			eventually(t, "all three records to be counted", func() bool { return m.State().Foreign == 3 && other.State().Foreign == 3 })
			e := heard.Wait(t, ForeignRecord)
			heardToo.Wait(t, ForeignRecord)
			assert.Equal(t, testGroup, e.Group)
			assert.Positive(t, e.Offset)
			for _, part := range []string{fmt.Sprintf("%s/%d offset %d (%d bytes)", MarshalTopic, lease.ShardOf(testGroup), e.Offset, len(c.value)), c.says} {
				assert.Contains(t, e.Text, part)
			}
			eventually(t, "the warning", func() bool { return seen.Has("warning", e.Text) })
			assert.Equal(t, 1, seen.Count("warning", "another program writes"))
			assert.Len(t, heard.Of(ForeignRecord), 1)
			assert.Contains(t, m.State().String(), "3 foreign records")

			m.group.mu.Lock()
			m.group.foreign.repeats = problems.Limiter{}
			m.group.mu.Unlock()
			b.AppendRecords(c.value)
			eventually(t, "a second warning with the count", func() bool { return seen.Has("warning", "skipped, 4 so far") })
		})
	}
}

// A Base record resets the group's history. Records that the earlier members had in flight may still arrive after it.
func TestLateRecordsAfterAHistoryResetCauseNoForeignRecordEvent(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		m := b.marshaler("a")
		at := int64(1_000_000)
		g := m.group
		g.mu.Lock()
		defer g.mu.Unlock()
		rec := &lease.Record{Kind: lease.KindHeartbeat, Instance: lease.InstanceID{1}}
		unknown := []lease.Event{{Kind: lease.Ignored, Reason: lease.AuthorUnknown}}
		g.Applied(&coordlog.Entry{Timestamp: at}, rec, []lease.Event{{Kind: lease.Rebased}})
		g.Applied(&coordlog.Entry{Timestamp: at + 500}, rec, unknown)
		assert.Zero(t, g.foreign.count)
		g.Applied(&coordlog.Entry{Timestamp: at + lateRecordWindow.Milliseconds() + 1}, rec, unknown)
		assert.EqualValues(t, 1, g.foreign.count)
	})
}

// forgeNext forges a coordination record in m's name, with m's next sequence number. The lock keeps m
// from using that number first.
func (b *testEnv) forgeNext(m *Marshaler, write func(*testenv.FakeMember)) {
	m.group.mu.Lock()
	defer m.group.mu.Unlock()
	write(&testenv.FakeMember{Broker: b.Broker, ID: m.instance, Seq: m.member.Seq(), TTL: testTTL})
}

// forge forges a coordination record in the name of member "a", with that member's next sequence number.
func (x *hostileEnv) forge(write func(*testenv.FakeMember)) { x.forgeNext(x.m, write) }

// forgeAhead forges a record with a sequence number that member a cannot reach before it reads the
// record, which is how the member detects the forgery. Its own records are then ignored, so forgeAhead
// waits for its eviction.
func (x *hostileEnv) forgeAhead(write func(*testenv.FakeMember)) {
	x.t.Helper()
	x.forge(func(f *testenv.FakeMember) {
		f.Seq += 1000
		write(f)
	})
	eventually(x.t, "the eviction", func() bool { return len(x.events.Of(MemberEvicted)) > 0 })
}

// partitionOfA returns a partition that member a owns.
func (x *hostileEnv) partitionOfA() KeyState {
	x.t.Helper()
	keys := x.m.State().Keys
	i := slices.IndexFunc(keys, func(k KeyState) bool { return k.Client == "a" && k.Instance != "" })
	require.GreaterOrEqual(x.t, i, 0)
	return keys[i]
}

func (k KeyState) key() lease.Key { return lease.Key{Topic: k.Topic, Partition: k.Partition} }

// hostileRecords returns records with absurd values that a member can write in its own name. None of
// them may affect what other members own.
func hostileRecords(x *hostileEnv, by *testenv.FakeMember) []lease.Record {
	const most = math.MaxInt64 / 2
	held := x.partitionOfA()
	many := make([]lease.Key, 10_000)
	for i := range many {
		many[i] = lease.Key{Topic: "nobody's", Partition: int32(i)}
	}
	names := []lease.Key{{Topic: "\n  t/0 next 0: eve epoch 1"}, {Topic: "\x1b[2J\x00"}, {Topic: strings.Repeat("n", lease.MaxTopicName), Partition: math.MaxInt32}}
	join := func(j lease.Join) lease.Record { return lease.Record{Kind: lease.KindJoin, Join: j} }
	return []lease.Record{
		join(lease.Join{Client: "a", TTL: 0}), join(lease.Join{TTL: most, TokenBase: lease.MaxTokenBase - 1, MaxVersion: 255}),
		join(lease.Join{Pinned: many}), join(lease.Join{Client: strings.Repeat("c", 1<<19), Host: "\x1b[2J"}),
		join(lease.Join{Interests: []lease.Interest{{Topics: []lease.TopicInterest{{Topic: "t", Partitions: math.MaxInt32}}}}}),
		join(lease.Join{Interests: []lease.Interest{{Weight: math.MaxInt32, Max: math.MaxInt32, Greedy: true, Topics: []lease.TopicInterest{{Topic: "nobody's", Partitions: 10}}}}}),
		{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{P: most, Hash: 1, Load: lease.Load{InFlight: math.MinInt64, Lag: most}}},
		{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{P: -1, Topics: []lease.TopicProgress{
			{Topic: "t", Partitions: []int32{0, 1, 2, 3, math.MaxInt32}, Epochs: []int64{most, held.Epoch, 0, 1, 2}, Next: []int64{most, most, most, 0, 0}},
		}}},
		{Kind: lease.KindClaim, Claim: lease.Claim{Keys: many}}, {Kind: lease.KindClaim, Claim: lease.Claim{Keys: names}},
		{Kind: lease.KindClaim, Claim: lease.Claim{Keys: []lease.Key{held.key(), {Topic: "t", Partition: lease.WholeTopic}}, Atomic: true}},
		{Kind: lease.KindRelease, Release: lease.Release{Keys: []lease.ReleasedKey{
			{Key: held.key(), Epoch: held.Epoch, Partitions: []int32{held.Partition}, Next: []int64{most}}, {Key: held.key(), Epoch: most},
		}}},
		{Kind: lease.KindRelease, Release: lease.Release{Successor: x.m.instance, Keys: []lease.ReleasedKey{{Key: many[1], Epoch: 1}}}},
		{Kind: lease.KindEvict, Evict: lease.Evict{Takeover: true, Targets: []lease.Target{{Instance: x.m.instance, Renewed: most}, {Instance: by.ID, Renewed: 1}, {Instance: lease.InstanceID{8}}}}},
		{Kind: lease.KindDirective, Directive: lease.Directive{Kind: lease.Seek, Key: lease.Key{Topic: "nobody's", Partition: 3}, Next: most, Epoch: lease.NoEpoch}},
		{Kind: lease.KindDirective, Directive: lease.Directive{Kind: lease.Seek, Key: held.key(), Next: 0, Epoch: held.Epoch - 1}},
		{Kind: lease.KindDirective, Directive: lease.Directive{Kind: 200, Key: held.key()}},
		{Kind: lease.KindSnapshot, Snapshot: lease.Snapshot{Upto: 3, Author: by.ID, Count: 1, Chunk: bytes.Repeat([]byte{1}, 1000)}},
		{Kind: lease.KindSnapshot, Snapshot: lease.Snapshot{Upto: most, Author: x.m.instance, Index: math.MaxUint32, Count: math.MaxUint32, Chunk: []byte{1}}},
		{Kind: lease.KindBase, Base: lease.Base{Seen: -1, TokenBase: 1}}, {Kind: lease.KindBase, Base: lease.Base{Seen: most, TokenBase: 1}},
		{Kind: lease.KindProbe, Probe: lease.Probe{Nonce: 1, WantsBase: true}},
	}
}

func TestHostileValuesFromAMemberDoNotAffectOthers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		x := newHostileEnv(t)
		x.SkipAudit = "the test checks the findings itself"
		eve := x.NewFakeMember(9)
		eve.TTL = time.Hour
		eve.Join("eve")
		for _, rec := range hostileRecords(x, eve) {
			eve.Write(rec)
		}
		eve.Seq += 1 << 63
		eve.Heartbeat()
		eve.Seq -= 1<<63 + 1
		last := eve.Heartbeat()
		eventually(t, "both members to read the records", func() bool { return readUpTo(x.m) >= last && readUpTo(x.other) >= last })
		s := x.m.State()
		assert.Greater(t, len(s.Keys), 10_000, "claims of unowned partitions must be granted")
		assert.Positive(t, s.Foreign)
		ours := regexp.MustCompile(`^  (member|t/|"|nobody's|n{249}/)`)
		for _, line := range strings.Split(s.String(), "\n")[1:] {
			assert.Regexp(t, ours, line, "a hostile name must not add a line to the state")
		}
		assert.NotContains(t, s.String(), "\x1b")
		x.ProduceNumbered("t", 4, x.filled, 10)
		x.filled += 10
		eventually(t, "all messages", func() bool { return x.a.Count()+x.b.Count() == 4*x.filled })
		for p := range int32(4) {
			assert.Equal(t, upTo(int64(x.filled)), slices.Concat(x.a.Offsets("t", p), x.b.Offsets("t", p)))
		}
		for _, e := range x.events.Of(ClaimLost, HandOutSuspended, MemberEvicted) {
			assert.True(t, e.Kind == MemberEvicted && e.Client == "eve", "only eve, who does not renew, may be evicted: %v", e)
		}
		found := strings.Join(x.findings(), "\n")
		assert.Contains(t, found, "two owners: eve")
		assert.Contains(t, found, "foreign: seq jumps from")
	})
}

// The test appends copies of the members' coordination records, both immediately and after a delay. It
// also copies another group's records into this group.
func TestDuplicatedCoordinationRecordsChangeNothing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		x := newHostileEnv(t)
		records := x.Records()
		x.AppendRecords(records...)
		slices.Reverse(records)
		x.AppendRecords(records...)
		x.work()
		x.AppendRecords(records...)
		late := x.marshaler("late")
		at := x.m.State().Offset
		eventually(t, "the new member to catch up", func() bool { return late.State().Offset >= at })
		assert.Zero(t, x.m.State().Foreign, "copies must not count as foreign, because producer retries cause them too")

		x.SkipAudit = "the test checks the findings itself"
		y, err := x.m.cluster.NewMarshaler("y", "another")
		require.NoError(t, err)
		require.NoError(t, y.Close(within(t, patience)))
		_, end, err := x.Offsets(MarshalTopic, lease.ShardOf("another"))
		require.NoError(t, err)
		tl := x.m.cluster.newShardReader(lease.ShardOf("another"))
		defer tl.Close()
		tl.SeekTo(0)
		var theirs [][]byte
		require.NoError(t, tl.ReadTo(within(t, patience), end, func(e *coordlog.Entry) { theirs = append(theirs, bytes.Clone(e.Value)) }))
		require.Greater(t, len(theirs), 2)
		x.AppendRecords(theirs[1:]...) // all but the Join, which would make their author a member of this group
		eventually(t, "the foreign records to be counted", func() bool { return x.m.State().Foreign == int64(len(theirs)-1) })
		assert.Contains(t, strings.Join(x.findings(), "\n"), "has never joined")
		x.work()
		for p := range int32(4) {
			assert.Equal(t, upTo(int64(x.filled)), slices.Concat(x.a.Offsets("t", p), x.b.Offsets("t", p)))
		}
		assert.Empty(t, x.events.Of(ClaimLost, HandOutSuspended, MemberEvicted))
		assert.LessOrEqual(t, len(x.events.Of(HistoryDiffers)), 2, "a hash of another history must cause at most one reread in ten seconds")
	})
}

// evict makes a fake member join the group and evict member a.
func (x *hostileEnv) evict() {
	eve := x.NewFakeMember(9)
	eve.Join("eve")
	id := x.m.instance
	eventually(x.t, "an Evict that names the member's latest record", func() bool {
		x.other.group.mu.Lock()
		a := *x.other.group.Log().World().Instance(id)
		x.other.group.mu.Unlock()
		if a.Status != lease.Alive {
			return true
		}
		eve.Write(lease.Record{Kind: lease.KindEvict, Evict: lease.Evict{Targets: []lease.Target{{Instance: id, Renewed: a.Renewed}}}})
		return false
	})
}

// The group accepts each of these records, because it cannot tell them from a member's own. It must
// report the effect, recover, and deliver every message, though some may be delivered twice.
func TestHostileRecordsForgedForAMemberAreReportedAndLoseNothing(t *testing.T) {
	for name, c := range map[string]struct {
		do   func(x *hostileEnv)
		kind EventKind
		says string
		bad  string // what marshal verify finds, if anything
	}{
		"a heartbeat": {func(x *hostileEnv) { x.forgeAhead(func(f *testenv.FakeMember) { f.Heartbeat() }) }, ForeignRecord,
			"names this process (a) as its author but was written elsewhere", ""},
		"a claim": {func(x *hostileEnv) {
			x.forgeAhead(func(f *testenv.FakeMember) { f.Claim(lease.Key{Topic: "t", Partition: 9}) })
		}, ForeignRecord, "names this process", ""},
		"a sequence number far ahead": {func(x *hostileEnv) {
			x.forge(func(f *testenv.FakeMember) {
				f.Seq += 1<<32 - 5
				f.Heartbeat()
			})
		}, MemberEvicted, "evicted by b", "foreign: seq jumps"},
		"a release": {func(x *hostileEnv) {
			k := x.partitionOfA()
			x.forge(func(f *testenv.FakeMember) { f.ReleaseAt(k.key(), k.Epoch, k.Next) })
		}, ClaimLost, "its committed offset was 10", ""},
		"a leave": {func(x *hostileEnv) {
			x.forge(func(f *testenv.FakeMember) { f.Write(lease.Record{Kind: lease.KindLeave}) })
		}, MemberEvicted, "ended by a record in this member's name that it did not write", ""},
		"a leave that keeps its partitions": {func(x *hostileEnv) {
			x.forge(func(f *testenv.FakeMember) {
				f.Write(lease.Record{Kind: lease.KindLeave, Leave: lease.Leave{Keep: true, Grace: time.Hour}})
			})
		}, MemberEvicted, "ended by a record in this member's name that it did not write", ""},
		"an eviction": {(*hostileEnv).evict, MemberEvicted, "evicted by eve", ""},
		"a history reset": {func(x *hostileEnv) {
			for begin := time.Now(); time.Since(begin) < patience && len(x.events.Of(HistoryDiffers)) == 0; clock.Sleep(context.Background(), 20*time.Millisecond) {
				_, end, err := x.Offsets(MarshalTopic, lease.ShardOf(testGroup)) // the Base counts only if it is the very next record
				require.NoError(x.t, err)
				x.AppendRecords(wire.AppendRecord(nil, &lease.Record{Kind: lease.KindBase, Base: lease.Base{Seen: end - 1, TokenBase: 1}}))
			}
		}, HistoryDiffers, "the group's history was reset", "regression: fencing tokens continue at"},
		"partitions that do not exist": {func(x *hostileEnv) {
			x.NewFakeMember(9).Join("eve", lease.Interest{Topics: []lease.TopicInterest{{Topic: "t", Partitions: 2000}}})
		}, MemberJoined, "member eve", ""},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			x := newHostileEnv(t, shortLease)
			c.do(x)
			eventually(t, c.says, func() bool {
				return slices.ContainsFunc(x.events.Of(c.kind), func(e Event) bool { return strings.Contains(e.Text, c.says) })
			})
			eventually(t, "a and b to own two partitions each, and eve to be gone", func() bool { return x.ownedBy("a") == 2 && x.ownedBy("b") == 2 && x.ownedBy("eve") < 0 })
			x.work()
			for p := range int32(4) {
				got := slices.Concat(x.a.Offsets("t", p), x.b.Offsets("t", p))
				slices.Sort(got)
				assert.Equal(t, upTo(int64(x.filled)), slices.Compact(got), "t/%d", p)
			}
			eventually(t, "Healthy to return nil", func() bool { return x.m.Healthy() == nil })
			found := x.problems()
			x.SkipAudit = "the test checks the findings itself"
			if c.bad == "" {
				assert.Empty(t, found)
			} else {
				require.NotEmpty(t, found)
				assert.Contains(t, found[0], c.bad)
			}
		})
	}
}

// Exclusive ownership depends on members following the protocol. If an owner cannot read the
// coordination topic, a forged Evict gives its partitions to others while it keeps delivering, until
// its lease expires. Its fencing token is the older one.
func TestForgedEvictionOfAnIsolatedOwnerAllowsTwoOwnersUntilLeaseExpiry(t *testing.T) {
	simulate(t, func(t *testing.T) {
		x := newHostileEnv(t, WithLease(5*time.Second, 0))
		k := x.partitionOfA()
		x.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Reads, Do: testutil.Cut})
		x.evict()
		eventually(t, "member b to own all partitions", func() bool { return claimCount(x.other) == 4 })
		assert.True(t, x.m.leaseValid(), "member a cannot have read the eviction yet")
		s := x.other.State()
		i := slices.IndexFunc(s.Keys, func(o KeyState) bool { return o.key() == k.key() })
		assert.Greater(t, s.Keys[i].Token, k.Token)
		eventually(t, "member a's lease to expire", func() bool { return !x.m.leaseValid() })
		x.Faults().Clear()
		eventually(t, "two partitions each again", func() bool { return x.ownedBy("a") == 2 && x.ownedBy("b") == 2 })
	})
}

// Snapshots that differ from the world state are reported once a minute, however many there are.
func TestHostileSnapshotsAreReportedOnceAndChangeNothing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		x := newHostileEnv(t)
		x.SkipAudit = "the test writes wrong snapshots"
		eve := x.NewFakeMember(9)
		eve.Join("eve")
		for range 20 {
			at := eve.Write(lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{P: -1, Announces: true}})
			x.AppendRecords(wire.AppendRecord(nil, &lease.Record{Kind: lease.KindSnapshot, Snapshot: lease.Snapshot{Upto: at, Author: eve.ID, Count: 1, Chunk: randomBytes(1000)}}))
		}
		x.work()
		eventually(t, "the error to be logged", func() bool { return x.log.Has("error", "differs from this process's world state") })
		assert.Equal(t, 1, x.log.Count("error", "differs from this process's world state"))
		x.events.Wait(t, HistoryDiffers)
		assert.Len(t, x.events.Of(HistoryDiffers), 1)
		found := x.findings()
		assert.GreaterOrEqual(t, len(found), 20)
		assert.Contains(t, found[0], "disagreement")
		assert.Empty(t, x.events.Of(ClaimLost, HandOutSuspended))
	})
}

// findings returns what marshal verify finds.
func (x *hostileEnv) findings() []string {
	x.SkipAudit = ""
	defer func() { x.SkipAudit = "the test has checked the findings" }()
	return x.problems()
}

// ownedBy returns how many partitions the member with that client ID owns. It returns -1 if there is no
// such member, or if it has left with its partitions reserved for a restart.
func (x *hostileEnv) ownedBy(client string) int {
	x.m.group.mu.Lock() // State is too slow to poll in a large group
	defer x.m.group.mu.Unlock()
	if x.m.group.Log() == nil {
		return -1
	}
	w := x.m.group.Log().World()
	for i := range w.Instances() {
		if i.Client == client && i.Status != lease.IsParked {
			return w.HeldCount(i.ID)
		}
	}
	return -1
}

// Moving a committed offset forward skips messages. Any member can move any offset with a Seek in its
// own name, and an event says who moved it and to where. A heartbeat forged in the owner's name moves
// the offset at which the next owner starts, and is reported too.
func TestHostileOffsetChangesSkipMessagesButAreReported(t *testing.T) {
	simulateSubtest(t, "a seek", func(t *testing.T) {
		x := newHostileEnv(t)
		k := x.partitionOfA()
		x.ca.Pause("t", k.Partition)
		x.ProduceNumbered("t", 4, x.filled, 10)
		eve := x.NewFakeMember(9)
		eve.Join("eve")
		eve.Write(lease.Record{Kind: lease.KindDirective, Directive: lease.Directive{Kind: lease.Seek, Key: k.key(), Next: k.Next + 8, Epoch: lease.NoEpoch}})
		e := x.events.Wait(t, OffsetChanged)
		assert.Equal(t, fmt.Sprintf("the offset of t/%d was set to 18 by eve (09090900)", k.Partition), e.Text)
		x.ca.Resume("t", k.Partition)
		eventually(t, "the messages after the new offset", func() bool { return len(x.a.Offsets("t", k.Partition)) == 12 })
		assert.Equal(t, append(upTo(10), 18, 19), x.a.Offsets("t", k.Partition))
	})
	simulateSubtest(t, "a heartbeat in the owner's name", func(t *testing.T) {
		x := newHostileEnv(t, shortLease)
		x.ExpectForeign("a heartbeat is forged, though the owner could have written it")
		k := x.partitionOfA()
		x.ca.Pause("t", k.Partition)
		x.ProduceNumbered("t", 4, x.filled, 10)
		x.forgeAhead(func(f *testenv.FakeMember) { f.HeartbeatAt(k.key(), k.Epoch, k.Next+8) })
		e := x.events.Wait(t, ForeignRecord)
		assert.Contains(t, e.Text, "names this process (a) as its author but was written elsewhere; applied anyway")
		x.m.Terminate()
		eventually(t, "the next owner to read from the new offset", func() bool { return len(x.b.Offsets("t", k.Partition)) == 2 })
		assert.Equal(t, []int64{18, 19}, x.b.Offsets("t", k.Partition))
		x.ForeignReason = ""
	})
}

// One record of an unknown version stops a whole group, until an operator deletes it from the coordination topic.
func TestRecordOfAnUnknownVersionStopsAGroupUntilItIsDeleted(t *testing.T) {
	simulate(t, func(t *testing.T) {
		x := newHostileEnv(t)
		eve := x.NewFakeMember(9)
		eve.Join("eve")
		value := wire.AppendRecord(nil, &lease.Record{Kind: lease.KindHeartbeat, Instance: eve.ID, Seq: 2, Heartbeat: lease.Heartbeat{P: -1}})
		value[1] = lease.WireVersion + 1
		x.AppendRecords(value)
		x.events.Wait(t, UpgradeNeeded)
		eventually(t, "both members to be unhealthy", func() bool { return x.m.Healthy() != nil && x.other.Healthy() != nil })
		assert.ErrorIs(t, x.m.Healthy(), ErrUpgradeNeeded)
		_, err := x.m.cluster.NewMarshaler("newcomer", testGroup)
		require.ErrorIs(t, err, ErrUpgradeNeeded)
		_, end, err := x.Offsets(MarshalTopic, lease.ShardOf(testGroup))
		require.NoError(t, err)
		require.NoError(t, x.DeleteRecords(MarshalTopic, lease.ShardOf(testGroup), end))
		ctx, cancel := context.WithCancel(context.Background())
		time.AfterFunc(200*time.Millisecond, cancel)
		_, err = x.m.cluster.NewMarshalerContext(ctx, "newcomer", testGroup)
		require.ErrorIs(t, err, context.Canceled, "the new member must wait 30 s, as for any new group in a shard whose first records are deleted")
		assert.NotErrorIs(t, err, ErrUpgradeNeeded)
	})
}

// hostileEnv is a running group of two members, a and b, to which a test writes hostile records. Each
// partition starts with 10 messages, which the group has already read.
type hostileEnv struct {
	*testEnv
	m, other *Marshaler
	events   *eventRecorder
	log      *testenv.Logs
	ca       *Consumer // the consumer of m
	a, b     *testenv.Collector
	filled   int
}

// newHostileEnv applies the options to member a alone.
func newHostileEnv(t *testing.T, options ...Option) *hostileEnv {
	t.Helper()
	b := newEnv(t, "t")
	log, seen := testenv.CaptureLogs(t)
	x := &hostileEnv{testEnv: b, m: b.marshaler("a", append(options, WithLogger(log))...), other: b.marshaler("b"), log: seen}
	o := ConsumerOptions{CommitInterval: 50 * time.Millisecond}
	x.ca = b.consumer(x.m, o, "t")
	x.a, x.b = collect(t, x.ca), collect(t, b.consumer(x.other, o, "t"))
	waitForBalance(t, 4, x.m, x.other)
	x.work()
	x.events = listen(t, x.m)
	return x
}

// work produces 10 more messages to each partition, and waits until their offsets are committed in the
// coordination topic.
func (x *hostileEnv) work() {
	x.t.Helper()
	x.ProduceNumbered("t", 4, x.filled, 10)
	x.filled += 10
	eventually(x.t, "all offsets to be committed", func() bool {
		s := x.m.State()
		return len(s.Keys) >= 4 && !slices.ContainsFunc(s.Keys, func(k KeyState) bool { return k.Topic == "t" && k.Partition < 4 && k.Next != int64(x.filled) })
	})
}

func randomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // never fails
	return b
}

// readOnlyCluster dials a cluster that never writes.
func (b *testEnv) readOnlyCluster() *KafkaCluster {
	b.t.Helper()
	writes := b.Faults().Add(testutil.Fault{Client: "looker", Keys: testutil.Writes, Do: testutil.Cut})
	c, err := Dial("looker", b.Addrs(), b.network(), WithLogger(testutil.Logger(b.t)))
	require.NoError(b.t, err)
	b.t.Cleanup(func() {
		c.Terminate()
		assert.Zero(b.t, writes.Hits(), "reading the coordination topic must write nothing")
	})
	return c
}

// As section 3 of docs/contributing/protocol.md requires, a process reads only the shards of its own
// groups, and reads them uncommitted. A shard is a partition of the coordination topic.
func TestProcessReadsOnlyTheShardsOfItsGroups(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		var others, committed atomic.Int32
		c, err := Dial("test", b.Addrs(), b.network(), longLease, WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		t.Cleanup(c.Terminate)
		b.Kfake().ControlKey(int16(kmsg.Fetch), func(req kmsg.Request) (kmsg.Response, error, bool) {
			b.Kfake().KeepControl()
			f := req.(*kmsg.FetchRequest)
			committed.Add(int32(f.IsolationLevel))
			for _, topic := range f.Topics {
				for _, p := range topic.Partitions {
					if p.Partition != lease.ShardOf("g") && p.Partition != lease.ShardOf("billing") {
						others.Add(1)
					}
				}
			}
			return nil, nil, false
		})
		for _, group := range []string{"g", "billing", "g"} {
			_, err := c.NewMarshaler("a", group)
			require.NoError(t, err)
		}
		assert.Len(t, c.follower.Groups(), 2)
		assert.Zero(t, others.Load())
		assert.Zero(t, committed.Load())
	})
}

func TestClusterStopsFollowingAGroupWhenItsLastMarshalerTerminates(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		cluster, err := Dial("a", b.Addrs(), b.network(), longLease, WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer cluster.Terminate()
		kept := func() int { return len(cluster.follower.Groups()) }
		for i := range 10 {
			group := fmt.Sprint("tenant", i)
			one, err := cluster.NewMarshaler("a", group)
			require.NoError(t, err)
			two, err := cluster.NewMarshaler("b", group)
			require.NoError(t, err)
			one.Terminate()
			assert.Equal(t, 1, kept(), "the other member still uses the group")
			two.Terminate()
			assert.Zero(t, kept())
		}
	})
}

func TestFastReclaimAfterACrashAdoptsExternallySetOffsets(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, whole := range []bool{false, true} {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("t", 3, nil))
			b.ProduceNumbered("t", 3, 0, 10)
			o := ConsumerOptions{FastReclaim: true, ClaimEntireTopic: whole, CommitInterval: 20 * time.Millisecond}
			m := b.marshaler("a", shortLease)
			c := b.consumer(m, o, "t")
			k := collect(t, c)
			eventually(t, "all messages", func() bool { return k.Count() == 30 && c.Lag() == 0 })
			require.NoError(t, c.Flush(within(t, patience)))
			b.Crash(m)
			m.cancel() // as if the process were gone
			b.Faults().Clear()

			next := b.marshaler("a")
			set := []kafka.Committed{{Topic: "t", Offset: 2}, {Topic: "t", Partition: 1, Offset: 3}, {Topic: "t", Partition: 2, Offset: 1}}
			require.NoError(t, b.Client().CommitOffsets(within(t, patience), testGroup, set))
			again := collect(t, b.consumer(next, o, "t"))
			eventually(t, "the rewound messages", func() bool { return again.Count() == 24 })
			for p, from := range []int64{2, 3, 1} {
				assert.Equal(t, upTo(10)[from:], again.Offsets("t", int32(p)), "each message must be delivered once (whole topic: %t)", whole)
			}
			next.Terminate()
		}
	})
}

// A heartbeat carries a different history hash, after retention has deleted every record from which the
// group's history could be replayed. The process then compares the remaining records with those that it
// remembers.
func TestHistoryHashMismatchAfterRetentionEndsNoClaim(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		_, own := b.listenedConsumer(t, m, ConsumerOptions{}, "t")
		eventually(t, "claims", func() bool { return len(own.Of(ClaimStarted)) == 4 })
		last := m.State().Offset
		require.NoError(t, b.DeleteRecords(MarshalTopic, lease.ShardOf(testGroup), last))
		b.AppendRecords(wire.AppendRecord(nil, &lease.Record{Kind: lease.KindHeartbeat, Version: lease.WireVersion, Instance: lease.InstanceID{9}, Seq: 2,
			Heartbeat: lease.Heartbeat{P: last, Hash: 1}}))
		eventually(t, "the history to be reread", func() bool {
			return slices.ContainsFunc(own.Of(HistoryDiffers), func(e Event) bool { return strings.Contains(e.Text, "history is unchanged") })
		})
		assert.Empty(t, own.Of(ClaimLost))
		eventually(t, "the history to be confirmed", func() bool {
			m.group.mu.Lock()
			defer m.group.mu.Unlock()
			return !m.group.Log().Doubted()
		})
	})
}

// A hash mismatch makes a process reread the group's history. A reread that fails decides nothing.
func TestHistoryHashMismatchIsUnresolvedUntilARereadSucceeds(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.SkipAudit = "a heartbeat reports a different history hash"
		m := b.marshaler("a", WithLease(10*time.Second, 0))
		_, own := b.listenedConsumer(t, m, ConsumerOptions{}, "t")
		eventually(t, "claims", func() bool { return len(own.Of(ClaimStarted)) == 4 })
		_, next, err := b.Offsets(MarshalTopic, lease.ShardOf(testGroup))
		require.NoError(t, err)
		refused := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.ListOffsets}, Do: testutil.Cut})
		b.AppendRecords(wire.AppendRecord(nil, &lease.Record{Kind: lease.KindHeartbeat, Version: lease.WireVersion, Instance: lease.InstanceID{9}, Seq: 2,
			Heartbeat: lease.Heartbeat{P: next - 1, Hash: 1}}))
		doubted := func() bool {
			m.group.mu.Lock()
			defer m.group.mu.Unlock()
			return m.group.Log().Doubted()
		}
		// The consumer sends ListOffsets requests too, so the number of requests that the fault has hit
		// does not show whether the reread has started.
		eventually(t, "a reread that keeps failing", func() bool {
			return slices.ContainsFunc(own.Of(Trouble), func(e Event) bool {
				return strings.Contains(e.Text, "cannot read the group's history again")
			})
		})
		assert.True(t, doubted())
		refused.Remove()
		eventually(t, "the reread to succeed", func() bool { return !doubted() })
		assert.Empty(t, own.Of(ClaimLost))
	})
}

func TestAMemberWhoseWorldStateIsLostRejoinsAsANewInstance(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		ctx := within(t, patience)
		m := b.marshaler("a", shortLease)
		c := b.consumer(m, ConsumerOptions{}, "t")
		held, err := c.FetchMessage(ctx)
		require.NoError(t, err)
		before := m.State().Offset
		m.group.mu.Lock()
		was := m.instance
		m.group.Lost("forced by the test")
		assert.Nil(t, m.member)
		m.group.Restored()
		m.group.mu.Unlock()
		require.ErrorIs(t, held.Commit(), ErrClaimLost)
		again, err := c.FetchMessage(ctx)
		require.NoError(t, err)
		assert.Greater(t, again.Token(), held.Token())
		m.group.mu.Lock()
		defer m.group.mu.Unlock()
		assert.NotEqual(t, was, m.instance)
		assert.Greater(t, m.group.Log().World().Instance(m.instance).FirstJoin, before)
	})
}

// In a large group, a process fetches with a larger MinBytes, so that it does not wake for each
// heartbeat of the others. While it waits for a record, it fetches each one as it arrives.
func TestHeartbeatsOfALargeGroupAreFetchedInBatches(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const members, beat = 60, 500 * time.Millisecond
		k := newEnv(t, "t")
		k.ProduceNumbered("t", 1, 0, 3)
		one, crowd := k.process("one", testGroup, 5*beat), k.process("m", testGroup, 5*beat).cluster
		var joining sync.WaitGroup
		errs := make([]error, members)
		for i := range errs {
			joining.Go(func() { _, errs[i] = crowd.NewMarshaler(fmt.Sprint("m", i), testGroup) })
		}
		joining.Wait()
		require.NoError(t, errors.Join(errs...))
		c := k.consumer(one, ConsumerOptions{}, "t")
		var batched, immediate atomic.Int64
		k.Kfake().ControlKey(int16(kmsg.Fetch), func(req kmsg.Request) (kmsg.Response, error, bool) {
			k.Kfake().KeepControl()
			for _, topic := range req.(*kmsg.FetchRequest).Topics {
				if topic.Partitions[0].Partition != lease.ShardOf(testGroup) {
					continue
				}
				if req.(*kmsg.FetchRequest).MinBytes > 1 {
					batched.Add(1)
				} else {
					immediate.Add(1)
				}
			}
			return nil, nil, false
		})
		waitFor(t, "both processes to fetch in batches", func() bool { return batched.Load() > 20 })
		before := immediate.Load()
		for _, m := range testenv.FetchUncommitted(t, c, 3) {
			require.NoError(t, c.CommitMessages(within(t, patience), m))
		}
		require.Greater(t, immediate.Load(), before, "a commit that waits for a heartbeat must fetch immediately")
		before = batched.Load()
		waitFor(t, "batched fetches to resume", func() bool { return batched.Load() > before+20 })
		require.NoError(t, one.Close(within(t, patience)))
		before = immediate.Load()
		waitFor(t, "immediate fetches after a member has left", func() bool { return immediate.Load() > before+10 })
	})
}

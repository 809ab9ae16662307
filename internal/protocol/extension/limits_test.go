package extension

import (
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/window"
)

func TestACheckpointDoesNotDependOnMapOrder(t *testing.T) {
	g := newGroup()
	for member := byte(3); member < 20; member++ {
		g.write(member, lease.Record{Kind: lease.KindJoin, Join: lease.Join{Interests: []lease.Interest{{Options: lease.CoPartition}}}})
		g.writeDirectives(member, Acknowledgement(1))
		g.writeDirectives(member, StrayDirectives(lease.StraysSeen, "t", []Stray{{Partition: int32(member)}})...)
	}
	for range 10 {
		require.Equal(t, g.Checkpoint(), g.Checkpoint())
	}
}

func TestCheckpointOmitsASectionThatDoesNotFit(t *testing.T) {
	before, section := make([]byte, 200<<10), make([]byte, 56<<10+1)
	assert.Equal(t, len(before), len(appendSection(before, sectionStrays, section)))
	assert.Greater(t, len(appendSection(before, sectionStrays, section[1:])), 256<<10)
}

func TestLargeReportOfCommitsByOtherKafkaClientsIsSplit(t *testing.T) {
	assert.Len(t, StrayDirectives(lease.StraysSeen, "t", make([]Stray, 8192)), 1)
	assert.Len(t, StrayDirectives(lease.StraysSeen, "t", make([]Stray, 8193)), 2)

	g := newGroup()
	g.writeDirectives(1, StrayDirectives(lease.StraysSeen, "t", []Stray{{Offset: 5}})...)
	stray, ok := g.Stray("t", 0)
	assert.True(t, ok)
	assert.Equal(t, Stray{Offset: 5}, stray)
}

func TestTopicCountsAsBeingConsumedOnlyWithAnOwnerAndACommit(t *testing.T) {
	g := newGroup()
	claimed := Restore(g.world, "")
	assert.False(t, claimed.Consuming("t"), "the topic has no committed offset")
	g.progress()
	g.write(1, lease.Record{Kind: lease.KindRelease, Release: lease.Release{Keys: []lease.ReleasedKey{{Key: key, Epoch: g.epoch}}}})
	released := Restore(g.world, "")
	assert.False(t, released.Consuming("t"), "the topic has no owner")
	g.claim(1, key)
	g.heartbeat(1, entry(lease.TopicID{}, 0, g.epoch, 6))
	assert.True(t, g.Consuming("t"))
}

func TestDecodeRangesRejectsNumbersOutOfRange(t *testing.T) {
	const overflow = 1 << 63
	for _, numbers := range [][]uint64{
		{math.MaxInt32 + 2, 1, 1}, {overflow, 1, 1}, {1, 5, 5, overflow, 1}, {1, 5, overflow},
		{1, 5, 5, math.MaxInt64, math.MaxInt64}, {1, 5, math.MaxInt64},
	} {
		var w bitWriter
		for _, n := range numbers {
			w.write(n)
		}
		epoch, ranges := DecodeRanges(string(w.bytes))
		assert.EqualValues(t, -1, epoch, numbers)
		assert.Equal(t, window.Ranges(nil), ranges, numbers)
	}
}

func TestMalformedConditionReportsCountAsEmpty(t *testing.T) {
	encode := func(c Condition) string {
		c.Kind = ConditionFailed
		return string(appendCondition([]byte{3}, &c, &Condition{}))
	}
	text := func(n int) string { return strings.Repeat("x", n) }
	padded := func(length int) string { // pads a report with entries of an unknown kind
		return encode(Condition{Reason: text(6 + length%8)}) + strings.Repeat("\x00", (length-16)/8*8)
	}
	for valid, invalid := range map[string]string{
		encode(Condition{}):                                                encode(Condition{})[:5],
		encode(Condition{Since: 1 << 47}):                                  encode(Condition{Since: 1<<47 + 1}),
		encode(Condition{Reason: text(256)}):                               encode(Condition{Reason: text(257)}),
		encode(Condition{Key: lease.Key{Topic: text(lease.MaxTopicName)}}): encode(Condition{Key: lease.Key{Topic: text(lease.MaxTopicName + 1)}}),
		padded(16 << 10):                                                   padded(16<<10 + 1),
	} {
		conditions, omitted := DecodeConditions(valid)
		assert.Len(t, conditions, 1)
		assert.Equal(t, 3, omitted)
		conditions, omitted = DecodeConditions(invalid)
		assert.Empty(t, conditions)
		assert.Zero(t, omitted)
	}

	g := newGroup()
	for body, stored := range map[string]int{"": 0, padded(16 << 10): 1, padded(16<<10 + 1): 0} {
		g.writeDirectives(1, directive(ReportConditions, "", []byte(body)))
		assert.Len(t, g.conditions, stored)
	}
}

// The test also checks that a member's conditions are returned in partition order.
func TestPartitionConditionEndsWhenItsMessageIsCommitted(t *testing.T) {
	g := newGroup()
	g.progress() // to offset 5
	second := Condition{Key: lease.Key{Topic: "t", Partition: 1}, Kind: ConditionFailed, Epoch: g.world.Last() + 1}
	first := Condition{Key: key, Epoch: g.epoch}
	g.claim(1, second.Key)
	for first.Kind = ConditionFailed; first.Kind <= ConditionPaused; first.Kind++ {
		for first.Offset = 4; first.Offset <= 5; first.Offset++ {
			body := appendCondition(appendCondition([]byte{7}, &second, &Condition{}), &first, &second)
			g.writeDirectives(1, directive(ReportConditions, "", body), StartConsuming("t"))
			want := []Condition{first, second}
			if first.Offset == 4 && slices.Contains([]ConditionKind{ConditionBlocked, ConditionRetrying, ConditionStalled}, first.Kind) {
				want = want[1:]
			}
			got, omitted := g.Conditions(g.world, lease.InstanceID{1})
			assert.Equal(t, want, got)
			assert.Equal(t, 7, omitted)
		}
	}
	_, omitted := g.Conditions(g.world, lease.InstanceID{2})
	assert.Zero(t, omitted)
}

func TestConditionReportsAreDelayedIfFrequentOrIfOnlyCountersChange(t *testing.T) {
	g := newGroup()
	var p ConditionPublisher
	writes := func(offset int64, attempts int, now time.Duration, arrives bool) bool {
		want := NewConditionReport([]Condition{{Key: key, Kind: ConditionRetrying, Offset: offset, Attempts: attempts}})
		d, ok := p.Next(&g.State, lease.InstanceID{1}, want, now)
		if ok && arrives {
			g.writeDirectives(1, d)
		}
		return ok
	}
	const s = time.Second
	assert.True(t, writes(1, 1, 0, false))
	assert.False(t, writes(1, 1, 3*s-1, false), "the previous report may still arrive")
	assert.True(t, writes(1, 1, 3*s, true))
	assert.False(t, writes(1, 2, 13*s-1, true), "only a count has changed")
	assert.True(t, writes(1, 2, 13*s, true))
	assert.True(t, writes(2, 1, 13*s, true), "the previous report has arrived")

	for offset := range int64(5) {
		assert.Equal(t, offset < 4, writes(10+offset, 1, time.Hour, true), "a burst must be limited to four reports")
	}
	assert.True(t, writes(20, 1, time.Hour+5*s, true))
}

func TestStallThresholdIsCappedAndForgetsOldWaits(t *testing.T) {
	var threshold StallThreshold
	now := time.Hour
	wait := func(d time.Duration, times int) {
		for range times {
			threshold.Observe(now, now+d)
			now += d
		}
	}
	wait(5*time.Second, 3)
	assert.Equal(t, 10*time.Second, threshold.At(now+10*time.Minute))
	assert.Equal(t, MinStall, threshold.At(now+10*time.Minute+1))

	wait(20*time.Second, 2)
	wait(5*time.Second, 1)
	threshold.Observe(now-15*time.Second, now) // overlaps the last wait, and is longer
	assert.Equal(t, 30*time.Second, threshold.At(now))

	wait(10*time.Minute, 3)
	assert.Equal(t, time.Minute, threshold.At(now))
	now += time.Hour
	wait(20*time.Second, 2)
	assert.Equal(t, MinStall, threshold.At(now), "the earlier waits are forgotten")
	wait(20*time.Second, 1)
	assert.Equal(t, 40*time.Second, threshold.At(now))
}

func TestFullTableOfCommitsByOtherKafkaClientsStillAcceptsUpdates(t *testing.T) {
	s := State{strays: make(map[lease.Key]Stray, lease.MaxKeys)}
	for p := range int32(lease.MaxKeys) {
		s.strays[lease.Key{Topic: "t", Partition: p}] = Stray{}
	}
	s.addStrays("t", []Stray{{Offset: 5}, {Partition: lease.MaxKeys}})
	assert.Equal(t, lease.MaxKeys, len(s.strays))
	assert.Equal(t, Stray{Offset: 5}, s.strays[key])
}

func TestLoadingASnapshotKeepsOptionsOnlyForExistingSubscriptions(t *testing.T) {
	g := newGroup()
	var stale State
	for member := range byte(3) { // 0 is not a member, and the others have no subscriptions
		stale.options.set(lease.InstanceID{member}, []byte{byte(lease.CoPartition)})
	}
	assert.Empty(t, Restore(g.world, stale.Checkpoint()).options.members)
	stale.options.set(lease.InstanceID{1}, nil)
	assert.Len(t, stale.options.members, 2)
}

func TestFinishedRangesMayFillTheirLimitsExactly(t *testing.T) {
	var table finishedTable
	small := finishedEntry{topicID, "r"}
	table.set(key, finishedEntry{ranges: "r"})
	table.set(wholeTopic, finishedEntry{topicID: topicID})
	require.Zero(t, table.size, "an entry needs a topic ID and ranges")
	table.set(key, small)
	table.set(key, small)
	require.Equal(t, finishedSize("t", small), table.size)

	g := newRangesGroup(key)
	g.finished = finishedTable{}
	for p := range int32(513) {
		g.finished.set(lease.Key{Topic: "t", Partition: p}, finishedEntry{topicID, strings.Repeat("r", 32<<10-33)})
	}
	assert.Equal(t, 16<<20, g.finished.size)
	g.join(4, "d", 3) // level 3 is the first feature level that supports finished ranges
	g.announceSnapshot(4)
	assert.Equal(t, 192<<10, g.finished.size)
}

func TestTruncatedFinishedRangesCoverNothingBeyondTheirEnd(t *testing.T) {
	encoded := EncodeRanges(0, spaced(200_000, 1))
	require.Len(t, encoded, MaxRangeBytes)
	_, have := DecodeRanges(encoded)
	assert.False(t, Covers(0, encoded, window.Ranges{{From: have.End() - 1, To: have.End() + 1}}))
}

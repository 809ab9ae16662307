package member

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
)

var rangesTopic = lease.TopicID{7}

func rangesOwner(t *testing.T, cfg Config, partitions int32) (*script, *proc) {
	s := newScript(t)
	p := s.process("p", cfg, want(partitionsOfT(partitions)))
	s.pass(time.Second)
	return s, p
}

// withRanges returns one Position for each argument, for partitions 0, 1 and so on. Each has offset 5
// and the given finished ranges.
func (p *proc) withRanges(finished ...string) (ps []Position) {
	for i, ranges := range finished {
		k := part(int32(i))
		ps = append(ps, Position{Key: k, TopicID: rangesTopic, Epoch: p.keys[k].Epoch, Next: 5, Finished: ranges})
	}
	return ps
}

func (p *proc) reportRanges(finished ...string) {
	p.do(p.m.Positions(p.withRanges(finished...), lease.Load{}, p.clock(false)))
}

func (p *proc) recordedRanges(n int32) string {
	return p.log.Extension().Finished(part(n), rangesTopic)
}

func TestChangedFinishedRangesAreWrittenWithinTheCommitInterval(t *testing.T) {
	s, p := rangesOwner(t, Config{CommitInterval: 50 * ms}, 1)
	for _, ranges := range []string{"a", "b", ""} {
		p.reportRanges(ranges)
		require.True(t, p.m.Unconfirmed(part(0)))
		s.pass(50*ms + writeDelay + readDelay)
		require.Equal(t, ranges, p.recordedRanges(0))
		p.reportRanges(ranges)
		require.False(t, p.m.Unconfirmed(part(0)))
	}
}

func TestFinishedRangesSurviveLateLostAndDuplicatedHeartbeats(t *testing.T) {
	s, p := rangesOwner(t, Config{}, 1)
	p.reportRanges("a")
	s.pass(5 * time.Second)
	p.reportRanges("b")
	p.do(p.m.Flush(p.clock(false)))
	late := p.written[len(p.written)-1]
	p.reportRanges("a")
	p.lose = func(*lease.Record) bool { return true }
	p.do(p.m.Flush(p.clock(false)))
	p.lose = nil
	s.pass(5 * time.Second)
	p.send(late)
	s.pass(time.Second)
	assert.Equal(t, "a", p.recordedRanges(0))
}

func TestFinishedRangesAreSplitOverHeartbeatsAndTruncatedToFit(t *testing.T) {
	s, p := rangesOwner(t, Config{MaxReleaseBytes: 1000}, 5)
	all := []string{"", strings.Repeat("a", 600), "", strings.Repeat("b", 600), strings.Repeat("c", 1500)}
	before := len(p.written)
	p.reportRanges(all...)
	p.do(p.m.Flush(p.clock(false)))
	require.Len(t, p.written, before+3)
	s.pass(time.Second)
	for i, ranges := range all {
		assert.Equal(t, ranges[:min(len(ranges), 1000)], p.recordedRanges(int32(i)))
	}
	assert.Empty(t, p.m.heartbeat.dirty)
}

func TestFinishedRangesShrinkWhenTheBrokerRejectsRecords(t *testing.T) {
	for _, test := range []struct{ configured, bound, want int }{
		{minRecordSize, minRecordSize, minRecordSize}, {4 * minRecordSize, 2 * minRecordSize, 2 * minRecordSize}, {4 * minRecordSize, minRecordSize, 0},
	} {
		m := Member{cfg: Config{MaxReleaseBytes: test.configured}, own: ownRecords{maxSize: test.bound}}
		assert.Equal(t, test.want, m.rangeRoom())
	}
	for room, want := range map[int][]string{9: {"a", "bcdefghi"}, 8: {"a", "bcdefg"}, 2: {"a", "b"}, 1: nil, 0: nil} {
		assert.Equal(t, want, fitFinished([]string{"a", "bcdefghi"}, room), room)
	}
}

func TestReleaseCarriesTheLatestFinishedRangesOfItsTopicID(t *testing.T) {
	for id, ranges := range map[lease.TopicID][]string{rangesTopic: {"late"}, {}: nil} {
		s, p := rangesOwner(t, Config{MaxReleaseBytes: 4}, 1)
		p.manualDrain = true
		p.leave(false, 0)
		p.do(p.m.Drained(part(0), p.keys[part(0)].Epoch, id, p.withRanges("a"), p.clock(false)))
		p.reportRanges("later")
		s.pass(time.Second)
		assert.Equal(t, ranges, p.recordsOf(lease.KindRelease)[0].Release.Keys[0].Finished)
	}
}

func TestLeaveForARestartKeepsTheFinishedRanges(t *testing.T) {
	s, p := rangesOwner(t, Config{}, 1)
	p.manualDrain = true
	p.reportRanges("a")
	p.leave(true, time.Minute)
	s.pass(10 * ms)
	assert.Equal(t, "a", p.recordedRanges(0))
}

// The Release of a whole topic cannot be split.
func TestReleaseOfALargeTopicWithRangesAndLeaderEpochsFitsInARecord(t *testing.T) {
	const partitions = 10_000
	s, interest, whole := newScript(t), partitionsOfT(partitions), lease.Key{Topic: "t", Partition: lease.WholeTopic}
	interest.Whole = true
	p := s.process("p", Config{}, want(interest))
	s.pass(3 * time.Second)
	p.manualDrain = true
	p.want(want())
	var ps []Position
	for i := range int32(partitions) {
		ps = append(ps, Position{Key: part(i), TopicID: rangesTopic, Next: math.MaxInt64, Reached: math.MaxInt32, Finished: strings.Repeat("a", 200)})
	}
	p.do(p.m.Drained(whole, p.keys[whole].Epoch, rangesTopic, ps, p.clock(false)))
	s.until(time.Second, "released", func() bool { return !p.holds(whole) })

	release := p.recordsOf(lease.KindRelease)[0]
	assert.Len(t, release.Release.Keys[0].Reached, partitions)
	assert.NotEmpty(t, release.Release.Keys[0].Finished[partitions-1])
	assert.Less(t, encodedSize(release), wire.MaxRecord)
}

package member

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestNewMemberHeartbeatsAtOnceAndAfterAnEighthOfAnInterval(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want())
	read := s.now + writeDelay + readDelay
	s.pass(time.Second)
	assert.Equal(t, []time.Duration{read, read + 250*ms}, p.timesOf(lease.KindHeartbeat))
}

func TestNewMemberWritesOnlyItsJoinUntilThatIsReadBack(t *testing.T) {
	s := newScript(t)
	_ = s.process("other", Config{}, want())
	s.pass(time.Second)
	p := s.process("p", Config{}, want(partitionsOfT(3)))
	p.readsBlocked = true
	s.pass(4 * time.Second)
	p.want(want(partitionsOfT(5)))
	p.do(p.m.Flush(p.clock(false)))
	s.pass(4 * time.Second)
	assert.Equal(t, []lease.Kind{lease.KindJoin}, p.kinds(0))
}

func TestIdleMemberWritesOnlyOneHeartbeatPerInterval(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(100)))
	q := s.process("q", Config{}, want(partitionsOfT(100)))
	s.pass(10 * time.Second)
	require.Equal(t, 50, q.numRunning())
	for _, x := range []*proc{p, q} {
		from := len(x.written)
		begun := s.now
		s.pass(time.Hour)
		for i, r := range x.written[from:] {
			require.Equal(t, lease.KindHeartbeat, r.Kind)
			require.Empty(t, r.Heartbeat.Topics)
			if i > 0 {
				d := x.at[from+i] - x.at[from+i-1]
				require.True(t, d >= 1800*ms && d <= 2200*ms, "±10 %%: %v", d)
			}
		}
		assert.InDelta(t, (s.now-begun)/(2*time.Second), len(x.written)-from, 20)
	}
}

func TestChangedOffsetsAreWrittenWithinTheCommitInterval(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{CommitInterval: 300 * ms}, want(partitionsOfT(2)))
	s.until(20*time.Second, "a heartbeat", func() bool { return len(p.recordsOf(lease.KindHeartbeat)) == 5 })
	s.pass(100 * ms)
	n := len(p.written)
	moved := s.now
	p.commit(part(0), 7)
	s.pass(100 * ms)
	p.commit(part(0), 9)
	p.commit(part(1), 3)
	s.pass(199 * ms)
	require.Len(t, p.written, n)
	s.pass(1 * ms)
	require.Len(t, p.written, n+1)
	assert.Equal(t, moved+300*ms, p.at[n])
	topics := p.written[n].Heartbeat.Topics
	require.Len(t, topics, 1)
	assert.Equal(t, []int32{0, 1}, topics[0].Partitions)
	assert.Equal(t, []int64{9, 3}, topics[0].Next)
	assert.Equal(t, []int64{p.keys[part(0)].Epoch, p.keys[part(1)].Epoch}, topics[0].Epochs)
	s.pass(time.Minute)
	assert.Empty(t, p.written[n+1].Heartbeat.Topics, "an offset that was read back must not be sent again")
	assert.Empty(t, p.m.heartbeat.dirty)
}

func TestHeartbeatRepeatsTheOffsetsOfALostHeartbeat(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(2)))
	s.pass(5 * time.Second)
	p.commit(part(0), 7)
	p.lose = func(r *lease.Record) bool { return r.Kind == lease.KindHeartbeat }
	n := len(p.written)
	s.until(3*time.Second, "a heartbeat", func() bool { return len(p.written) > n })
	p.lose = nil
	p.commit(part(1), 4)
	s.pass(5 * time.Second)
	again := p.written[n+1].Heartbeat.Topics
	require.Len(t, again, 1)
	assert.Equal(t, []int64{7, 4}, again[0].Next)
	w, _ := p.log.World().Progress("t", 0)
	assert.EqualValues(t, 7, w.Next)
}

func TestOffsetThatTheWorldStateSkipsIsNotResentForever(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	s.pass(time.Second)
	p.commit(part(0), 7)
	s.pass(2 * time.Second)
	// Report an offset below the stored one, and then an offset under a topic ID that was replaced.
	n := len(p.written)
	p.do(p.m.Positions([]Position{{Key: part(0), Epoch: p.keys[part(0)].Epoch, Next: 5}}, lease.Load{}, p.clock(false)))
	old, now := lease.TopicID{1}, lease.TopicID{2}
	for _, id := range []lease.TopicID{old, now, old} {
		p.do(p.m.Positions([]Position{{Key: part(0), TopicID: id, Epoch: p.keys[part(0)].Epoch, Next: 8}}, lease.Load{}, p.clock(false)))
		p.do(p.m.Flush(p.clock(false)))
		s.pass(10 * ms)
	}
	s.pass(10 * time.Second)
	assert.Empty(t, p.m.heartbeat.dirty)
	for _, r := range p.written[n+3:] {
		assert.Empty(t, r.Heartbeat.Topics)
	}
}

func TestHeartbeatOmitsOffsetsFromAnOlderEpoch(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	s.pass(time.Second)
	old := p.keys[part(0)].Epoch
	p.commit(part(0), 7)
	p.do(p.m.Seek(part(0), lease.TopicID{}, 2, old, p.clock(false)))
	n := len(p.written)
	s.pass(writeDelay + readDelay)
	require.NotEqual(t, old, p.keys[part(0)].Epoch)
	p.do(p.m.Positions([]Position{{Key: part(0), Epoch: old, Next: 9}}, lease.Load{}, p.clock(false)))
	s.pass(5 * time.Second)
	for _, r := range p.written[n:] {
		assert.Empty(t, r.Heartbeat.Topics)
	}
	w, _ := p.log.World().Progress("t", 0)
	assert.EqualValues(t, 2, w.Next)
}

func TestFlushHeartbeatsAtOnceWithAllOffsets(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	s.pass(time.Second)
	p.commit(part(0), 7)
	n := len(p.written)
	p.do(p.m.Flush(p.clock(false)))
	require.Len(t, p.written, n+1)
	assert.Equal(t, []int64{7}, p.written[n].Heartbeat.Topics[0].Next)
}

func TestHeartbeatStatesTheLastOffsetItsAuthorApplied(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want())
	s.pass(5 * time.Second)
	at, hash := p.log.Position()
	require.NotZero(t, hash)
	n := len(p.written)
	s.until(5*time.Second, "the next heartbeat", func() bool { return len(p.written) > n })
	h := p.written[n].Heartbeat
	assert.Equal(t, at, h.P)
	assert.Equal(t, hash, h.Hash)
}

func TestHeartbeatIsSplitByTopicIDAndBySize(t *testing.T) {
	m := memberWithPeers()
	list := func(ids ...byte) (ps []*progress) {
		for i, id := range ids {
			ps = append(ps, &progress{Key: part(int32(i)), TopicID: lease.TopicID{id}, Epoch: 3, Next: 4})
		}
		return ps
	}
	topics, rest := m.pack(list(1, 1, 2))
	require.Len(t, topics, 1)
	assert.Equal(t, []int32{0, 1}, topics[0].Partitions)
	assert.Len(t, rest, 1)

	m.own.maxSize = minRecordSize
	var many []*progress
	for i := range 1000 {
		many = append(many, &progress{Key: lease.Key{Topic: fmt.Sprintf("t%d", i/10), Partition: int32(i % 10)}, Epoch: 1 << 60, Next: 1 << 60})
	}
	total := 0
	for rest = many; len(rest) > 0; {
		before := len(rest)
		topics, rest = m.pack(rest)
		total += before - len(rest)
		rec := lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{Topics: topics}}
		assert.LessOrEqual(t, encodedSize(rec), minRecordSize)
	}
	assert.Equal(t, 1000, total)
}

func TestOversizedHeartbeatIsFollowedAtOnceByAnEmptyOne(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(300)))
	s.pass(time.Second)
	for k := range p.keys {
		p.done[k] = 7
		p.do(p.m.Positions([]Position{{Key: k, Epoch: p.keys[k].Epoch, Next: 7}}, lease.Load{}, p.clock(false)))
	}
	limit := 1000 // the broker's size limit
	refused := 0
	p.lose = func(r *lease.Record) bool { return encodedSize(*r) > limit }
	n := len(p.written)
	for range 200 {
		s.pass(100 * ms)
		for ; n < len(p.written); n++ {
			if p.lose(&p.written[n]) {
				refused++
				p.do(p.m.Rejected(p.written[n].Seq, p.clock(false)))
				last := len(p.written) - 1
				require.Greater(t, last, n)
				require.Empty(t, p.written[last].Heartbeat.Topics)
				require.Equal(t, s.now, p.at[last])
			}
		}
	}
	assert.Positive(t, refused)
	assert.Less(t, refused, 10)
	for k := range p.keys {
		w, _ := p.log.World().Progress("t", k.Partition)
		assert.EqualValues(t, 7, w.Next)
	}
}

func TestRejectedEmptyHeartbeatIsNotRetriedUntilTheNextIsDue(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	s.pass(3 * time.Second)
	p.lose = func(*lease.Record) bool { return true }
	first := len(p.written)
	p.do(p.m.Flush(p.clock(false)))
	p.do(p.m.Flush(p.clock(false)))
	require.Len(t, p.written, first+2)
	for i := first; i < len(p.written); i++ {
		p.do(p.m.Rejected(p.written[i].Seq, p.clock(false)))
		require.LessOrEqual(t, len(p.written), first+4, "at most one empty heartbeat for each of the two rejected ones")
	}
	require.Len(t, p.written, first+4)

	rejected := s.now
	s.pass(p.m.interval)
	assert.Equal(t, []time.Duration{rejected + p.m.interval}, p.at[first+4:])
}

func TestOnlyTheFirstPartOfASplitHeartbeatReplacesAQueuedOne(t *testing.T) {
	for name, c := range map[string]struct {
		config Config
		change func(p *Position)
	}{
		"topic IDs":       {change: func(p *Position) { p.TopicID = lease.TopicID{byte(p.Key.Partition)} }},
		"size":            {config: Config{MaxReleaseBytes: 1}, change: func(*Position) {}},
		"finished ranges": {config: Config{MaxReleaseBytes: 8 << 10}, change: func(p *Position) { p.Finished = strings.Repeat("x", 5<<10) }},
	} {
		t.Run(name, func(t *testing.T) {
			_, p := rangesOwner(t, c.config, 3)
			positions := p.withRanges("", "", "")
			for i := range positions {
				c.change(&positions[i])
			}
			p.do(p.m.Positions(positions, lease.Load{}, p.clock(false)))
			parts := p.m.Flush(p.clock(false)).Appends
			require.Len(t, parts, 3)
			for i, part := range parts {
				assert.Equal(t, i == 0, part.Supersedes)
				assert.Equal(t, i > 0, part.Continues)
			}

			substitute := p.m.Rejected(parts[0].Record.Seq, p.clock(false)).Appends
			require.Len(t, substitute, 1)
			assert.False(t, substitute[0].Supersedes || substitute[0].Continues, "the empty heartbeat repeats no offsets, so it replaces nothing")
		})
	}
}

func TestHeartbeatCarriesTheLeaderEpochOfEachPartition(t *testing.T) {
	_, p := rangesOwner(t, Config{}, 3)
	positions, reached := p.withRanges("", "", ""), []int32{4, 0, 2}
	for i := range positions {
		positions[i].Reached = reached[i]
	}
	p.do(p.m.Positions(positions, lease.Load{}, p.clock(false)))
	written := p.m.Flush(p.clock(false)).Appends
	require.Len(t, written, 1)
	assert.Equal(t, reached, written[0].Record.Heartbeat.Topics[0].Reached)
}

// A restore of the brokers can lower the epoch.
func TestUnchangedOffsetIsWrittenAgainWithEachNewLeaderEpoch(t *testing.T) {
	s, p := rangesOwner(t, Config{CommitInterval: 50 * ms}, 1)
	report := func(reached int32) {
		p.do(p.m.Positions([]Position{{Key: part(0), Epoch: p.keys[part(0)].Epoch, Next: 5, Reached: reached}}, lease.Load{}, p.clock(false)))
	}
	report(0)
	s.pass(50 * ms) // the next report comes before the read-back
	for _, reached := range []int32{3, 4, 1} {
		report(reached)
		s.pass(time.Second)
		assert.Equal(t, reached, p.progress().Reached)
	}
	for _, noNews := range []int32{1, 0} {
		report(noNews)
		assert.False(t, p.m.Unconfirmed(part(0)), noNews)
	}
}

package extension

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func (g *group) reportConditions(author byte, conditions ...Condition) {
	g.writeDirectives(author, directive(ReportConditions, "", []byte(NewConditionReport(conditions).body)))
}

func (g *group) conditionsOf(author byte) []Condition {
	conditions, _ := g.Conditions(g.world, lease.InstanceID{author})
	return conditions
}

func TestPartitionConditionIsClearedByCommitSeekLeaveOrEmptyReport(t *testing.T) {
	for name, end := range map[string]func(*group){
		"empty report": func(g *group) { g.reportConditions(1) },
		"committed":    (*group).progress,
		"new epoch": func(g *group) {
			g.writeDirectives(2, lease.Directive{Kind: lease.Seek, Key: key, Epoch: lease.NoEpoch})
		},
		"malformed": func(g *group) { g.writeDirectives(1, directive(ReportConditions, "", []byte{0, 2, 1})) },
		"owner left": func(g *group) {
			g.write(1, lease.Record{Kind: lease.KindLeave})
			assert.Empty(t, g.conditions)
		},
	} {
		g := newGroup()
		c := Condition{Key: key, Epoch: g.epoch, Kind: ConditionRetrying, Offset: 4, Since: 1e12, Attempts: 3, Failing: 2, Full: true, Reason: "why"}
		g.reportConditions(1, c)
		require.Equal(t, []Condition{c}, g.conditionsOf(1))
		before := g.Clone()
		end(g)
		assert.Empty(t, g.conditionsOf(1), name)
		assert.Len(t, before.conditions, 1, name)
	}
}

func TestOnlyAPartitionsOwnerCanReportItsCondition(t *testing.T) {
	g := newGroup()
	g.write(2, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: []lease.Key{{Topic: "u"}}}})
	c := Condition{Key: key, Epoch: g.epoch, Kind: ConditionPaused}
	g.reportConditions(1, c, c, Condition{Key: key, Epoch: g.epoch, Kind: 99})
	g.reportConditions(2, c)
	g.reportConditions(3, c) // never joined
	assert.Equal(t, []Condition{c}, g.conditionsOf(1))
	assert.Empty(t, g.conditionsOf(2))
	assert.Len(t, g.conditions, 2)
}

// A report of partition problems has a size limit. It states how many conditions were left out.
func TestFullConditionReportKeepsTheMostSeriousConditions(t *testing.T) {
	all := make([]Condition, 10_000)
	for i := range all {
		all[i] = Condition{Key: lease.Key{Topic: "t", Partition: int32(i)}, Kind: ConditionUnread, Epoch: 1e8, Offset: 1e10, Since: 2e12}
	}
	all[9999].Kind, all[9999].Reason = ConditionBlocked, strings.Repeat("€", 1000)
	body := NewConditionReport(all).body
	assert.LessOrEqual(t, len(body), maxConditionBytes)
	kept, omitted := DecodeConditions(body)
	require.Greater(t, len(kept), 700)
	assert.Equal(t, len(all), len(kept)+omitted)
	assert.Equal(t, strings.Repeat("€", MaxConditionReason/3), kept[0].Reason)
	assert.Equal(t, all[1:len(kept)], kept[1:])
}

func TestConditionReportsAreRateLimitedAndResentIfLost(t *testing.T) {
	steady := func(int) []Condition { return []Condition{{Key: key, Kind: ConditionStalled}} }
	for name, c := range map[string]struct {
		at                     func(tick int) []Condition
		lost, snapshotAt, want int
	}{
		"healthy":  {at: func(int) []Condition { return nil }, snapshotAt: 9, want: 0},
		"steady":   {at: steady, want: 1},
		"lost":     {at: steady, lost: 2, want: 3},
		"snapshot": {at: steady, snapshotAt: 9, want: 2},
		"retrying": {at: func(n int) []Condition { return []Condition{{Key: key, Kind: ConditionRetrying, Attempts: n}} }, want: 6},
		"changing": {at: func(n int) []Condition { return []Condition{{Key: key, Kind: ConditionStalled, Offset: int64(n)}} }, want: 15},
	} {
		g, written := newGroup(), 0
		var p ConditionPublisher
		for tick := 1; tick <= 600; tick++ {
			if tick == c.snapshotAt {
				g.write(2, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{Announces: true}})
			}
			if d, due := p.Next(&g.State, lease.InstanceID{1}, NewConditionReport(c.at(tick)), time.Duration(tick)*time.Second/10); due {
				if written++; written > c.lost {
					g.writeDirectives(1, d)
				}
			}
		}
		assert.Equal(t, c.want, written, name)
	}
}

func TestStallThresholdAdaptsToSlowHandlersButNotToOutages(t *testing.T) {
	const s = time.Second
	var threshold StallThreshold
	for i := range time.Duration(10) {
		threshold.Observe(0, (40+i)*s)
	}
	assert.Equal(t, MinStall, threshold.At(50*s))
	threshold.Observe(50*s, 60*s)
	threshold.Observe(60*s, 72*s)
	assert.Equal(t, 20*s, threshold.At(80*s))
	assert.Equal(t, MinStall, threshold.At(time.Hour))
}

func FuzzDecodeConditions(f *testing.F) {
	f.Add(NewConditionReport([]Condition{{Key: key, Kind: ConditionFailed, Since: 1e12, Reason: "why"}}).body)
	f.Fuzz(func(t *testing.T, body string) {
		conditions, _ := DecodeConditions(body)
		again, omitted := DecodeConditions(NewConditionReport(conditions).body)
		require.Equal(t, len(conditions), len(again)+omitted)
	})
}

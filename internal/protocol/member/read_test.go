package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestSeekWaitsWhileReadBackIsOverdueAndKeepsOnlyTheNewest(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(2)))
	s.pass(3 * time.Second)
	p.readsBlocked = true
	s.until(20*time.Second, "an overdue read-back", func() bool { return p.has(ReadBackOverdue) })
	for _, next := range []int64{5, 6, 7} {
		p.do(p.m.Seek(part(0), lease.TopicID{}, next, lease.NoEpoch, p.clock(false)))
	}
	p.do(p.m.Seek(part(1), lease.TopicID{}, 9, lease.NoEpoch, p.clock(false)))
	require.Empty(t, p.recordsOf(lease.KindDirective))
	p.readsBlocked = false
	s.pass(10 * ms)
	seeks := p.recordsOf(lease.KindDirective)
	require.Len(t, seeks, 2)
	assert.Equal(t, int64(7), seeks[0].Directive.Next)
	assert.Equal(t, int64(9), seeks[1].Directive.Next)
}

func TestRejectedSeekIsRetriedAfterAnInterval(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	s.pass(3 * time.Second)
	p.lose = func(r *lease.Record) bool { return r.Kind == lease.KindDirective }
	p.do(p.m.Seek(part(0), lease.TopicID{}, 5, lease.NoEpoch, p.clock(false)))
	require.Len(t, p.recordsOf(lease.KindDirective), 1)
	p.lose = nil
	refused := s.now
	p.do(p.m.Rejected(p.recordsOf(lease.KindDirective)[0].Seq, p.clock(false)))
	s.pass(5 * time.Second)
	require.Len(t, p.recordsOf(lease.KindDirective), 2)
	assert.Equal(t, refused+2*time.Second, p.timesOf(lease.KindDirective)[1])
}

// Grants, refusals and other events that concern another instance must not change this member's state.
func TestEventsAboutOtherInstancesDoNotChangeTheMember(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	s.pass(3 * time.Second)
	p.commit(part(0), 9)
	other := instance("other")
	state := func() string { return string(p.m.AppendBinary(nil, 0, 2*Never, 1)) }
	before := state()
	for _, e := range []lease.Event{
		{Kind: lease.Refused, Instance: other, Author: other, Key: part(5), Reason: lease.TooMany},
		{Kind: lease.TakenOver, Instance: other, Author: other, Key: part(5), By: instance("third")},
		{Kind: lease.Granted, Instance: other, Author: other, Key: part(5), By: instance("third")},
		{Kind: lease.Granted, Instance: p.id, Author: p.id, Key: part(5)},
		{Kind: lease.Progressed, Instance: other, Author: other, Key: part(0), Next: 9, Record: lease.KindHeartbeat},
		{Kind: lease.Progressed, Instance: p.id, Author: other, Key: part(0), Next: 9, Record: lease.KindHeartbeat},
		{Kind: lease.Progressed, Instance: p.id, Author: p.id, Key: part(0), Next: 9, Record: lease.KindDirective},
		{Kind: lease.Ignored, Author: other, Seq: p.m.own.seq, Reason: lease.TooMany},
		{Kind: lease.Ignored, Author: p.id, Key: part(5), Seq: p.m.own.seq, Reason: lease.TooMany},
		{Kind: lease.Ignored, Author: p.id, Seq: p.m.own.seq, Reason: lease.Echo},
	} {
		p.do(p.m.Step([]lease.Event{e}, p.clock(false)))
		assert.Equal(t, before, state(), e.Kind)
	}
	for _, e := range []lease.Event{
		{Kind: lease.Refused, Instance: p.id, Author: p.id, Key: part(5), Reason: lease.TooMany},
		{Kind: lease.TakenOver, Instance: p.id, Author: p.id, Key: part(6), By: other},
		{Kind: lease.Granted, Instance: p.id, Author: p.id, Key: part(7), By: other},
		{Kind: lease.Progressed, Instance: p.id, Author: p.id, Key: part(0), Next: 9, Record: lease.KindHeartbeat},
	} {
		p.do(p.m.Step([]lease.Event{e}, p.clock(false)))
		after := state()
		assert.NotEqual(t, before, after, e.Kind)
		before = after
	}
}

func TestResetOfTheGroupsHistoryEndsTheMemberAndSkipsLaterEvents(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	s.pass(3 * time.Second)
	out := p.m.Step([]lease.Event{{Kind: lease.Rebased}, {Kind: lease.Evicted, Instance: p.id, Author: instance("o"), By: instance("o")}}, p.clock(false))
	assert.Equal(t, []Notice{{Kind: Rejoining}}, out.Notices)
	assert.True(t, out.Ended)

	s = newScript(t)
	q := s.process("q", Config{}, want(partitionsOfT(1)))
	s.pass(3 * time.Second)
	out = q.m.Step([]lease.Event{{Kind: lease.Evicted, Instance: q.id, Author: instance("o"), By: instance("o")}, {Kind: lease.Rebased}}, q.clock(false))
	assert.Equal(t, []Notice{{Kind: Rejoining, Other: instance("o")}}, out.Notices)
}

func TestResetOfTheGroupsHistoryMakesAJoiningMemberForgetItsPeers(t *testing.T) {
	s := newScript(t)
	s.process("q", Config{}, want(partitionsOfT(1)))
	s.pass(3 * time.Second)
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	s.flights = nil
	require.Len(t, p.m.detector.peers, 1)
	s.append(lease.Record{Kind: lease.KindBase, Version: 2, Base: lease.Base{Seen: int64(len(s.log)) - 1, TokenBase: 1 << 40}})
	s.pass(10 * ms)
	assert.Empty(t, p.m.detector.peers)
	assert.False(t, p.ended)
}

func TestDescribeOwnerNamesTheCurrentOwner(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{Client: "pc"}, want(partitionsOfT(1)))
	whole := lease.Interest{Whole: true, Topics: []lease.TopicInterest{{Topic: "u", Partitions: 2}}}
	q := s.process("q", Config{Client: "qc"}, want(whole))
	s.pass(3 * time.Second)
	require.True(t, p.delivers(part(0)))
	e := p.keys[part(0)].Epoch
	assert.Contains(t, p.m.describeOwner(part(0)), "this member owns it under epoch "+string(rune('0'+e)))
	assert.Contains(t, q.m.describeOwner(part(0)), "pc (")
	assert.Contains(t, q.m.describeOwner(part(0)), " owns it")
	assert.Contains(t, p.m.describeOwner(lease.Key{Topic: "u", Partition: 1}), " owns the whole topic")
	assert.Equal(t, "it has no owner", p.m.describeOwner(part(7)))
	assert.Equal(t, instance("zz").String(), p.m.world().NameOf(instance("zz")))
}

package control

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

var replayKey = lease.Key{Topic: "t"}

// replayGroup is a group whose only member owns replayKey.
type replayGroup struct {
	t   *testing.T
	log *history.Log
	now time.Time
}

func newReplayGroup(t *testing.T) *replayGroup {
	g := &replayGroup{t: t, log: history.NewLog(history.Base{World: lease.NewWorld(lease.TopicID{})}), now: time.Unix(1e9, 0)}
	g.write(lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: "a", MaxVersion: extension.Level}})
	g.write(lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: []lease.Key{replayKey}}})
	return g
}

func (g *replayGroup) write(rec lease.Record) {
	rec.Offset = g.log.World().Last() + 1
	rec.Instance, rec.Seq = lease.InstanceID{1}, uint64(rec.Offset)+1
	g.log.Take(&rec, nil, nil)
}

func (g *replayGroup) replays() *extension.Replays { return g.log.Extension().Replays() }

// command returns a checked Replay of n dead letters, listed newest first.
func (g *replayGroup) command(n int64) *Replay {
	r := &Replay{}
	for offset := n - 1; offset >= 0; offset-- {
		r.Items = append(r.Items, ReplayItem{Key: replayKey, Offset: offset, Fingerprint: 1, Letter: extension.Letter{Topic: "dead", Offset: offset}})
	}
	require.NoError(g.t, r.Check(g.log, map[string]kafka.Topic{"t": {Partitions: make([]kafka.Partition, 1)}}, g.now))
	return r
}

// send writes the directives of r until it has no more, and returns their number.
func (g *replayGroup) send(r *Replay) (n int) {
	for due := r.advance(g.replays(), g.now); len(due) > 0; due = r.advance(g.replays(), g.now) {
		for _, d := range due {
			g.write(lease.Record{Kind: lease.KindDirective, Directive: d})
			n++
		}
	}
	return n
}

// handle reports every pending entry as handled, and returns their offsets.
func (g *replayGroup) handle() (offsets []int64) {
	for _, q := range g.replays().Requests() {
		results := extension.Refuse([]*extension.ReplayRequest{q})
		for i := range results {
			results[i].Outcome, offsets = extension.ReplayHandled, append(offsets, q.Entries[results[i].Index].Offset)
		}
		g.write(lease.Record{Kind: lease.KindDirective, Directive: extension.ReplayReport(q.Key, results)})
	}
	return offsets
}

func (g *replayGroup) discard(offset int64) {
	d := extension.Discard{Key: lease.Key{Topic: "dead"}}
	d.Add(extension.Letter{Offset: offset})
	g.write(lease.Record{Kind: lease.KindDirective, Directive: d.Directive()})
}

func TestSecondReplayCommandContinuesAnInterruptedLargeReplay(t *testing.T) {
	const n = 60_000
	g := newReplayGroup(t)
	killed := g.command(n)
	g.send(killed)
	assert.InDelta(t, 50_000, killed.Progress.Recorded, extension.MaxReplayEntries)
	assert.Contains(t, killed.describeRest(), "repeat the command for the others")

	second := g.command(n)
	assert.Zero(t, g.send(second))
	assert.Equal(t, killed.Progress.Recorded, second.Progress.Recorded)
	offsets := g.handle()
	g.send(second)
	offsets = append(offsets, g.handle()...)
	g.send(second)
	assert.Equal(t, n, second.Progress.Count(extension.ReplayHandled))
	require.Len(t, offsets, n)
	for i, offset := range offsets {
		require.EqualValues(t, i, offset)
	}

	third := g.command(n)
	assert.Equal(t, n, third.Progress.Count(extension.ReplayHandled))
	assert.Zero(t, g.send(third))
}

func TestLostReplayRequestIsRewrittenBeforeTheNextOne(t *testing.T) {
	g := newReplayGroup(t)
	r := g.command(extension.MaxReplayEntries + 1)
	lost := r.advance(g.replays(), g.now)
	require.Len(t, lost, 1)
	assert.Empty(t, r.advance(g.replays(), g.now.Add(controlResend-1)))
	g.now = g.now.Add(controlResend)
	assert.Equal(t, 2, g.send(r))
	g.write(lease.Record{Kind: lease.KindDirective, Directive: lost[0]})
	assert.Len(t, g.handle(), extension.MaxReplayEntries+1)
}

func TestDeadLettersOfOneMessageShareAReplayRequest(t *testing.T) {
	g := newReplayGroup(t)
	r := g.command(extension.MaxReplayEntries + 1)
	r.Items[0].Offset--
	require.NoError(t, r.Check(g.log, r.topics, g.now))
	require.Equal(t, 2, g.send(r))
	assert.Len(t, g.replays().Requests()[1].Entries, 2)
}

func TestDeadLettersOfSeveralTopicsAreReplayedInOffsetOrder(t *testing.T) {
	g, r := newReplayGroup(t), &Replay{}
	for offset, topic := range []string{"orders.dlq", "orders.dlq", "billing.dlq", "orders.dlq"} {
		r.Items = append(r.Items, ReplayItem{
			Key: replayKey, Offset: int64(offset), Fingerprint: 1, Letter: extension.Letter{Topic: topic, Offset: int64(offset)},
		})
	}
	require.NoError(t, r.Check(g.log, map[string]kafka.Topic{"t": {Partitions: make([]kafka.Partition, 1)}}, g.now))
	g.send(r)
	assert.Equal(t, []int64{0, 1, 2, 3}, g.handle())
	g.send(r)
	assert.Equal(t, 4, r.Progress.Count(extension.ReplayHandled))
}

func TestDeadLetterDiscardedBeforeItsReplayRequestCountsAsSkipped(t *testing.T) {
	g := newReplayGroup(t)
	r := g.command(3)
	g.discard(1)
	g.send(r)
	assert.Equal(t, []int64{0, 2}, g.handle())
	g.send(r)
	assert.Equal(t, []extension.ReplayOutcome{extension.ReplayHandled, extension.ReplaySkipped, extension.ReplayHandled}, r.Progress.Outcomes)
}

func TestDeadLetterDiscardedWhileItsReplayRequestIsLostCountsAsSkipped(t *testing.T) {
	g := newReplayGroup(t)
	r := g.command(2)
	require.Len(t, r.advance(g.replays(), g.now), 1)
	g.discard(0)
	g.now = g.now.Add(controlResend)
	g.send(r)
	assert.Equal(t, []int64{1}, g.handle())
	g.send(r)
	assert.Equal(t, []extension.ReplayOutcome{extension.ReplayHandled, extension.ReplaySkipped}, r.Progress.Outcomes)
}

// The dead letter is first discarded and then replayed. The replay request finishes, and the group
// forgets it, before the replay command has seen its results.
func TestDiscardedThenReplayedMessageCountsAsHandledAfterItsRequestExpires(t *testing.T) {
	g := newReplayGroup(t)
	r := g.command(1)
	g.discard(7)
	g.send(r)
	g.handle()
	g.write(lease.Record{Kind: lease.KindHeartbeat, Timestamp: time.Hour.Milliseconds(), Heartbeat: lease.Heartbeat{Announces: true}})
	require.Empty(t, g.replays().Requests())
	g.send(r)
	assert.Equal(t, []extension.ReplayOutcome{extension.ReplayHandled}, r.Progress.Outcomes)
}

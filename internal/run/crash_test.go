package run

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/window"
)

// crashedGroup is a Group with one partition. The records that it writes to the coordination topic take
// a round trip to be read back.
type crashedGroup struct {
	mu      sync.Mutex
	world   *lease.World
	state   extension.State
	owner   lease.InstanceID
	epoch   int64
	seq     uint64
	written int
	cutOff  bool
	changed chan struct{}

	inFlight [][]lease.Directive // kept in order, because timers that fire together can run in any order
}

var crashedKey = lease.Key{Topic: "t"}

func (g *crashedGroup) write(r lease.Record) {
	g.seq++
	r.Instance, r.Seq, r.Offset = g.owner, g.seq, g.world.Last()+1
	g.state.Apply(g.world, &r, g.world.Apply(&r, nil))
}

// crashWith makes the owner write a crash report, and then replaces that owner as if it had crashed.
func (g *crashedGroup) crashWith(r extension.CrashReport) {
	r.Epoch = g.epoch
	g.write(lease.Record{Kind: lease.KindDirective, Directive: extension.CrashDirectives("t", lease.TopicID{}, []extension.CrashReport{r})[0]})
	g.replaceOwner()
}

func (g *crashedGroup) replaceOwner() {
	before := g.world.Instance(g.owner)
	g.owner[0], g.seq = g.owner[0]+1, 0
	g.write(lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: g.owner.String(), MaxVersion: extension.Level}})
	if before != nil {
		g.write(lease.Record{Kind: lease.KindEvict, Evict: lease.Evict{Targets: []lease.Target{{Instance: before.ID, Renewed: before.Renewed}}}})
	}
	g.write(lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: []lease.Key{crashedKey}}})
	g.epoch = g.world.Last()
}

// groupWithSuspects returns a group whose crash suspects are the offsets 20 to 29.
func groupWithSuspects() *crashedGroup {
	g := &crashedGroup{world: lease.NewWorld(lease.TopicID{}), changed: make(chan struct{})}
	g.replaceOwner()
	g.crashWith(extension.CrashReport{Running: window.Range{From: 20, To: 30}})
	return g
}

func (g *crashedGroup) Update(f func(*lease.World, *extension.State) []lease.Directive) <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	directives := f(g.world, &g.state)
	if g.written += len(directives); len(directives) > 0 && !g.cutOff {
		g.inFlight = append(g.inFlight, directives)
		time.AfterFunc(time.Millisecond, func() {
			g.mu.Lock()
			defer g.mu.Unlock()
			for _, d := range g.inFlight[0] {
				g.write(lease.Record{Kind: lease.KindDirective, Directive: d})
			}
			g.inFlight = g.inFlight[1:]
			close(g.changed)
			g.changed = make(chan struct{})
		})
	}
	return g.changed
}

func (g *crashedGroup) Flush() {}

func (g *crashedGroup) status() (r extension.CrashReport, written int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	history, _ := g.state.Crashes(crashedKey)
	return history.Report, g.written
}

func (g *crashedGroup) start(t *testing.T, config Config[message]) *fakeHost {
	config.Coordination, config.Concurrency = g, 4
	h := startHost(t, config)
	g.mu.Lock()
	defer g.mu.Unlock()
	h.partition.InheritCrashes(g.epoch, &g.state)
	return h
}

func TestCrashSuspectsRunAloneAndOtherMessagesConcurrently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := groupWithSuspects()
		var running, alone, together atomic.Int64
		h := g.start(t, Config[message]{MaxCrashes: 2, Handler: func(ctx context.Context, m *message) error {
			running.Add(1)
			defer running.Add(-1)
			first, _ := g.status()
			time.Sleep(time.Duration(1+m.Offset%5) * time.Millisecond)
			if last, _ := g.status(); m.Offset < 20 || m.Offset >= 30 || Attempt(ctx) > 1 {
				assert.False(t, first.Alone || last.Alone, "a crash at offset %d would blame another message", m.Offset)
				together.Add(min(running.Load()-1, 1))
				return nil
			}
			assert.True(t, first.Alone && first.Offset == m.Offset && running.Load() == 1, "offset %d", m.Offset)
			if alone.Add(1); m.Offset == 25 {
				return errDeclined
			}
			return nil
		}})
		h.add(500)
		time.Sleep(2 * time.Second)
		require.EqualValues(t, 500, h.position())
		assert.EqualValues(t, 10, alone.Load())
		assert.Greater(t, together.Load(), int64(400))

		time.Sleep(time.Minute)
		_, before := g.status()
		assert.Less(t, before, 50, "at most two records for each suspect, and one for each range")
		g.mu.Lock()
		g.cutOff = true
		g.mu.Unlock()
		h.add(500)
		time.Sleep(time.Second)
		_, after := g.status()
		assert.EqualValues(t, 1000, h.position())
		assert.Equal(t, before, after, "the crash search must have ended, and write no more records")
	})
}

func TestMessageThatReachesMaxCrashesGoesToOnDeadLetter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := groupWithSuspects()
		g.crashWith(extension.CrashReport{Alone: true, Offset: 25})
		g.crashWith(extension.CrashReport{Alone: true, Offset: 25})
		h := g.start(t, Config[message]{
			MaxCrashes: 2,
			Handler: func(_ context.Context, m *message) error {
				assert.NotEqualValues(t, 25, m.Offset)
				return nil
			},
			OnDeadLetter: func(ctx context.Context, m *message, cause error) error {
				assert.Equal(t, [2]int64{25, 2}, [2]int64{m.Offset, int64(Attempt(ctx))})
				assert.ErrorContains(t, cause, "crashed 2 times")
				return nil
			},
		})
		h.add(50)
		time.Sleep(5 * time.Second)
		assert.EqualValues(t, 50, h.position())
		assert.EqualValues(t, 1, h.runner.Stats().DeadLettered)
	})
}

func TestCrashSuspectCanBeSkippedWhileItsCrashReportIsBeingWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := groupWithSuspects()
		var calls atomic.Int64
		h := g.start(t, Config[message]{MaxCrashes: 2, Handler: func(context.Context, *message) error {
			calls.Add(1)
			return nil
		}})
		h.add(20)
		time.Sleep(time.Second)
		g.mu.Lock()
		g.cutOff = true
		g.mu.Unlock()
		h.add(30)
		time.Sleep(5 * time.Second)
		require.EqualValues(t, 20, calls.Load())
		h.runner.Skip(&h.partition, 20)
		h.partition.Buffer.Exclude(20)
		g.mu.Lock()
		g.cutOff = false
		g.mu.Unlock()
		time.Sleep(5 * time.Second)
		assert.Equal(t, [2]int64{49, 50}, [2]int64{calls.Load(), h.position()})
	})
}

func TestNoCrashReportIsWrittenWithoutMaxCrashes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := groupWithSuspects()
		h := g.start(t, Config[message]{Handler: func(context.Context, *message) error { return nil }})
		h.add(50)
		time.Sleep(time.Second)
		_, written := g.status()
		assert.EqualValues(t, 50, h.position())
		assert.Zero(t, written)
	})
}

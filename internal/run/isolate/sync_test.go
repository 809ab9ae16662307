package isolate

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/window"
)

// outcome is the result of one Sync: whether it wrote a crash report, and whether it woke the waiting calls.
type outcome struct{ wrote, changed bool }

var (
	doesNothing = outcome{}
	writes      = outcome{wrote: true}
	wakes       = outcome{changed: true}
	firstWrite  = outcome{wrote: true, changed: true}
)

// expect calls Sync once for each outcome, and checks that the results match.
func (s *stubWorker) expect(want ...outcome) {
	s.t.Helper()
	var got []outcome
	for range want {
		directives, changed := s.Sync(s.Log, s.now)
		for _, d := range directives {
			if !s.cutOff {
				s.write(lease.Record{Kind: lease.KindDirective, Directive: d})
			}
		}
		got = append(got, outcome{len(directives) > 0, changed})
	}
	require.Equal(s.t, want, got)
}

func TestCallWaitingForACrashReportIsWokenOnlyWhenItMayProceed(t *testing.T) {
	w := afterOneCrash(t)
	require.Equal(t, Wait, w.ask(7))
	w.expect(firstWrite, wakes, doesNothing)
	require.Equal(t, w.claim.Epoch, w.history().Report.Epoch)

	require.Equal(t, Wait, w.ask(7))
	w.expect(writes)
	assert.Equal(t, Start, w.askElsewhere(), "an unconfirmed range must hold back only its own partition")
	w.expect(wakes, doesNothing)
	require.Equal(t, Start, w.ask(7))

	w.now += time.Minute
	w.expect(writes)
	w.now += time.Minute
	w.expect(wakes, doesNothing)
	assert.False(t, w.Active())
}

func TestWaitingCallsAreWokenBeforeAndAfterACrashSuspectRunsAlone(t *testing.T) {
	w := newStubWorker(t, afterTwoCrashes(t))
	w.settle()
	w.next = 7
	require.Equal(t, Wait, w.ask(7))
	assert.True(t, w.Isolating())
	w.expect(writes, wakes, doesNothing)
	require.Equal(t, Start, w.ask(7))
	w.busy = true
	w.expect(doesNothing)
	w.busy = false
	w.expect(wakes)
	assert.False(t, w.Isolating())

	require.Equal(t, Wait, w.ask(7))
	w.expect(wakes) // the suspect's report is still in the coordination topic
	require.Equal(t, Start, w.ask(7))
	w.expect(wakes, writes, wakes, doesNothing)
}

func TestEvictionUnblocksCallsThatWaitedBecauseOfACrashSuspect(t *testing.T) {
	w := newStubWorker(t, afterTwoCrashes(t))
	w.finish(7)
	w.expect(wakes)
	require.Equal(t, Wait, w.askElsewhere())
	w.takeOver()
	w.cutOff = true
	w.expect(firstWrite, doesNothing)
	assert.Equal(t, Start, w.askElsewhere())
}

func TestCrashReportIsRewrittenEachSecondUntilItIsReadBack(t *testing.T) {
	w := afterOneCrash(t)
	w.cutOff = true
	w.expect(firstWrite, doesNothing)
	w.now += time.Second - 1
	w.expect(doesNothing)
	w.now, w.cutOff = w.now+1, false
	w.expect(writes, wakes)
	w.now += time.Minute
	w.expect(doesNothing)
}

func TestOffsetRangeOfACrashReportGrowsWhileCallsAreQuick(t *testing.T) {
	w := afterOneCrash(t)
	w.now = time.Minute
	var next int64
	var lengths []int64
	for _, gap := range []time.Duration{0, 199, 200, 0, 0, 0, 0, 0, 0, 200} {
		w.now += gap * time.Millisecond
		w.finish(next)
		lengths = append(lengths, w.history().Report.Running.To-next)
		next = w.history().Report.Running.To
	}
	assert.Equal(t, []int64{8, 16, 8, 16, 32, 64, 128, 256, 256, 128}, lengths)
}

func TestOffsetRangeOfACrashReportCoversTheCallsThatStillRun(t *testing.T) {
	w := afterOneCrash(t)
	require.Equal(t, Start, w.start(Call{Offset: 3}))
	require.Equal(t, Wait, w.ask(100))
	w.settle()
	assert.Equal(t, window.Range{From: 3, To: 116}, w.history().Report.Running)
}

func TestCrashReportsShareOneCoordinationRecordPerTopicAndTopicID(t *testing.T) {
	part := func(topic string, id byte, number int32, epoch int64) *partition {
		return newPartition(Claim{lease.Key{Topic: topic, Partition: number}, epoch}, lease.TopicID{id}, extension.Crashes{})
	}
	a0, a1, b0, recreated := part("a", 1, 0, 5), part("a", 1, 1, 5), part("b", 1, 0, 4), part("b", 2, 0, 6)
	var want []lease.Directive
	want = append(want, extension.CrashDirectives("a", a0.topicID, []extension.CrashReport{a0.report, a1.report})...)
	want = append(want, extension.CrashDirectives("b", b0.topicID, []extension.CrashReport{b0.report})...)
	want = append(want, extension.CrashDirectives("b", recreated.topicID, []extension.CrashReport{recreated.report})...)
	assert.Equal(t, want, encode([]*partition{recreated, a1, b0, a0}))
}

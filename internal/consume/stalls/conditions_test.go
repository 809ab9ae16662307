package stalls

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
)

// hold keeps a message in flight from one time to another, and returns the causes that the stall
// monitor reports for it meanwhile.
func (f *fakeHost) hold(from, to time.Duration) (causes []extension.Cause) {
	f.deliveries = Deliveries{Held: 1, Oldest: f.parts[0].Buffer.Position(), Since: from}
	for now := from; now < to; now += time.Second {
		f.rounds(now, now)
		for _, c := range f.Conditions() {
			if len(causes) == 0 || causes[len(causes)-1] != c.Cause {
				causes = append(causes, c.Cause)
			}
		}
	}
	return causes
}

func TestApplicationThatCommitsPeriodicallyIsBlamedOnlyWhenOverdue(t *testing.T) {
	for period, learning := range map[time.Duration]int{30 * time.Second: 0, 5 * time.Minute: 2, 12 * time.Minute: 2} {
		f, now := newFakeHost(0), time.Hour
		for flush := range 6 {
			if causes := f.hold(now, now+period); flush >= learning {
				assert.Subset(t, []extension.Cause{extension.CauseUsual}, causes, "flush %d, every %v", flush, period)
			}
			now += period
			_, err := f.parts[0].Buffer.Advance(f.parts[0].Buffer.Position() + 1)
			require.NoError(t, err)
		}
		assert.Contains(t, f.hold(now, now+3*period), extension.CauseOutage, period)
	}
}

func TestUncommittedMessageIsReportedAsOverdueAfterStallTimeout(t *testing.T) {
	usual, overdue := extension.CauseUsual, extension.CauseOutage
	assert.Equal(t, []extension.Cause{usual, overdue}, newFakeHost(10*time.Second).hold(time.Hour, time.Hour+12*time.Second))
	assert.Equal(t, []extension.Cause{usual}, newFakeHost(time.Hour).hold(time.Hour, time.Hour+50*time.Minute))
}

func TestStalledMessageIsReportedSoonerIfLaterMessagesHaveFinished(t *testing.T) {
	m := newFakeHost(0).Monitor
	for wait, want := range map[time.Duration]extension.Cause{5 * time.Second: extension.CausePassed, time.Minute: extension.CauseNone} {
		m.conditions.now = wait
		assert.Equal(t, want, m.judge(&Found{Kind: extension.ConditionStalled, passed: true}))
	}
}

func TestPostponedMessagesHideNoOtherCondition(t *testing.T) {
	f := newFakeHost(0)
	published := func(now time.Duration) extension.Condition {
		postponed := f.parts[0].Condition(now, extension.Condition{Kind: extension.ConditionThrottled, Cause: extension.CauseDelayed})
		f.Check(f.parts, true, now)
		f.UpdateConditions(f.parts, []Found{postponed}, now, time.Unix(0, 0).Add(now))
		first := slices.DeleteFunc(f.Conditions(), func(c extension.Condition) bool { return c.Further })
		require.Len(t, first, 1)
		return first[0]
	}
	first := published(time.Hour)
	assert.Equal(t, extension.CauseDelayed, first.Cause)
	f.deliveries = Deliveries{Held: 1, Since: time.Hour, Calls: true}
	assert.Equal(t, extension.ConditionStalled, published(time.Hour+time.Minute).Kind)
	assert.Len(t, f.Conditions(), 2)
	f.deliveries = Deliveries{}
	assert.Equal(t, first, published(time.Hour+2*time.Minute))
}

func TestTimedOutCallsDoNotRaiseTheStallThreshold(t *testing.T) {
	for timeout, want := range map[time.Duration]time.Duration{10 * time.Second: extension.MinStall, time.Hour: 20 * time.Second} {
		f, now := newFakeHost(0), time.Hour
		for offset := range int64(4) {
			f.deliveries = Deliveries{Held: 1, Oldest: offset, Since: now, Calls: true, Timeout: timeout}
			f.rounds(now, now+9*time.Second)
			now += 10 * time.Second
		}
		assert.Equal(t, want, f.conditions.threshold.At(now), timeout)
	}
}

package stalls

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/sentinel"
	"github.com/kafka-marshal/marshal/internal/window"
)

func TestWatchdogUnsubscribesAHungApplication(t *testing.T) {
	t.Parallel()
	const limit = time.Second
	busy, withdrawn := watchdog{busy: true}, watchdog{busy: true, withdrawn: true}
	onTrial := watchdog{busy: true, trial: trial{unanswered: true}}
	waiting := func(d time.Duration) HangFacts {
		return HangFacts{Others: true, Channel: true, Offered: true, Waited: d}
	}
	group, channel := HangFacts{Others: true}, HangFacts{Others: true, Channel: true}
	for name, tt := range map[string]struct {
		before           watchdog
		polled, inFlight bool
		facts            HangFacts
		now              time.Duration
		want             bool
	}{
		"idle":                        {facts: group, now: time.Hour},
		"first message after idling":  {inFlight: true, facts: group, now: time.Hour},
		"within the limit":            {before: busy, inFlight: true, facts: group, now: limit - 1},
		"hung":                        {before: busy, inFlight: true, facts: group, now: limit, want: true},
		"hung, partition handed over": {before: busy, facts: group, now: limit, want: true},
		"hung and alone":              {before: busy, inFlight: true, now: limit},
		"another goroutine polls":     {before: busy, polled: true, inFlight: true, facts: group, now: limit},
		"may be waiting on a channel": {before: busy, inFlight: true, facts: channel, now: limit},
		"ignores its channel":         {before: busy, facts: HangFacts{Others: true, Channel: true, Offered: true}, now: limit, want: true},
		"still hung":                  {before: withdrawn, facts: group, now: time.Hour, want: true},
		"recovered":                   {before: withdrawn, polled: true, inFlight: true, facts: group},
		"the others have left":        {before: withdrawn},
		"channel, before the trial":   {before: withdrawn, facts: channel, now: 24*time.Second - 1, want: true},
		"channel, trial":              {before: withdrawn, facts: channel, now: 24 * time.Second},
		"channel, trial is needless":  {before: withdrawn, facts: waiting(time.Hour), now: time.Hour, want: true},
		"trial, message just sent":    {before: onTrial, facts: waiting(trialPatience - 1)},
		"trial, message not taken":    {before: onTrial, facts: waiting(trialPatience), want: true},
		"trial, busy with the first":  {before: onTrial, polled: true, inFlight: true, facts: waiting(trialPatience)},
	} {
		w := tt.before
		w.observe(tt.polled, tt.inFlight, tt.now)
		assert.Equal(t, tt.want, w.withdraws(tt.facts, limit, tt.now), name)
	}
}

// A pinned claim stays with its owner during a rebalance, so that its message cannot hang another worker.
func TestStalledClaimIsReleasedOrExemptedFromRebalancing(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		facts         ClaimFacts
		givesUp, pins bool
	}{
		"first timeout":             {facts: ClaimFacts{TimedOut: true, Successor: true}, givesUp: true},
		"first timeout, hung":       {facts: ClaimFacts{TimedOut: true, Successor: true, Withdrawn: true}, givesUp: true},
		"no successor":              {facts: ClaimFacts{TimedOut: true}},
		"no successor, hung":        {facts: ClaimFacts{TimedOut: true, Withdrawn: true}, pins: true},
		"second attempt":            {facts: ClaimFacts{Moved: true}},
		"second attempt, rebalance": {facts: ClaimFacts{Moved: true, Draining: true}},
		"second attempt, undrained": {facts: ClaimFacts{Moved: true, Undrained: true}, pins: true},
		"second timeout":            {facts: ClaimFacts{Moved: true, TimedOut: true, Successor: true}, pins: true},
	} {
		assert.Equal(t, tt.givesUp, tt.facts.GivesUp(), name)
		assert.Equal(t, tt.pins, tt.facts.Pins(), name)
	}
}

// fakeHost is a Host, and the Owner of one partition.
type fakeHost struct {
	*Monitor
	parts      []*Partition
	deliveries Deliveries
	unread     bool
	paused     bool
	stalls     []Stall
}

func newFakeHost(stallTimeout time.Duration) *fakeHost {
	f := new(fakeHost)
	f.Monitor = New(f, Config{StallTimeout: stallTimeout})
	p := &Partition{Owner: f, Key: lease.Key{Topic: "t"}, Buffer: new(fetch.Partition)}
	p.Buffer.Init(fetch.New(context.Background(), fetch.Config{MaxBufferedBytes: 1 << 20}), nil, fetch.Start{Offset: 7, MaxInFlight: 10})
	f.parts = []*Partition{p}
	return f
}

func (f *fakeHost) Deliveries() Deliveries                         { return f.deliveries }
func (f *fakeHost) SecondSince() time.Duration                     { return 0 }
func (f *fakeHost) LastHeld(time.Duration) (window.Delivery, bool) { return window.Delivery{}, false }
func (f *fakeHost) Ignored() (int64, bool)                         { return 0, f.unread }
func (f *fakeHost) GroupPaused() bool                              { return f.paused }
func (f *fakeHost) PausedLocally() bool                            { return false }
func (f *fakeHost) Stalled(_ *Partition, s Stall)                  { f.stalls = append(f.stalls, s) }
func (f *fakeHost) Report(_ string, _ *Partition, s Stall)         { f.stalls = append(f.stalls, s) }
func (f *fakeHost) Warn(text string)                               { f.stalls = append(f.stalls, Stall{Text: text}) }
func (f *fakeHost) Group() Group                                   { return Group{} }
func (f *fakeHost) Clear(string)                                   {}

// rounds runs the monitor's checks once for each second between two times.
func (f *fakeHost) rounds(from, to time.Duration) {
	for now := from; now <= to; now += time.Second {
		f.Check(f.parts, false, now)
		f.UpdateConditions(f.parts, nil, now, time.Unix(0, 0).Add(now))
	}
}

func TestAnUncommittedMessageTimesOutUnlessThePartitionIsPaused(t *testing.T) {
	f := newFakeHost(5 * time.Second)
	f.deliveries = Deliveries{Held: 1, Oldest: 7, Since: time.Second}
	f.rounds(time.Second, 5*time.Second)
	assert.Zero(t, f.parts[0].StalledFor(5*time.Second))
	f.rounds(6*time.Second, 6*time.Second)
	_, facts := f.Deciding(f.parts, Moves{f.parts[0].Key: {Offset: 7}}, false)
	assert.Equal(t, ClaimFacts{TimedOut: true, Moved: true}, facts)

	f.NoteHang(f.HangOf(f.parts[0], 6*time.Second))
	assert.ErrorIs(t, f.Problem(6*time.Second), sentinel.ErrStalled)
	f.Touch()
	assert.NoError(t, f.Problem(6*time.Second))

	f.paused = true
	f.rounds(7*time.Second, time.Minute)
	assert.Zero(t, f.parts[0].StalledFor(time.Minute))
}

// The monitor's checks can be further apart than StallTimeout, and the Marshaler's loop calls CheckHang between them.
func TestTimeSinceTheLastCheckDoesNotCountAsAHang(t *testing.T) {
	f := newFakeHost(100 * time.Millisecond)
	others := func() HangFacts { return HangFacts{Others: true} }
	f.deliveries = Deliveries{Held: 1, Oldest: 7, Since: time.Second}
	f.Asking.Add(1)
	f.rounds(time.Second, time.Second)
	require.False(t, f.CheckHang(others, 1500*time.Millisecond), "the application is waiting for a message")

	f.Asking.Add(-1)
	f.rounds(2*time.Second, 2*time.Second)
	assert.True(t, f.CheckHang(others, 2*time.Second))
}

func TestWithoutStallTimeoutAnUncommittedMessageIsOnlyLoggedEveryMinute(t *testing.T) {
	f := newFakeHost(0)
	f.deliveries = Deliveries{Held: 1, Oldest: 7, Since: time.Second}
	f.rounds(time.Second, 90*time.Second)
	assert.Len(t, f.stalls, 2)
	assert.Zero(t, f.parts[0].StalledFor(90*time.Second))
	assert.NoError(t, f.Problem(90*time.Second))
}

func TestConditionKeepsItsStartTimeUntilAFailureReplacesIt(t *testing.T) {
	f := newFakeHost(0)
	f.unread = true
	f.rounds(time.Second, 3*time.Second)
	assert.Empty(t, f.Conditions())
	f.rounds(4*time.Second, 9*time.Second)
	require.Len(t, f.Conditions(), 1)
	assert.Equal(t, extension.ConditionUnread, f.Conditions()[0].Kind)
	assert.EqualValues(t, 1000, f.Conditions()[0].Since)

	failure := f.parts[0].Condition(0, extension.Condition{Kind: extension.ConditionFailed})
	f.UpdateConditions(f.parts, []Found{failure}, 10*time.Second, time.Unix(10, 0))
	assert.Equal(t, extension.ConditionFailed, f.Conditions()[0].Kind)
}

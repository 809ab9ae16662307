package flow

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// travel reports one request and its outcome to a Travels, and returns the message's updated history.
// Travels finds the messages that are suspected of crashing the service of an earlier owner as well as
// this one. Origin.Inherited marks a partition that came from a forwarder whose service was down.
func travel(t *Travels, o Origin, h History, outcome Outcome, now time.Duration) History {
	v := Verdict{Action: KeyWaits, History: h}
	if outcome == Accepted {
		v.Action = Commit
	}
	var reach Reach
	if outcome == Down {
		reach = Reach{Down: true, Since: now}
	}
	return t.End(o, t.Start(o, now), Result{Outcome: outcome}, v, reach, now).History
}

func TestMessagesAreSuspectedOfCrashesOnlySoonAfterAFailover(t *testing.T) {
	travels, offset := NewTravels(256), int64(0)
	breaks := func(inherited bool, token int64, now time.Duration) bool {
		offset++
		return travel(travels, Origin{Offset: offset, Token: token, Inherited: inherited}, History{}, Broken, now).IsSuspect()
	}
	assert.False(t, breaks(false, 1, 0))
	assert.True(t, breaks(true, 2, 0))
	assert.True(t, breaks(true, 2, time.Hour), "the message should be a suspect until the service has survived a request")

	assert.True(t, breaks(true, 3, 2*time.Hour))
	travel(travels, Origin{Token: 3, Inherited: true}, History{}, Accepted, 2*time.Hour)
	assert.True(t, breaks(true, 3, 2*time.Hour+firstPeriod/2))
	assert.False(t, breaks(true, 3, 2*time.Hour+firstPeriod))
}

// A forwarder that dies with its service cannot report that the service is down, so its partitions are not marked
// as inherited. Without this rule, a message could crash two services in turn for ever.
func TestMessageThatBreaksConnectionsUnderTwoClaimsIsACrashSuspect(t *testing.T) {
	travels := NewTravels(2)
	breaks := func(offset, token int64) bool {
		return travel(travels, Origin{Offset: offset, Token: token}, History{}, Broken, 0).IsSuspect()
	}
	for offset := range int64(1000) {
		assert.False(t, breaks(offset, 1))
		assert.False(t, breaks(offset, 1))
	}
	assert.True(t, breaks(995, 2))
	assert.LessOrEqual(t, len(travels.recent)+len(travels.earlier), 16)
}

func TestCrashSuspicionEndsWhenServiceSurvivesTheMessage(t *testing.T) {
	travels, o := NewTravels(2), Origin{Inherited: true}
	h := travel(travels, o, History{}, Failed, 0)
	assert.False(t, h.IsSuspect())
	h = travel(travels, o, h, Down, 0)
	assert.True(t, h.IsSuspect())
	assert.False(t, travel(travels, o, h, Rejected, 0).IsSuspect())
}

func TestFailedMessageIsSuspectedOnlyIfTheServiceCrashesSoonAfter(t *testing.T) {
	const second = time.Second
	for _, c := range []struct {
		outcome           Outcome
		takes, lastBlamed time.Duration
	}{{Failed, second, 9 * second}, {Failed, 20 * second, 24 * second}, {TimedOut, timeout, 34 * second}} {
		for _, crash := range []Outcome{Broken, Down} {
			travels, o := NewTravels(2), Origin{Inherited: true}
			h := travels.End(o, travels.Start(o, 0), Result{Outcome: c.outcome}, Verdict{}, Reach{}, c.takes).History
			assert.True(t, travel(travels, o, h, crash, c.lastBlamed).IsSuspect(), "%+v", c)
			assert.False(t, travel(travels, o, h, crash, c.lastBlamed+second).IsSuspect(), "%+v", c)
		}
	}
}

func TestCrashSuspectThatKeepsFailingWithoutCrashIsCleared(t *testing.T) {
	travels, h := NewTravels(2), History{journey: journey{travelled: true}}
	fails := func(upSince, now time.Duration) bool {
		h = travels.End(Origin{}, false, Result{Outcome: Failed}, Verdict{History: h}, Reach{Since: upSince}, now).History
		return h.IsSuspect()
	}
	assert.True(t, fails(time.Minute, 2*time.Minute))
	assert.True(t, fails(3*time.Minute, 4*time.Minute), "the message should stay a suspect, because the service has restarted")
	assert.True(t, fails(3*time.Minute, 4*time.Minute+aftermath))
	assert.False(t, fails(3*time.Minute, 5*time.Minute))
}

// A message is blamed for crashes only if the service has worked for others. If no other messages are
// left, responses from before the first crash suffice, but only for one dead letter.
func TestOnlyOneMessageIsBlamedForCrashesUntilServiceRespondsAgain(t *testing.T) {
	c := New(defaults)
	crashes := func() (deadLetter bool) {
		h := History{journey: journey{travelled: true}}
		for range 50 {
			if send(c, &h, Broken, 0).Action == DeadLetter {
				return true
			}
		}
		return false
	}
	assert.False(t, crashes(), "no message should be blamed if the service has never worked")
	send(c, new(History), Accepted, 0)
	suspect := History{journey: journey{travelled: true}}
	for range 50 {
		send(c, new(History), Broken, 0)
		assert.Equal(t, KeyWaits, send(c, &suspect, Broken, 0).Action, "the suspect should not be blamed while other messages break connections too")
	}
	assert.True(t, crashes())
	assert.False(t, crashes())
}

package flow

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestAnOpenPortEndsEachOutageLaterUntilTheServiceResponds(t *testing.T) {
	c, now := New(defaults), time.Duration(0)
	outage := func() time.Duration {
		began := now
		for c.Checked(NoConnection, now, now); c.Reach().Down && now-began < time.Hour; c.Checked(NoResponse, now, now) {
			now += time.Second
		}
		assert.Equal(t, now, c.Reach().Since)
		return now - began
	}
	for _, minutes := range []time.Duration{1, 2, 4, 8, 8} {
		assert.Equal(t, minutes*time.Minute, outage())
	}
	send(c, new(History), Accepted, now)
	assert.Equal(t, time.Minute, outage())
}

// The crash itself may have ended that wait.
func TestAWaitThatEndsAfterTheMinuteDoesNotEndTheOutage(t *testing.T) {
	c := New(defaults)
	c.Checked(NoConnection, 0, 0)
	c.Checked(NoResponse, 50*time.Second, 70*time.Second)
	assert.True(t, c.Reach().Down)
}

func TestAnOpenPortMeansNothingWhileMessagesGetNoResponse(t *testing.T) {
	for _, outcome := range []Outcome{TimedOut, Broken} {
		c := New(defaults)
		isDownAt := func(now time.Duration) bool {
			c.Checked(NoResponse, now, now)
			return c.Reach().Down
		}
		c.Checked(NoConnection, 0, 0)
		send(c, new(History), outcome, 30*time.Second)
		assert.True(t, isDownAt(time.Minute))
		assert.False(t, isDownAt(90*time.Second))

		send(c, new(History), outcome, 2*time.Minute)
		assert.True(t, c.Reach().Down, "the outage has ended too soon")

		send(c, new(History), Accepted, 3*time.Minute)
		send(c, new(History), outcome, 4*time.Minute)
		assert.False(t, c.Reach().Down, "the service has responded")
	}
}

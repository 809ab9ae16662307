package marshal

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// waitForTopicClaims reads TopicClaims until it reports exactly the given topics.
func waitForTopicClaims(t *testing.T, c *Consumer, topics ...string) {
	t.Helper()
	want := map[string]bool{}
	for _, topic := range topics {
		want[topic] = true
	}
	eventually(t, "TopicClaims to report exactly the expected topics", func() bool {
		select {
		case got, open := <-c.TopicClaims():
			require.True(t, open)
			if !assert.ObjectsAreEqual(want, got) {
				return false
			}
			now, err := c.GetCurrentTopicClaims()
			require.NoError(t, err)
			return assert.ObjectsAreEqual(want, now)
		default:
			return false
		}
	})
}

func TestTopicClaimsTracksOwnedTopics(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		whole := ConsumerOptions{ClaimEntireTopic: true, RestartGrace: time.Minute}
		m1 := b.marshaler("a")
		c1 := b.consumer(m1, whole, "t", "u")
		waitForTopicClaims(t, c1, "t", "u")
		m2 := b.marshaler("b", shortLease)
		c2 := b.consumer(m2, whole, "t", "u")
		var one, other string
		eventually(t, "one topic each", func() bool {
			first, err := c1.GetCurrentTopicClaims()
			require.NoError(t, err)
			second, err := c2.GetCurrentTopicClaims()
			require.NoError(t, err)
			for topic := range first {
				one = topic
			}
			for topic := range second {
				other = topic
			}
			return len(first) == 1 && len(second) == 1 && one != other
		})
		waitForTopicClaims(t, c1, one)
		waitForTopicClaims(t, c2, other)

		// The second member loses its claim, and then rejoins.
		m2.group.mu.Lock()
		m2.end("forced by the test")
		m2.group.mu.Unlock()
		waitForTopicClaims(t, c2)
		m2.group.mu.Lock()
		m2.rejoin()
		m2.group.mu.Unlock()
		require.True(t, c1.Terminate(true))
		assert.Empty(t, <-c1.TopicClaims(), "the last map must be empty")
		_, open := <-c1.TopicClaims()
		assert.False(t, open)
		waitForTopicClaims(t, c2, "t", "u")

		// After Terminate(false), the topics stay claimed.
		require.True(t, c2.Terminate(false))
		_, open = <-c2.TopicClaims()
		assert.False(t, open, "the channel must close without another map")
		kept, err := c2.GetCurrentTopicClaims()
		require.NoError(t, err)
		assert.Equal(t, map[string]bool{"t": true, "u": true}, kept)
	})
}

func TestTopicClaimsReplacesAnUnreadMapWithTheLatest(t *testing.T) {
	tc, valid := newTopicClaims(), func() bool { return true }
	tc.set(map[string]bool{})
	select {
	case <-tc.channel:
		assert.Fail(t, "received a map although nothing has changed")
	default:
	}
	tc.set(map[string]bool{"t": true})
	tc.set(map[string]bool{"t": true, "u": true})
	got := <-tc.channel
	assert.Equal(t, map[string]bool{"t": true, "u": true}, got)
	got["mine"] = true
	assert.NotContains(t, tc.get(valid), "mine", "the application must get its own copy")
	tc.get(valid)["mine"] = true
	assert.NotContains(t, tc.get(valid), "mine")
}

// After a freeze, the application can run before any of Marshal's goroutines.
func TestGetCurrentTopicClaimsChecksTheLeaseAtTheCall(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a", shortLease)
		c := b.consumer(m, ConsumerOptions{ClaimEntireTopic: true}, "t")
		waitForTopicClaims(t, c, "t")
		m.group.mu.Lock()
		m.cluster.clock.WallOffset.Add(int64(testTTL))
		listed, err := c.GetCurrentTopicClaims()
		m.group.mu.Unlock()
		require.NoError(t, err)
		assert.Empty(t, listed)
	})
}

package test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestTopicClaimsIsEmptyWithoutClaimEntireTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		eventually(t, "all partitions", func() bool { return claimCount(m) == 4 })
		_, err := c.GetCurrentTopicClaims()
		require.ErrorContains(t, err, "ClaimEntireTopic")
		select {
		case <-c.TopicClaims():
			assert.Fail(t, "TopicClaims must stay empty until it is closed")
		default:
		}
		m.Terminate()
		_, open := <-c.TopicClaims()
		assert.False(t, open)
	})
}

var wholeTopics = marshal.ConsumerOptions{ClaimEntireTopic: true}

// topicWatcher holds the latest map that a consumer has sent on TopicClaims.
type topicWatcher struct {
	*marshal.Consumer
	t      *testing.T
	latest map[string]bool
}

// lists reports whether the consumer lists a topic. Its channel and GetCurrentTopicClaims must agree.
func (w *topicWatcher) lists(topic string) bool {
	synctest.Wait()
	select {
	case w.latest = <-w.TopicClaims():
	default:
	}
	current, err := w.GetCurrentTopicClaims()
	require.NoError(w.t, err)
	require.Equal(w.t, current[topic], w.latest[topic], "GetCurrentTopicClaims and TopicClaims")
	return current[topic]
}

func (b *testEnv) watchTopics(t *testing.T, client string, topics ...string) *topicWatcher {
	return &topicWatcher{Consumer: b.consumer(b.marshaler(client), wholeTopics, topics...), t: t}
}

func TestTopicIsListedOnlyWhileTheLeaseIsValid(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		owner := b.watchTopics(t, "a", "t")
		eventually(t, "the topic", func() bool { return owner.lists("t") })
		cut := b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Cut})
		time.Sleep(testTTL)
		assert.False(t, owner.lists("t"))
		cut.Remove()
		eventually(t, "the lease", func() bool { synctest.Wait(); return leaseValid(owner.Marshaler()) })
		assert.True(t, owner.lists("t"))

		standby := b.watchTopics(t, "b", "t")
		b.Crash(owner.Marshaler())
		eventually(t, "the takeover", func() bool { return standby.lists("t") })
		assert.False(t, owner.lists("t"))
	})
}

// The old owner reads its Release later than the new one.
func TestTopicIsNotListedTwiceInAHandover(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		first := b.watchTopics(t, "a", "t", "u")
		eventually(t, "both topics", func() bool { return first.lists("t") && first.lists("u") })
		b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Reads, Do: testutil.DelayAnswers, Delay: 100 * time.Millisecond})
		second := b.watchTopics(t, "b", "t", "u")
		eventually(t, "the handover", func() bool { return second.lists("t") || second.lists("u") })
		assert.NotEqual(t, first.lists("t"), second.lists("t"))
		assert.NotEqual(t, first.lists("u"), second.lists("u"))
	})
}

func TestNoTopicIsListedTwiceUnderRandomFaults(t *testing.T) {
	for seed := range rounds.Count(100, 1) {
		simulateSubtest(t, fmt.Sprint("seed ", seed), func(t *testing.T) {
			random, topics := rand.New(rand.NewPCG(seed, 0)), []string{"t", "u", "v"}
			duration := func() time.Duration { return time.Duration(math.Pow(10, 7+2.7*random.Float64())) } // 10 ms to 5 s
			b := newEnv(t, topics...)
			var workers []*topicWatcher
			for i := range 3 {
				workers = append(workers, b.watchTopics(t, fmt.Sprint("w", i), topics...))
			}
			owners := func(topic string) (n int) {
				for _, w := range workers {
					if w.lists(topic) {
						n++
					}
				}
				return n
			}
			var stopping sync.WaitGroup
			for range 12 {
				w := workers[random.IntN(len(workers))]
				fault := testutil.Fault{Client: w.Marshaler().ClientID(), Delay: duration()}
				fault.Do = []testutil.Effect{testutil.Cut, testutil.Freeze, testutil.DelayAnswers}[random.IntN(3)]
				fault.Keys = [][]kmsg.Key{nil, testutil.Reads, testutil.Writes}[random.IntN(3)]
				time.AfterFunc(duration(), b.Faults().Add(fault).Remove)
				if random.IntN(3) == 0 { // a deploy
					stopping.Go(w.Marshaler().Terminate)
					workers = append(workers, b.watchTopics(t, fmt.Sprint("w", len(workers)), topics...))
				}
				for end := time.Now().Add(duration()); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
					for _, topic := range topics {
						require.LessOrEqual(t, owners(topic), 1, topic)
					}
				}
			}
			stopping.Wait()
			eventually(t, "an owner of each topic", func() bool { return owners("t") == 1 && owners("u") == 1 && owners("v") == 1 })
			b.Faults().Clear()
		})
	}
}

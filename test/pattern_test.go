package test

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func byPattern(pattern string) marshal.ConsumerOptions {
	return marshal.ConsumerOptions{TopicPattern: regexp.MustCompile(pattern)}
}

func awaitTopics(t *testing.T, c *marshal.Consumer, want ...string) {
	t.Helper()
	eventually(t, "the subscription to change", func() bool { return slices.Equal(c.Topics(), want) })
}

// hideFromListing removes a topic from the metadata responses that list all topics, and counts them.
func (b *testEnv) hideFromListing(topic string) (listings *atomic.Int32, show func()) {
	listings = new(atomic.Int32)
	named := func(name string) func(kmsg.MetadataResponseTopic) bool {
		return func(t kmsg.MetadataResponseTopic) bool { return t.Topic != nil && *t.Topic == name }
	}
	return listings, b.OnResponse(func(r kmsg.Response) {
		if r, ok := r.(*kmsg.MetadataResponse); ok && len(r.Topics) > 1 && slices.ContainsFunc(r.Topics, named(marshal.MarshalTopic)) {
			r.Topics = slices.DeleteFunc(r.Topics, named(topic))
			listings.Add(1)
		}
	})
}

func TestTopicPatternFollowsTopicCreationAndDeletion(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, whole := range []bool{false, true} {
			b := newEnv(t, "other")
			m, options := b.marshaler("a"), byPattern(`^in\.`)
			options.ClaimEntireTopic = whole
			c := b.consumer(m, options)
			read, events := collect(t, c), listen(t, c)
			assert.Empty(t, c.Topics())
			healthy(t, c)

			b.CreateFilled("in.a", 3)
			eventually(t, "the new topic's messages", func() bool { return read.Count() == 3 })
			assert.Equal(t, "in.a", events.Wait(t, marshal.TopicChanged).Topic)

			require.NoError(t, b.DeleteTopic("in.a"))
			awaitTopics(t, c)
			eventually(t, "the release", func() bool { return claimCount(m) == 0 })
			healthy(t, c)

			b.CreateFilled("in.a", 4)
			eventually(t, "the re-created topic's messages", func() bool { return read.Count() == 7 })
			assert.Equal(t, []int64{0, 1, 2, 0, 1, 2, 3}, read.Offsets("in.a", 0))
			require.NoError(t, c.Close(within(t, patience)))
		}
	})
}

func TestTopicPatternReadsATopicRecreatedWhileTheDeletedOneDrains(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, options := newEnv(t), byPattern(`^in$`)
		options.DrainTimeout = time.Minute
		b.CreateFilled("in", 2)
		c := b.consumer(b.marshaler("a"), options)
		testenv.FetchUncommitted(t, c, 2)
		require.NoError(t, b.DeleteTopic("in"))
		awaitTopics(t, c)
		b.CreateFilled("in", 3)
		read := collect(t, c)
		eventually(t, "the whole new topic", func() bool { return slices.Equal(read.Offsets("in", 0), []int64{0, 1, 2}) })
	})
}

func TestTopicPatternSkipsInternalAndAlreadyConsumedTopics(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "a", "b", "taken", "__remote_log_metadata")
		m := b.marshaler("a", marshal.WithTopic("coordination"))
		other := b.consumer(m, marshal.ConsumerOptions{}, "taken")
		c := b.consumer(m, byPattern(`.*`), "b", "missing")
		assert.Equal(t, []string{"b", "missing", "a"}, c.Topics())

		_, err := m.NewConsumer([]string{"a"}, marshal.ConsumerOptions{})
		require.ErrorIs(t, err, marshal.ErrAlreadyConsuming)

		other.Terminate(false)
		awaitTopics(t, c, "b", "missing", "a", "taken")
		eventually(t, "every partition to be read", func() bool { return len(ownedPartitions(c)) == 12 })
	})
}

func TestTopicPatternSkipsTheDeadLetterTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("in", 3)
		b.CreateFilled("in.dlq", 5)
		m := b.marshaler("a")
		c := b.consumer(m, byPattern(`^in`))
		eventually(t, "both topics to be fetched before Run", func() bool { return c.Lag() == 8 })

		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		done := make(chan error, 1)
		go func() {
			done <- c.Run(ctx, func(_ context.Context, msg *marshal.Message) error {
				assert.NotEqual(t, "in.dlq", msg.Topic)
				return marshal.Permanent(errors.New("rejected"))
			}, marshal.RunOptions{DeadLetterTopic: "in.dlq"})
		}()
		b.CreateFilled("in.later", 1)
		awaitTopics(t, c, "in", "in.later")
		eventually(t, "four dead letters", func() bool { return c.Stats().DeadLettered == 4 && claimCount(m) == 2 })
		cancel()
		require.NoError(t, <-done)
	})
}

func TestTopicPatternReadsNewTopicsFromTheirStart(t *testing.T) {
	for name, start := range map[string]marshal.StartOffset{"latest": marshal.StartLatest, "time": marshal.StartAt(time.Now().Add(time.Hour))} {
		for _, finder := range []string{"running member", "new member", "restarted member"} {
			simulateSubtest(t, name+"/"+finder, func(t *testing.T) {
				b, options := newEnv(t), byPattern(`^in\.`)
				options.StartOffset = start
				b.CreateFilled("in.old", 5)
				_, show := b.hideFromListing("in.new")
				first := options
				if finder == "new member" {
					first.WatchInterval, first.MaximumClaims = time.Hour, 1
				}
				m := b.marshaler("a")
				c := b.consumer(m, first)
				b.WaitCommitted("in.old", 0, 5)
				b.CreateFilled("in.new", 3)
				if finder == "restarted member" {
					m.Terminate()
				}
				show()
				if finder != "running member" {
					c = b.consumer(b.marshaler("b"), options)
				}
				read := collect(t, c)
				eventually(t, "the new topic", func() bool { return slices.Equal(read.Offsets("in.new", 0), []int64{0, 1, 2}) })
				assert.Empty(t, read.Offsets("in.old", 0))
			})
		}
	}
}

func TestTopicPatternMatchFoundByOneMemberReachesTheOthers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, options := newEnv(t), byPattern(`^in$`)
		quick, slow := b.marshaler("quick"), b.marshaler("slow")
		b.consumer(quick, options)
		options.WatchInterval = time.Hour
		b.consumer(slow, options)
		require.NoError(t, b.CreateTopic("in", 4, nil))
		waitForBalance(t, 4, quick, slow)
	})
}

func TestTopicPatternDropsAnUnlistedTopicOnlyIfADirectLookupConfirmsIt(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "in")
		c := b.consumer(b.marshaler("a"), byPattern(`^in$`))
		listings, show := b.hideFromListing("in")
		eventually(t, "three stale listings", func() bool { return listings.Load() >= 3 })
		assert.Equal(t, []string{"in"}, c.Topics())

		allow := b.OnResponse(func(r kmsg.Response) {
			if r, ok := r.(*kmsg.MetadataResponse); ok && len(r.Topics) == 1 && *r.Topics[0].Topic == "in" {
				r.Topics[0].ErrorCode, r.Topics[0].Partitions = kerr.TopicAuthorizationFailed.Code, nil
			}
		})
		awaitTopics(t, c)
		healthy(t, c)
		allow()
		show()
		awaitTopics(t, c, "in")
	})
}

func TestTopicPatternReportsAFailureToListTopics(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		c := b.consumer(b.marshaler("a"), byPattern(`^in$`))
		fault := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.Metadata}, Do: testutil.Cut})
		require.EventuallyWithT(t, func(t *assert.CollectT) {
			assert.ErrorContains(t, c.Healthy(), "cannot list the topics")
		}, patience, 20*time.Millisecond)
		fault.Remove()
		healthy(t, c)
	})
}

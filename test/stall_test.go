package test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

// An application that has stopped reading has no messages in flight, so it could be mistaken for an idle one.
func TestHealthyReportsAStallIfTheApplicationStopsReading(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		m := b.marshaler("a", unhurried)
		heard := listen(t, m)
		// A shorter StallTimeout would not make Healthy report the stall sooner, and could expire while
		// a message is in flight.
		c := b.consumer(m, marshal.ConsumerOptions{StallTimeout: problems.LastsAfter, CommitInterval: 20 * time.Millisecond}, "t")
		read := func() {
			msg, err := c.FetchMessage(within(t, patience))
			require.NoError(t, err)
			require.NoError(t, msg.Commit())
		}
		read()
		assert.NoError(t, m.Healthy())
		eventually(t, "Healthy to report the stall", func() bool { return errors.Is(c.Healthy(), marshal.ErrStalled) })
		assert.ErrorContains(t, c.Healthy(), "the application is not reading: messages of t/0 have been ready for")
		heard.Wait(t, marshal.ClaimStalled)
		assert.Len(t, heard.Of(marshal.ClaimStalled), 1)
		assert.Equal(t, 1, claimCount(m), "a consumer that stops reading must keep its partition")
		read()
		eventually(t, "Healthy to recover", func() bool { return c.Healthy() == nil })
		for range 8 {
			read()
		}
		ctx := within(t, 3*time.Second)
		_, err := c.FetchMessage(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		assert.NoError(t, c.Healthy(), "a consumer with no waiting messages must be healthy")
	})
}

// A message that no worker can handle moves once. Its second owner keeps the partition and logs a warning.
func TestStallTimeoutMovesAPoisonMessageOnlyOnce(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, whole := range []bool{false, true} {
			for n := 2; n <= 3; n++ {
				b := newEnv(t)
				require.NoError(t, b.CreateTopic("t", 2, nil))
				b.ProduceNumbered("t", 2, 0, 20)
				logs := map[string]*testenv.Logs{}
				o := stallOptions
				o.ClaimEntireTopic = whole
				var ms []*marshal.Marshaler
				var ks []*testenv.Collector
				poison := func(m *marshal.Message) bool { return m.Partition == 0 && m.Offset == 7 }
				for i := range n {
					log, seen := testenv.CaptureLogs(t)
					m := b.marshaler(string(rune('a'+i)), unhurried, marshal.WithLogger(log))
					logs[m.ClientID()] = seen
					ms = append(ms, m)
					ks = append(ks, collectBut(t, b.consumer(m, o, "t"), poison))
				}
				key := int32(0)
				if whole {
					key = -1
				}
				var at marshal.KeyState
				eventually(t, "the second owner to log that it keeps the partition", func() bool {
					for _, m := range ms {
						if logs[m.ClientID()].Has("warning", "another member already stalled") {
							at = partitionState(m, "t", key)
							return at.Client == m.ClientID() && partitionState(ms[0], "t", key).Epoch == at.Epoch
						}
					}
					return false
				})
				given := func() (times int) {
					for _, l := range logs {
						for _, line := range l.Lines() {
							if strings.HasPrefix(line, "warning") && strings.Contains(line, "t/0: offset 7 is still uncommitted after") &&
								!strings.Contains(line, "so the partition stays here") {
								times++
							}
						}
					}
					return times
				}
				eventually(t, "the previous owner's warning", func() bool { return given() > 0 })
				assert.Equal(t, 1, given(), "%d members, whole %t", n, whole)
				eventually(t, "the other messages are handled", func() bool {
					got := map[int64]bool{}
					for _, k := range ks {
						for _, offset := range k.Offsets("t", 1) {
							got[offset] = true
						}
					}
					return len(got) == 20
				})
				testenv.WaitTicks(t, 20, stallOptions.StallTimeout/5)
				assert.Equal(t, at.Epoch, partitionState(ms[0], "t", key).Epoch, "the partition must not move again")
				for _, k := range ks {
					k.Stop()
				}
				for _, m := range ms {
					m.Terminate()
				}
			}
		}
	})
}

// One member never commits. It releases each of its partitions once, and the other member handles them.
func TestStallTimeoutMovesPartitionsToAHealthyMember(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, whole := range []bool{false, true} {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("t", 4, nil))
			require.NoError(t, b.CreateTopic("u", 4, nil))
			b.ProduceNumbered("t", 4, 0, 10)
			b.ProduceNumbered("u", 4, 0, 10)
			log, seen := testenv.CaptureLogs(t)
			o := stallOptions
			o.ClaimEntireTopic = whole
			sick, well := b.marshaler("sick", unhurried, marshal.WithLogger(log)), b.marshaler("well", unhurried, marshal.WithLogger(log))
			var hung atomic.Int32
			collectBut(t, b.consumer(sick, o, "t", "u"), func(*marshal.Message) bool { hung.Add(1); return true })
			eventually(t, "the sick member to receive a message", func() bool { return hung.Load() > 0 })
			o.StallTimeout, o.DrainTimeout = patience, patience // Give the healthy member long timeouts, so that a late commit causes neither a stall nor a redelivery.
			k := collect(t, b.consumer(well, o, "t", "u"))
			eventually(t, "the healthy member to handle all messages", func() bool { return k.Count() >= 80 })
			end := 10
			for ; claimCount(well) < claimsOfTwoTopics(whole); end++ { // balancing may have moved idle partitions back, so make those stall too
				require.Less(t, end, 20)
				b.ProduceNumbered("t", 4, end, 1)
				b.ProduceNumbered("u", 4, end, 1)
				eventually(t, "the healthy member to handle the new messages", func() bool { return k.Count() >= 8*(end+1) })
			}
			assert.True(t, seen.WaitFor("warning", "releasing the partition to well"))
			assert.LessOrEqual(t, seen.Count("warning", "releasing the partition to well"), claimsOfTwoTopics(whole), "each partition may be released only once")
			assert.False(t, seen.Has("warning", "releasing the partition to sick"))
			for p := range int32(4) {
				assert.Equal(t, upTo(int64(end)), k.Offsets("t", p), "delivery must resume at the first uncommitted message")
				b.WaitCommitted("t", p, int64(end))
			}
			sick.Terminate()
			well.Terminate()
		}
	})
}

// claimsOfTwoTopics returns how many claims cover two topics of four partitions each.
func claimsOfTwoTopics(whole bool) int {
	if whole {
		return 2
	}
	return 8
}

// A slow partition is not stalled, because StallTimeout applies to each message separately.
func TestStallTimeoutIgnoresASlowPartitionThatMakesProgress(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 30)
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log))
		o := stallOptions
		o.StallTimeout = time.Second
		c := b.consumer(m, o, "t")
		ctx := within(t, patience)
		var all []*marshal.Message
		for range 30 {
			msg, err := c.FetchMessage(ctx)
			require.NoError(t, err)
			all = append(all, msg)
		}
		for _, msg := range all { // takes 1.5 s in total, 50 ms for each message
			testenv.WaitTicks(t, 1, 50*time.Millisecond)
			require.NoError(t, msg.Commit())
		}
		assert.False(t, seen.Has("warning", "is still uncommitted"))
	})
}

func TestStallTimeoutIsOffByDefault(t *testing.T) {
	assert.Zero(t, marshal.NewConsumerOptions().StallTimeout)
	assert.Error(t, marshal.ConsumerOptions{StallTimeout: time.Millisecond}.Validate())
	assert.Error(t, marshal.ConsumerOptions{StallTimeout: 2 * time.Hour}.Validate())
	assert.NoError(t, marshal.ConsumerOptions{StallTimeout: time.Second}.Validate())
}

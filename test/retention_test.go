package test

import (
	"encoding/binary"
	"fmt"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// These tests cover partitions whose contents do not match the committed offsets. The partition was
// truncated or re-created, or has gaps, or has offsets that are never delivered.

// Retention deletes messages that a stalled consumer has not read. The consumer resumes at the earliest
// remaining offset, keeps its claim, and reports the loss once. The policies ResetToLatest and
// FailOutOfRange are covered by TestOnOutOfRangeResetsToEarliestOrLatestOrFails.
func TestFallingBehindRetentionIsReportedOnceAndConsumingResumes(t *testing.T) {
	for _, way := range []string{"channel", "fetch"} {
		simulateSubtest(t, way, func(t *testing.T) {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("t", 1, nil))
			for range 100 { // batches of ten, of which only a few fit into the prefetch buffer
				_, err := b.Fill("t", 0, 10, 100)
				require.NoError(t, err)
			}
			log, seen := testenv.CaptureLogs(t)
			p, q := b.marshaler("p", unhurried, marshal.WithLogger(log)), b.marshaler("q", unhurried)
			o := marshal.ConsumerOptions{MaxBytes: 1 << 10, MaxBufferedBytes: 2 << 10, MaxInFlight: 10, CommitInterval: 20 * time.Millisecond}
			c := b.consumer(p, o, "t")
			heard := listen(t, c)
			eventually(t, "the partition", func() bool { return claimCount(p) == 1 })
			idle := collect(t, b.consumer(q, o, "t"))
			ch := make(<-chan *marshal.Message)
			if way == "channel" {
				ch = c.ConsumeChannel()
			}
			read := func() *marshal.Message {
				if way == "channel" {
					msg, open := <-ch
					require.True(t, open)
					require.NotNil(t, msg)
					return msg
				}
				msg, err := c.FetchMessage(within(t, patience))
				require.NoError(t, err)
				return msg
			}
			var held []*marshal.Message
			for range 10 { // the consumer stalls at MaxInFlight
				held = append(held, read())
			}
			epoch := partitionState(p, "t", 0).Epoch
			require.NoError(t, b.DeleteRecords("t", 0, 500))
			for _, msg := range held {
				require.NoError(t, msg.Commit())
			}
			last := int64(9)
			var gaps [][2]int64
			began := time.Now()
			for last < 999 {
				msg := read()
				if msg.Offset != last+1 {
					gaps = append(gaps, [2]int64{last + 1, msg.Offset})
					assert.Less(t, time.Since(began), 2*time.Second)
				}
				last = msg.Offset
				require.NoError(t, msg.Commit())
			}
			require.Len(t, gaps, 1)
			assert.EqualValues(t, 500, gaps[0][1])
			heard.Wait(t, marshal.OffsetChanged)
			changed := heard.Of(marshal.OffsetChanged)
			require.Len(t, changed, 1, "expected one OffsetChanged event")
			assert.EqualValues(t, 500, changed[0].Offset)
			text := fmt.Sprintf("offset %d of t/0 is no longer in the log; skipping to 500", gaps[0][0])
			assert.Contains(t, changed[0].Text, text, "the event must name both ends of the gap")
			eventually(t, "one warning", func() bool { return seen.Count("warning", text) == 1 })
			assert.Equal(t, epoch, partitionState(p, "t", 0).Epoch, "the consumer must keep its claim")
			assert.Empty(t, heard.Of(marshal.ClaimLost, marshal.ClaimReleased, marshal.PartitionFailed))
			assert.Zero(t, idle.Count())
			b.WaitCommitted("t", 0, 1000)
			assert.Zero(t, c.Lag())
		})
	}
}

// A re-created topic has a new topic ID, so the old topic's committed offsets do not apply to it. That
// holds whether the new topic is shorter or longer than the old one.
func TestRecreatedTopicIsReadFromItsBeginning(t *testing.T) {
	for name, down := range map[string]bool{"while consuming": false, "while stopped": true} {
		for _, first := range []int{10, 2010} {
			t.Run(fmt.Sprintf("%s, %d records", name, first), func(t *testing.T) {
				testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
					b := newEnv(t)
					b.CreateFilled("t", 1000)
					o := marshal.ConsumerOptions{ClaimEntireTopic: whole, CommitInterval: 20 * time.Millisecond, LagInterval: 100 * time.Millisecond}
					m := b.marshaler("a")
					c := b.consumer(m, o, "t")
					k := collect(t, c)
					eventually(t, "the original topic's messages", func() bool { return k.Count() == 1000 })
					b.WaitCommitted("t", 0, 1000)
					negative := false
					watch := func(c *marshal.Consumer) {
						for _, p := range c.Stats().Partitions {
							negative = negative || p.Lag < -1 // -1 means that the lag is unknown
						}
						negative = negative || c.Lag() < 0 || c.GetCurrentLag() < 0
					}
					heard := listen(t, m)
					if down {
						m.Terminate()
					}
					require.NoError(t, b.RecreateTopic("t", 1, nil))
					b.ProduceNumbered("t", 1, 0, first)
					was := 1000
					if down {
						was = 0
						m = b.marshaler("b")
						c = b.consumer(m, o, "t")
						k = collect(t, c)
					}
					eventually(t, "the re-created topic's messages", func() bool { watch(c); return k.Count() >= was+first })
					eventually(t, "Position to reach the end of the re-created topic", func() bool {
						watch(c)
						at, held := c.Position("t", 0)
						return held && at == int64(first)
					})
					b.ProduceNumbered("t", 1, first, 2000)
					eventually(t, "the later messages", func() bool { watch(c); return k.Count() >= was+first+2000 })
					assert.Equal(t, upTo(int64(first)+2000), k.Offsets("t", 0)[was:], "each message must be delivered once")
					b.WaitCommitted("t", 0, int64(first)+2000)
					assert.False(t, negative, "the lag must never be negative")
					if !down {
						heard.WaitText(t, marshal.TopicChanged, "was re-created")
					}
				})
			})
		}
	}
}

// createCompactedTopic creates topic t, whose first batch spans offsets 0 to 199,999 but holds only
// offsets 0 to 4. Later batches are served unchanged. The returned function counts the Fetch requests.
func (b *testEnv) createCompactedTopic() (fetches func() int) {
	b.t.Helper()
	require.NoError(b.t, b.CreateTopic("t", 1, nil))
	for range 200 {
		_, err := b.Fill("t", 0, 1000, 1)
		require.NoError(b.t, err)
	}
	b.OnBatch("t", 0, func(batch []byte) []byte {
		switch first := binary.BigEndian.Uint64(batch); {
		case first == 0:
			batch = testutil.Compact(batch, func(offset int64) bool { return offset < 5 })
			binary.BigEndian.PutUint32(batch[23:], 199_999)
			return testenv.FixChecksum(batch)
		case first < 200_000:
			return nil
		}
		return batch
	})
	return b.asked(kmsg.Fetch, "t")
}

// A compacted batch still records its last offset, so the consumer crosses a gap of any size in one step.
func TestOffsetGapAtEndOfBatchIsSkippedInOneStep(t *testing.T) {
	for name, behind := range map[string]bool{"a batch after the gap": true, "nothing after the gap": false} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			fetches := b.createCompactedTopic()
			if behind {
				b.ProduceNumbered("t", 1, 200_000, 1)
			}
			m := b.marshaler("a", unhurried)
			const poll = 300 * time.Millisecond
			c := b.consumer(m, marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond, StallTimeout: time.Second, MaxBytes: 64 << 10, MaxWait: poll}, "t")
			heard := listen(t, c)
			began := time.Now()
			want := upTo(5)
			if behind {
				want = append(want, 200_000)
			}
			for i, offset := range want {
				msg, err := c.FetchMessage(within(t, patience))
				require.NoError(t, err)
				require.Equal(t, offset, msg.Offset)
				if i < 4 {
					require.NoError(t, msg.Commit())
					continue
				}
				require.NoError(t, c.CommitMessages(within(t, patience), msg))
			}
			assert.Less(t, time.Since(began), 5*time.Second)
			_, end, err := b.Offsets("t", 0)
			require.NoError(t, err)
			b.WaitCommitted("t", 0, end)
			eventually(t, "no lag", func() bool { return c.Lag() == 0 })
			assert.NoError(t, c.Healthy())
			at, before := time.Now(), fetches()
			assert.Less(t, before, 30, "too many fetches to cross the gap")
			eventually(t, "three more fetches at the end of the partition", func() bool { return fetches() >= before+3 })
			assert.Greater(t, time.Since(at), poll, "fetches at the end of the partition must wait for MaxWait")
			assert.Empty(t, heard.Of(marshal.ClaimLost, marshal.ClaimReleased, marshal.ClaimGivenUp, marshal.ClaimStalled))
		})
	}
}

// Lag is counted in offsets, and the committed offset advances past offsets that are never delivered.
// The lag after a transaction marker is therefore 0.
func TestLagIsZeroAfterATransactionMarker(t *testing.T) {
	for name, level := range map[string]sarama.IsolationLevel{"committed": sarama.ReadCommitted, "uncommitted": sarama.ReadUncommitted} {
		for ending, aborted := range map[string]bool{"": false, ", then an aborted one": true} {
			simulateSubtest(t, name+ending, func(t *testing.T) {
				b := newEnv(t)
				require.NoError(t, b.CreateTopic("t", 1, nil))
				x := b.begin("x")
				for i := range 10 {
					x.write("t", 0, fmt.Sprint(i))
				}
				x.commit()
				n := 10
				if aborted {
					y := b.begin("y")
					y.write("t", 0, "never meant")
					y.abort()
					if level == sarama.ReadUncommitted {
						n++
					}
				}
				o := isolationOptions(level, false)
				o.StallTimeout = 100 * time.Millisecond
				m := b.marshaler("a", marshal.WithLease(marshal.LeaseTTL, 120*time.Millisecond))
				c := b.consumer(m, o, "t")
				values(t, c, n)
				b.end(c, testGroup, "t")
				healthy(t, c) // reading may have taken longer than StallTimeout
				heard := listen(t, c)
				beats := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.DelayAnswers, Delay: time.Microsecond})
				require.NoError(t, beats.Wait(within(t, patience), 8), "expected heartbeats for several times StallTimeout")
				assert.Zero(t, c.Lag())
				assert.NoError(t, c.Healthy())
				assert.Empty(t, heard.Of(marshal.ClaimLost, marshal.ClaimReleased, marshal.ClaimStalled, marshal.ClaimGivenUp))
				m.Terminate()
				c = b.consumer(b.marshaler("b"), o, "t")
				eventually(t, "the next owner to start the partition", func() bool { _, held := c.Position("t", 0); return held })
				b.end(c, testGroup, "t")
				_, err := b.Produce("t", 0, testutil.Text("next"))
				require.NoError(t, err)
				assert.Equal(t, []string{"next"}, values(t, c, 1), "no message may be delivered twice")
				b.end(c, testGroup, "t")
			})
		}
	}
}

func TestRecreatedTopicDiscardsBufferedMessages(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 200)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		ctx := within(t, patience)
		first, err := c.FetchMessage(ctx)
		require.NoError(t, err)
		require.NoError(t, b.RecreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 1000, 10)
		eventually(t, "the claim of the old topic to end", func() bool { return first.Context().Err() != nil })
		require.ErrorIs(t, first.Commit(), marshal.ErrClaimLost)
		for want := 1000; want < 1010; want++ {
			msg, err := c.FetchMessage(ctx)
			require.NoError(t, err)
			require.Equal(t, fmt.Sprint(want), string(msg.Value))
			require.NoError(t, msg.Commit())
		}
	})
}

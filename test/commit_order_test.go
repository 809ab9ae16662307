package test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// These tests check that committed offsets pass from owner to owner and never move back.

// A committed offset outlives the claims on its partition. A claim that ends without progress leaves it
// unchanged, both for a running member and for one that replays the coordination topic later.
func TestUnusedClaimKeepsTheCommittedOffset(t *testing.T) {
	for name, end := range map[string]func(f *testenv.FakeMember, k lease.Key, epoch int64){
		"evicted": func(*testenv.FakeMember, lease.Key, int64) {},
		"left": func(f *testenv.FakeMember, _ lease.Key, _ int64) {
			f.Write(lease.Record{Kind: lease.KindLeave})
		},
		"left without stating an offset": func(f *testenv.FakeMember, k lease.Key, epoch int64) {
			f.Write(lease.Record{Kind: lease.KindLeave, Release: lease.Release{Keys: []lease.ReleasedKey{{Key: k, Epoch: epoch}}}})
		},
		"left at a lower offset": func(f *testenv.FakeMember, k lease.Key, epoch int64) {
			f.ReleaseAt(k, epoch, 0)
			f.Write(lease.Record{Kind: lease.KindLeave})
		},
	} {
		for offset, missing := range map[string]bool{"": false, ", Kafka has no offset": true} {
			simulateSubtest(t, name+offset, func(t *testing.T) {
				b := newEnv(t)
				b.CreateFilled("t", 1000)
				k := lease.Key{Topic: "t"}
				watcher := b.marshaler("watcher")
				if !missing {
					b.SetOffset("t", 0, 500)
				}
				a, x := b.NewFakeMember(1), b.NewFakeMember(2)
				x.TTL = lease.MinTTL
				evictions := b.Faults().Add(testutil.Fault{Client: "watcher", Keys: testutil.Writes, Do: testutil.Freeze})
				a.Join("a")
				epoch := a.Claim(k)
				a.HeartbeatAt(k, epoch, 500)
				a.ReleaseAt(k, epoch, 500)
				x.Join("b")
				end(x, k, x.Claim(k))
				evictions.Remove()
				eventually(t, "a free partition", func() bool { key := partitionState(watcher, "t", 0); return key.Instance == "" && key.Client == "b" })
				p := b.marshaler("p") // This member replays the coordination topic.
				for _, m := range []*marshal.Marshaler{watcher, p} {
					assert.EqualValues(t, 500, partitionState(m, "t", 0).Next)
				}
				c := b.consumer(p, marshal.ConsumerOptions{}, "t")
				for want := int64(500); want < 510; want++ {
					msg, err := c.FetchMessage(within(t, patience))
					require.NoError(t, err)
					require.Equal(t, want, msg.Offset)
					require.NoError(t, msg.Commit())
				}
			})
		}
	}
}

// recordedOffsets returns each partition's offsets in the order in which the coordination topic has
// them, from Heartbeat, Release and Leave records.
func (b *testEnv) recordedOffsets() map[int32][]int64 {
	b.t.Helper()
	all := map[int32][]int64{}
	for _, v := range b.Records() {
		record := testenv.Decode(v)
		switch record.Kind {
		case lease.KindHeartbeat:
			for _, topic := range record.Heartbeat.Topics {
				for i, p := range topic.Partitions {
					all[p] = append(all[p], topic.Next[i])
				}
			}
		case lease.KindRelease, lease.KindLeave:
			for _, k := range record.Release.Keys {
				for i, p := range k.Partitions {
					all[p] = append(all[p], k.Next[i])
				}
			}
		}
	}
	return all
}

// One of two partitions moves to a joining member and back, ten times. Each owner resumes exactly where
// the other stopped, and the offsets in the coordination topic and in Kafka never decrease. Kafka's
// offsets are not fenced, so a commit that was in flight during a handover may arrive late. The test
// allows that once.
func TestRepeatedHandoversNeverLowerTheCommittedOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		stored := b.WatchCommits("t")
		o := marshal.ConsumerOptions{CommitInterval: 10 * time.Millisecond}
		p := b.marshaler("p")
		kp := collect(t, b.consumer(p, o, "t"))
		eventually(t, "the first member to own both partitions", func() bool { return claimCount(p) == 2 })
		written, others := 0, 0
		for range 10 {
			q := b.marshaler("q")
			kq := collect(t, b.consumer(q, o, "t"))
			eventually(t, "each member to own one partition", func() bool { return claimCount(p) == 1 && claimCount(q) == 1 })
			b.ProduceNumbered("t", 2, written, 100)
			written += 100
			eventually(t, "all messages", func() bool { return kp.Count()+others+kq.Count() == 2*written })
			q.Terminate()
			others += kq.Count()
			eventually(t, "both partitions to return to the first member", func() bool { return claimCount(p) == 2 })
			b.ProduceNumbered("t", 2, written, 100)
			written += 100
			eventually(t, "all messages", func() bool { return kp.Count()+others == 2*written })
		}
		assert.Equal(t, 1000, others)
		for id := range int32(2) {
			assert.True(t, slices.IsSorted(kp.Offsets("t", id)), "offsets of partition %d at the first member: %v", id, kp.Offsets("t", id))
		}
		p.Terminate()
		require.EqualValues(t, 2*written, b.CommittedSum("t", 2))
		for id, offsets := range b.recordedOffsets() {
			assert.True(t, slices.IsSorted(offsets), "offsets of partition %d in the coordination topic: %v", id, offsets)
		}
		late := 0
		for _, offsets := range stored() {
			for i := 1; i < len(offsets); i++ {
				if offsets[i] < offsets[i-1] {
					late++
				}
			}
		}
		assert.LessOrEqual(t, late, 1, "late commits in 20 handovers")
	})
}

// The first owner does not hand the partition over, but is cut off from Kafka. When it regains the
// partition, it must not use the offset that it remembers.
func TestRegainedPartitionResumesWhereTheOtherOwnerStopped(t *testing.T) {
	for _, way := range []testutil.Effect{testutil.Freeze, testutil.Cut} {
		simulateSubtest(t, way.String(), func(t *testing.T) {
			b := newEnv(t)
			b.CreateFilled("t", 100)
			o := marshal.ConsumerOptions{CommitInterval: 10 * time.Millisecond}
			p := b.marshaler("p", marshal.WithLease(600*time.Millisecond, 0))
			cp := b.consumer(p, o, "t")
			kp := collect(t, cp)
			eventually(t, "all messages to be committed", func() bool { at, _ := cp.Position("t", 0); return at == 100 })
			require.NoError(t, cp.Flush(within(t, patience)))
			b.Faults().Add(testutil.Fault{Client: "p", Do: way})
			q := b.marshaler("q", unhurried)
			kq := collect(t, b.consumer(q, o, "t"))
			b.ProduceNumbered("t", 1, 100, 100)
			eventually(t, "the second member to read the new messages", func() bool { return kq.Count() == 100 })
			b.Faults().Clear()
			eventually(t, "the first member to rejoin", func() bool { return memberCount(q) == 2 })
			q.Terminate()
			b.ProduceNumbered("t", 1, 200, 100)
			eventually(t, "the first member to read the new messages", func() bool { return kp.Count() == 200 })
			assert.Equal(t, append(upTo(100), upTo(300)[200:]...), kp.Offsets("t", 0))
			assert.Equal(t, upTo(200)[100:], kq.Offsets("t", 0))
			b.WaitCommitted("t", 0, 300)
		})
	}
}

// The committed offset advances only over consecutive finished messages. A crash therefore redelivers
// an unfinished message and all that follow it, and loses none.
func TestOutOfOrderCommitsNeverPassAnUnfinishedMessage(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		ctx := within(t, patience)
		read := func(client string, but int64, from int64) (*marshal.Marshaler, []*marshal.Message) {
			m := b.marshaler(client, marshal.WithLease(600*time.Millisecond, 0))
			c := b.consumer(m, marshal.ConsumerOptions{DrainTimeout: 50 * time.Millisecond}, "t")
			var got []*marshal.Message
			for want := from; want < 10; want++ {
				msg, err := c.FetchMessage(ctx)
				require.NoError(t, err)
				require.Equal(t, want, msg.Offset)
				got = append(got, msg)
			}
			var last *marshal.Message
			for _, msg := range got {
				if msg.Offset != but {
					require.NoError(t, msg.Commit())
					last = msg
				}
			}
			require.NoError(t, c.Flush(ctx))
			if but >= 0 {
				assert.ErrorIs(t, c.CommitMessages(ctx, last), marshal.ErrCommitPending, "the commit is remembered, but not yet durable")
			}
			b.Crash(m)
			return m, got
		}
		_, first := read("a", 2, 0)
		_, second := read("b", -1, 2)
		assert.Greater(t, second[0].Token(), first[2].Token())
		b.ProduceNumbered("t", 1, 10, 1)
		last := b.marshaler("c")
		msg, err := b.consumer(last, marshal.ConsumerOptions{}, "t").FetchMessage(ctx)
		require.NoError(t, err)
		assert.EqualValues(t, 10, msg.Offset)
		require.NoError(t, msg.Commit())
		b.Faults().Clear()
		eventually(t, "the crashed member to get ErrClaimLost once it can read again", func() bool { return errors.Is(first[2].Commit(), marshal.ErrClaimLost) })
	})
}

// Eight goroutines commit, four flush and two terminate the consumer, with a heartbeat every 50 ms. The
// offsets in the coordination topic and in Kafka never decrease, and Commit never waits for a request.
func TestConcurrentCommitsAndFlushesNeverLowerTheOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 1000)
		stored := b.WatchCommits("t")
		m := b.marshaler("a", marshal.WithLease(marshal.LeaseTTL, 50*time.Millisecond))
		c := b.consumer(m, marshal.ConsumerOptions{CommitInterval: 10 * time.Millisecond}, "t")
		ctx := within(t, 4*patience)
		work := make(chan *marshal.Message, 256)
		// The flushers call Flush once for each commit. A Flush with nothing to write returns at
		// once, so a loop of those would stop the fake clock while a fetch waits for it.
		committed := make(chan struct{}, 4000)
		var wg, flushers sync.WaitGroup
		for range 8 {
			wg.Go(func() {
				for msg := range work {
					assert.NoError(t, msg.Commit())
					committed <- struct{}{}
				}
			})
		}
		done, stop := context.WithCancel(ctx)
		for range 4 {
			flushers.Go(func() {
				for range committed {
					_ = c.Flush(done) // the last ones are cancelled
				}
			})
		}
		for range 3800 {
			msg, err := c.FetchMessage(ctx)
			require.NoError(t, err)
			work <- msg
		}

		// The remaining messages are committed while a heartbeat and a commit to Kafka get no response.
		rest := testenv.FetchUncommitted(t, c, 200)
		heartbeats := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Freeze})
		commits := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.OffsetCommit}, Do: testutil.Freeze})
		began := time.Now()
		work <- rest[0] // advances a committed offset, which triggers both requests
		require.NoError(t, errors.Join(heartbeats.Wait(ctx, 1), commits.Wait(ctx, 1)))
		for _, msg := range rest[1:] {
			work <- msg
		}
		close(work)
		wg.Wait()
		assert.Less(t, time.Since(began), timeSlack, "no Commit waits for a request to time out")
		heartbeats.Remove()
		commits.Remove()
		stop()
		close(committed)
		flushers.Wait()
		var ends sync.WaitGroup
		for range 2 {
			ends.Go(func() { c.Terminate(true) })
		}
		ends.Wait()
		assert.Equal(t, int64(4000), b.CommittedSum("t", 4))
		for where, all := range map[string]map[int32][]int64{"Kafka": stored(), "the coordination topic": b.recordedOffsets()} {
			assert.Len(t, all, 4)
			for id, offsets := range all {
				assert.True(t, slices.IsSorted(offsets), "offsets of partition %d in %s: %v", id, where, offsets)
			}
		}
	})
}

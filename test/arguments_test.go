package test

import (
	"context"
	"math"
	"strings"
	"sync"
	"testing"
	"time"
	"unicode"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// Each message is committed several times, through different APIs. Some of the commits are concurrent,
// and some come after a Flush.
func TestCommittingAMessageAgainDoesNothing(t *testing.T) {
	for name, strict := range map[string]bool{"in any order": false, "strict ordering": true} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			const n = 60
			b.CreateFilled("t", n)
			m := b.marshaler("a")
			c := b.consumer(m, marshal.ConsumerOptions{StrictOrdering: strict, CommitInterval: 20 * time.Millisecond}, "t")
			ctx := within(t, patience)
			inFlight := func() int { return c.Stats().Partitions[0].InFlight }
			for i := range n {
				msg, err := c.FetchMessage(ctx)
				require.NoError(t, err)
				require.EqualValues(t, i, msg.Offset)
				if strict {
					require.Equal(t, 1, inFlight(), "one message must be in flight, however often the previous one was committed")
					if i%20 == 0 {
						_, err = c.FetchMessage(within(t, 20*time.Millisecond))
						require.ErrorIs(t, err, context.DeadlineExceeded, "committing a message twice must not allow two messages in flight")
					}
				}
				var wg sync.WaitGroup
				for _, commit := range []func() error{
					msg.Commit, msg.Clone().Commit, func() error { return c.Commit(msg) },
					func() error { return (&marshal.Batch{Messages: []marshal.Message{*msg, *msg}}).Commit() },
				} {
					wg.Go(func() { assert.NoError(t, commit()) })
				}
				wg.Wait()
				require.GreaterOrEqual(t, inFlight(), 0)
				require.NoError(t, msg.Commit())
				if i%20 == 0 {
					require.NoError(t, c.CommitMessages(ctx, msg, msg))
					require.NoError(t, c.Flush(ctx))
					require.NoError(t, msg.Commit(), "after a Flush")
				}
			}
			assert.Zero(t, inFlight())
			at, _ := c.Position("t", 0)
			assert.EqualValues(t, n, at)
			require.NoError(t, c.Flush(ctx))
			b.WaitCommitted("t", 0, n)
		})
	}
}

// A client ID or group name is either refused by NewMarshaler, or kept unchanged in the coordination
// records, the state and Kafka's offsets. A member that joins later reads the same name. No name can
// add a line to the application log or the printed state.
func TestUnusualClientAndGroupNamesRoundTrip(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 5)
		for _, name := range []string{
			"host/1", "team/app", "a:b", "a|b", "with\nnewline", "nul\x00", "emoji 🚀", strings.Repeat("é", 150), strings.Repeat("x", 300), "/", "/lead", "trail/", "a//b",
			"%2F", "%s%d%!", "..", " ", "tab\t", "esc\x1b[2J", "\u202egnp", `quote"`, `back\slash`, strings.Repeat("m", lease.MaxLabel-6),
		} {
			group := "group " + name
			log, seen := testenv.CaptureLogs(t)
			m, err := marshal.NewMarshaler(name, group, b.Addrs(), b.network(), marshal.WithLease(testTTL, 0), marshal.WithLogger(log))
			require.NoError(t, err, "%q", name)
			c := b.consumer(m, marshal.ConsumerOptions{}, "t")
			ctx := within(t, patience)
			for range 5 {
				msg, err := c.FetchMessage(ctx)
				require.NoError(t, err, "%q", name)
				require.NoError(t, c.CommitMessages(ctx, msg))
			}
			require.NoError(t, c.Flush(ctx))
			next, err := marshal.NewMarshaler(name, group, b.Addrs(), b.network(), marshal.WithLease(testTTL, 0), marshal.WithLogger(log)) // This member replays the first one's records.
			require.NoError(t, err, "%q", name)
			for _, member := range []*marshal.Marshaler{m, next} {
				eventually(t, "the member to see both instances", func() bool { return len(member.State().Instances) == 2 })
				s := member.State()
				for _, i := range s.Instances {
					assert.Equal(t, name, i.Client)
				}
				assert.Equal(t, group, s.Group)
				assert.EqualValues(t, 5, s.Keys[0].Next)
				assert.Len(t, strings.Split(s.String(), "\n"), 4, "%q must not add lines to the printed state: %s", name, s)
				member.PrintState()
			}
			at, _, err := b.Committed(group, "t", 0)
			require.NoError(t, err)
			assert.EqualValues(t, 5, at)
			claim := m.GetPartitionClaim("t", 0)
			assert.Equal(t, [2]string{name, group}, [2]string{claim.ClientID, claim.GroupID})
			m.Terminate()
			next.Terminate()
			for _, text := range seen.Messages() {
				assert.False(t, strings.ContainsFunc(text, unicode.IsControl), "%q", text)
			}
		}
		for _, name := range []string{"", "bad \xff", string([]byte{0xff, 0xfe}), strings.Repeat("x", lease.MaxLabel+1)} {
			_, err := marshal.NewMarshaler(name, "g", b.Addrs(), b.network(), marshal.WithLogger(testutil.Logger(t)))
			require.ErrorContains(t, err, "client id", "%.20q", name)
			_, err = marshal.NewMarshaler("c", name, b.Addrs(), b.network(), marshal.WithLogger(testutil.Logger(t)))
			require.ErrorContains(t, err, "group", "%.20q", name)
		}
	})
}

// Calls for a partition that is negative or beyond the topic's last one fail or do nothing. None of
// them panics, hangs or adds a partition to the state.
func TestInvalidPartitionNumbersAreRejected(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		eventually(t, "claims", func() bool { return len(c.Stats().Partitions) == 4 })
		before := m.State()
		for _, p := range []int32{-1, -2, math.MinInt32, 4, math.MaxInt32} {
			ctx, cancel := context.WithTimeout(context.Background(), patience)
			_, err := m.Claim(ctx, "t", p)
			assert.Error(t, err, "Claim of %d", p)
			assert.False(t, m.ClaimPartition("t", int(p)), "ClaimPartition of %d", p)
			assert.Error(t, m.Heartbeat("t", int(p), 1), "Heartbeat of %d", p)
			assert.Error(t, m.ReleasePartition("t", int(p), 1), "ReleasePartition of %d", p)
			assert.Error(t, m.CommitOffsets("t", int(p), 1), "CommitOffsets of %d", p)
			assert.Error(t, c.Seek(ctx, "t", p, 1), "Seek of %d", p)
			assert.Error(t, m.Seek(ctx, "t", p, 1), "Seek of %d", p)
			assert.False(t, m.IsClaimed("t", int(p)))
			assert.Equal(t, marshal.PartitionClaim{}, m.GetPartitionClaim("t", int(p)))
			assert.Equal(t, marshal.PartitionClaim{}, m.GetLastPartitionClaim("t", int(p)))
			_, err = m.GetPartitionOffsets("t", int(p))
			assert.Error(t, err, "GetPartitionOffsets of %d", p)
			_, held := c.Position("t", p)
			assert.False(t, held)
			c.Pause("t", p)
			c.Resume("t", p)
			cancel()
		}
		after := m.State()
		require.Len(t, after.Keys, len(before.Keys))
		b.ProduceNumbered("t", 4, 0, 3)
		k := collect(t, c)
		eventually(t, "all messages, despite the invalid calls", func() bool { return k.Count() == 12 })
	})
}

func TestCommitRejectsNilAndUndeliveredMessages(t *testing.T) {
	require.ErrorIs(t, (&marshal.Batch{}).Commit(), marshal.ErrNotHandedOut)
	require.ErrorIs(t, (&marshal.Batch{Messages: make([]marshal.Message, 2)}).Commit(), marshal.ErrNotHandedOut)
	require.ErrorIs(t, (*marshal.Message)(nil).Commit(), marshal.ErrNotHandedOut)
	require.ErrorIs(t, (*marshal.Batch)(nil).Commit(), marshal.ErrNotHandedOut)
	require.ErrorIs(t, new(marshal.Consumer).Commit(nil), marshal.ErrNotHandedOut)
	require.ErrorIs(t, new(marshal.Message).Commit(), marshal.ErrNotHandedOut)
}

func TestTerminateEndsEveryLoopOverEvents(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		m := b.marshaler("a")
		events := m.Events(context.Background())
		var wg sync.WaitGroup
		for range 2 {
			wg.Go(func() {
				for range events {
				}
			})
		}
		m.Terminate()
		wg.Wait()
		for e := range events {
			assert.Fail(t, "got an event after Terminate", "%v", e.Kind)
		}
	})
}

func TestConstructorsRejectANilContext(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		var none context.Context
		_, err := marshal.DialContext(none, "a", b.Addrs(), b.network())
		assert.ErrorIs(t, err, marshal.ErrNilContext)
		_, err = marshal.NewReaderContext(none, marshal.ReaderConfig{Brokers: b.Addrs(), Topic: "t"}, b.network())
		assert.ErrorIs(t, err, marshal.ErrNilContext)
	})
}

func TestAReaderRejectsANilContextAndKeepsItsOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 1, 0, 1)
		r, err := marshal.NewReader(marshal.ReaderConfig{Brokers: b.Addrs(), Topic: "t"}, b.network(), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer r.Close()
		var none context.Context
		_, err = r.ReadMessage(none)
		assert.ErrorIs(t, err, marshal.ErrNilContext)
		_, err = r.ReadLag(none)
		assert.ErrorIs(t, err, marshal.ErrNilContext)
		assert.ErrorIs(t, r.SetOffsetAt(none, time.Now().Add(time.Hour)), marshal.ErrNilContext)
		m, err := r.ReadMessage(within(t, patience))
		require.NoError(t, err)
		assert.Zero(t, m.Offset)
	})
}

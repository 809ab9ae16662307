//go:build integration

package integration

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

// These tests check what exactly-once processing assumes about a real broker, in cases where the
// embedded broker behaves differently.

func (s *fixture) transactor() *kafka.Transactor {
	tx := s.client.NewTransactor(s.checkpointGroup() + "/test")
	require.NoError(s.t, tx.Reset(s.within(patience), patience))
	return tx
}

// stableOffsets fills in the offsets of a group, once no transaction is pending.
func (s *fixture) stableOffsets(group string, cs []kafka.Committed) []kafka.Committed {
	s.t.Helper()
	s.poll(time.Millisecond, "stable offsets", func() bool {
		err := s.client.FetchStableOffsets(s.t.Context(), group, cs)
		for _, c := range cs {
			err = errors.Join(err, c.Err)
		}
		return err == nil
	})
	return cs
}

// The offset in an open transaction must never look committed (KAFKA-17507), even if the partition has
// no committed offset yet.
func TestOffsetInAnOpenTransactionIsReportedAsUnstable(t *testing.T) {
	requireBrokers(t, oneBroker)
	t.Parallel()
	s := newFixture(t)
	topic, tx, ctx := s.topic("t", 2, nil), s.transactor(), s.within(patience)
	warning, err := s.client.CheckTransactions(ctx)
	require.NoError(t, errors.Join(warning, err))
	for offset := range int64(100) {
		require.NoError(t, tx.CommitOffsets(ctx, s.checkpointGroup(), []kafka.Committed{{Topic: topic, Offset: offset}}))
		pending := []kafka.Committed{{Topic: topic}, {Topic: topic, Partition: 1}}
		require.NoError(t, s.client.FetchStableOffsets(ctx, s.checkpointGroup(), pending))
		require.ErrorIs(t, pending[0].Err, kafka.ErrUnstable, "offset %d", offset)
		require.NoError(t, pending[1].Err, "the other partition's offset should stay stable")
		want := offset
		if offset%10 == 9 {
			want, err = offset-1, tx.Reset(ctx, patience)
		} else {
			err = tx.Commit(ctx)
		}
		require.NoError(t, err)
		require.Equal(t, want, s.stableOffsets(s.checkpointGroup(), pending)[0].Offset)
	}
}

// If a broker refuses part of a transaction, it would still commit the rest. The Transactor must prevent that.
func TestTransactionWithARefusedOffsetCommitsNothing(t *testing.T) {
	requireBrokers(t, oneBroker)
	t.Parallel()
	p := newPipeline(newFixture(t), 2, nil)
	tx, ctx := p.transactor(), p.within(patience)
	for metadata, advice := range map[string]string{strings.Repeat("x", 4097): "offset.metadata.max.bytes", "\xff": "UTF-8"} {
		require.NoError(t, tx.Write(ctx, []*kafka.Record{{Topic: p.out, Value: []byte("0 0")}}))
		cs := []kafka.Committed{{Topic: p.in, Offset: 1}, {Topic: p.in, Partition: 1, Offset: 1, Metadata: metadata}}
		require.ErrorContains(t, tx.CommitOffsets(ctx, p.checkpointGroup(), cs), advice)
		require.NoError(t, cs[0].Err)
		require.ErrorContains(t, cs[1].Err, advice)
		require.Error(t, tx.Commit(ctx))
		require.NoError(t, tx.Reset(ctx, patience))
	}
	assert.Empty(t, p.committedOutputs())
	assert.EqualValues(t, -1, p.stableOffsets(p.checkpointGroup(), p.everyInput())[0].Offset)
}

// The group coordinator stores the group's name with each offset, and accepts 1 MiB at a time. It
// normally takes 300 partitions to exceed that, but creating so many would stall the broker for other
// tests. So this test uses a few partitions and a long group name.
func TestTransactionCommitsMoreOffsetsThanFitInOneRequest(t *testing.T) {
	requireBrokers(t, oneBroker)
	t.Parallel()
	const partitions = 32
	s, group := newFixture(t), strings.Repeat("g", 30_000)
	topic, tx, ctx := s.topic("t", partitions, nil), s.transactor(), s.within(patience)
	var want, got []kafka.Committed
	for p := range int32(partitions) {
		want = append(want, kafka.Committed{Topic: topic, Partition: p, Offset: int64(p), Reached: 1, Metadata: fmt.Sprintf("%04096d", p)})
		got = append(got, kafka.Committed{Topic: topic, Partition: p})
	}
	require.NoError(t, tx.CommitOffsets(ctx, group, want))
	require.NoError(t, tx.Commit(ctx))
	assert.Equal(t, want, s.stableOffsets(group, got))
}

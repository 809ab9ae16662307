package marshal

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAdminRejectsInvalidQueries(t *testing.T) {
	simulate(t, func(t *testing.T) {
		admin, ctx := newEnv(t).marshaler("a").Admin(), within(t, patience)
		var none context.Context
		_, err := admin.State(none, testGroup)
		assert.ErrorIs(t, err, ErrNilContext)
		_, err = admin.State(ctx, "")
		assert.ErrorContains(t, err, "group id")
		_, err = admin.StateAt(ctx, testGroup, time.Now().Add(time.Minute))
		assert.ErrorContains(t, err, "is in the future")
		for _, q := range []HistoryQuery{{From: -1}, {Limit: -1}} {
			_, err = admin.History(ctx, testGroup, q)
			assert.ErrorContains(t, err, "must not be negative", "%+v", q)
		}
		_, err = admin.Why(ctx, testGroup, "t", -1)
		assert.ErrorContains(t, err, "partition -1 is negative")
	})
}

func TestWhyReportsAMissingTopicOrPartition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "orders")
		m := b.marshaler("a")
		b.consumer(m, ConsumerOptions{}, "orders")
		eventually(t, "the claims", func() bool { return claimCount(m) == 4 })

		var missing *NotFoundError
		_, err := m.Admin().Why(within(t, patience), testGroup, "order", 0)
		require.ErrorAs(t, err, &missing)
		assert.Equal(t, "topic", missing.Kind)
		assert.Equal(t, []string{"orders"}, missing.Nearest)

		_, err = m.Admin().Why(within(t, patience), testGroup, "orders", 4)
		require.ErrorAs(t, err, &missing)
		assert.Equal(t, "partition", missing.Kind)
		assert.ErrorContains(t, err, "partitions 0 to 3")
	})
}

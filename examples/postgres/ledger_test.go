//go:build unix

package main

import (
	"context"
	_ "embed"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/examples/postgres/internal/pgtest"
)

//go:embed schema.sql
var schema string

func TestCreditOnceSkipsDuplicatesAndFencesFormerOwners(t *testing.T) {
	t.Parallel()
	db, _ := pgtest.StartServer(t, schema)
	ctx, cancel := context.WithTimeout(t.Context(), pgtest.Timeout)
	defer cancel()
	handle := inTransaction(db, creditOnce(group))
	const oldToken, newToken = 1, 2
	payment := func(account string, offset, token int64) *marshal.Message {
		return marshal.NewTestMessage(sarama.ConsumerMessage{Topic: topic, Offset: offset, Key: []byte(account), Value: []byte("100")}, token)
	}

	require.NoError(t, handle(ctx, payment("redelivered", 1, oldToken)))
	require.NoError(t, handle(ctx, payment("out of order", 0, oldToken)))

	// An open transaction does not block its owner's other handlers, but does block the next owner.
	tx, err := db.Begin(ctx)
	require.NoError(t, err)
	defer tx.Rollback(ctx)
	require.NoError(t, creditOnce(group)(ctx, tx, payment("slow", 2, oldToken)))
	require.NoError(t, handle(ctx, payment("concurrent", 3, oldToken)))
	takeover := make(chan error, 1)
	go func() { takeover <- handle(ctx, payment("redelivered", 1, newToken)) }()
	require.Eventually(t, func() bool {
		var waiting bool
		err := db.QueryRow(ctx, `SELECT bool_or(NOT granted) FROM pg_locks`).Scan(&waiting)
		return err == nil && waiting
	}, pgtest.Timeout, pgtest.Tick, "the next owner must wait for the row lock")
	require.NoError(t, tx.Commit(ctx))
	require.NoError(t, <-takeover)

	assert.ErrorIs(t, handle(ctx, payment("fenced", 4, oldToken)), errFenced)
	assert.Equal(t, map[string]int64{"redelivered": 100, "out of order": 100, "slow": 100, "concurrent": 100}, balances(t, db))
}

// paymentAt returns a payment of 100 cents to the account "a".
func paymentAt(offset int64, written time.Time, token int64) *marshal.Message {
	return marshal.NewTestMessage(sarama.ConsumerMessage{Topic: topic, Offset: offset, Timestamp: written, Key: []byte("a"), Value: []byte("100")}, token)
}

func TestAPaymentAtAReusedOffsetIsAppliedOnce(t *testing.T) {
	t.Parallel()
	db, _ := pgtest.StartServer(t, schema)
	handle := inTransaction(db, creditOnce(group))
	for i, written := range pgtest.Timestamps {
		for range 2 {
			require.NoError(t, handle(t.Context(), paymentAt(0, written, 1)))
			assert.EqualValues(t, 100*(i+1), balances(t, db)["a"], written)
		}
	}
}

// A newer group has higher tokens.
func TestPaymentsContinueAfterARenameIsRolledBack(t *testing.T) {
	t.Parallel()
	db, _ := pgtest.StartServer(t, schema)
	original, renamed := inTransaction(db, creditOnce(group)), inTransaction(db, creditOnce("renamed"))
	ctx, written := t.Context(), time.Now()
	require.NoError(t, original(ctx, paymentAt(0, written, 1)))
	require.NoError(t, renamed(ctx, paymentAt(1, written, 1000)))

	require.NoError(t, original(ctx, paymentAt(1, written, 2)))
	require.NoError(t, original(ctx, paymentAt(2, written, 2)))
	assert.ErrorIs(t, original(ctx, paymentAt(3, written, 1)), errFenced)
	assert.EqualValues(t, 300, balances(t, db)["a"])
}

func balances(t *testing.T, db *pgxpool.Pool) map[string]int64 {
	rows, err := db.Query(t.Context(), `SELECT id, balance FROM accounts`)
	require.NoError(t, err)
	all := map[string]int64{}
	var account string
	var balance int64
	_, err = pgx.ForEachRow(rows, []any{&account, &balance}, func() error {
		all[account] = balance
		return nil
	})
	require.NoError(t, err)
	return all
}

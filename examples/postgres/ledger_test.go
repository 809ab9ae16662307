//go:build unix

package main

import (
	"context"
	_ "embed"
	"testing"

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
	handle := inTransaction(db, creditOnce)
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
	require.NoError(t, creditOnce(ctx, tx, payment("slow", 2, oldToken)))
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

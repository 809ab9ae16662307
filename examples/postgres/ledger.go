package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/kafka-marshal/marshal"
)

// errFenced is not a permanent error: the message is valid, and the new owner will apply it. Run
// stops retrying when this worker learns that it has lost the partition.
var errFenced = errors.New("the partition has a newer owner")

type txHandler func(context.Context, pgx.Tx, *marshal.Message) error

// inTransaction handles each message in a transaction of its own.
func inTransaction(db *pgxpool.Pool, handle txHandler) marshal.Handler {
	return func(ctx context.Context, m *marshal.Message) error {
		return pgx.BeginTxFunc(ctx, db, pgx.TxOptions{IsoLevel: pgx.ReadCommitted}, func(tx pgx.Tx) error {
			return handle(ctx, tx, m)
		})
	}
}

// creditOnce guards credit against redeliveries, and against former owners in the group.
func creditOnce(group string) txHandler {
	return func(ctx context.Context, tx pgx.Tx, m *marshal.Message) error {
		if err := checkToken(ctx, tx, group, m); err != nil {
			return err
		}
		// Messages with different keys finish out of order, so the highest offset would not be enough.
		inserted, err := tx.Exec(ctx, `INSERT INTO applied VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING`,
			m.Topic, m.Partition, m.Offset, m.Timestamp.UnixMilli())
		if err != nil {
			return err
		}
		if inserted.RowsAffected() == 0 {
			return nil // already applied
		}
		return credit(ctx, tx, m)
	}
}

// checkToken fails if a newer owner in the group has written to the database. Otherwise it locks the
// partition's row, so that no newer owner can write until tx ends.
//
// Only raising the token takes an exclusive lock. One owner's transactions share the lock and run
// concurrently; an upsert would serialize them, because it locks the row even if nothing changes.
func checkToken(ctx context.Context, tx pgx.Tx, group string, m *marshal.Message) error {
	var batch pgx.Batch
	batch.Queue(`INSERT INTO fences (group_id, topic, partition, token) VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING`,
		group, m.Topic, m.Partition, m.Token())
	batch.Queue(`UPDATE fences SET token = $4 WHERE group_id = $1 AND topic = $2 AND partition = $3 AND token < $4`,
		group, m.Topic, m.Partition, m.Token())
	var highest int64
	batch.Queue(`SELECT token FROM fences WHERE group_id = $1 AND topic = $2 AND partition = $3 FOR SHARE`,
		group, m.Topic, m.Partition).QueryRow(func(row pgx.Row) error { return row.Scan(&highest) })
	if err := tx.SendBatch(ctx, &batch).Close(); err != nil {
		return err
	}
	if highest > m.Token() {
		return errFenced
	}
	return nil
}

// credit adds the message's value, an amount in cents, to the account named by its key.
func credit(ctx context.Context, tx pgx.Tx, m *marshal.Message) error {
	amount, err := strconv.ParseInt(string(m.Value), 10, 64)
	if err != nil {
		return marshal.Permanent(fmt.Errorf("invalid amount: %w", err))
	}
	_, err = tx.Exec(ctx, `
		INSERT INTO accounts VALUES ($1, $2)
		ON CONFLICT (id) DO UPDATE SET balance = accounts.balance + excluded.balance`,
		string(m.Key), amount)
	return err
}

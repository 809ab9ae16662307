package main

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/kafka-marshal/marshal"
)

var columns = []string{"topic", "partition", "offset", "timestamp_ms", "sensor", "humidity"}

// parse returns a message's values for columns.
func parse(m *marshal.Message) ([]any, error) {
	var r struct { // a missing field becomes NULL, which the table rejects
		Sensor   *string  `json:"sensor"`
		Humidity *float64 `json:"humidity"`
	}
	if err := json.Unmarshal(m.Value, &r); err != nil {
		return nil, err
	}
	return []any{m.Topic, m.Partition, m.Offset, m.Timestamp.UnixMilli(), r.Sensor, r.Humidity}, nil
}

// insert adds the rows that the table does not have yet. It adds none if it rejects one.
func insert(ctx context.Context, db *pgxpool.Pool, rows [][]any) error {
	err := pgx.BeginTxFunc(ctx, db, pgx.TxOptions{IsoLevel: pgx.ReadCommitted}, func(tx pgx.Tx) error {
		// COPY cannot skip duplicates, so it fills a temporary table.
		if _, err := tx.CopyFrom(ctx, pgx.Identifier{"incoming"}, columns, pgx.CopyFromRows(rows)); err != nil {
			return err
		}
		// The order prevents a deadlock with a former owner that is inserting the same rows.
		_, err := tx.Exec(ctx, `
			INSERT INTO readings (topic, partition, "offset", timestamp_ms, sensor, humidity)
			SELECT * FROM incoming ORDER BY topic, partition, "offset", timestamp_ms
			ON CONFLICT (topic, partition, "offset", timestamp_ms) DO NOTHING`)
		return err
	})
	if isBadRow(err) {
		return marshal.Permanent(err)
	}
	return err
}

// isBadRow reports whether a row's own values have caused err. That is not so for a missing foreign
// key, for example: the row that it refers to may still arrive.
func isBadRow(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return false
	}
	switch e.Code {
	case "23502": // NOT NULL; a column that this worker does not know is not the message's fault
		return slices.Contains(columns, e.ColumnName)
	case "23514": // CHECK; without a name, it means that a partition of the table is missing
		return e.ConstraintName != ""
	}
	return strings.HasPrefix(e.Code, "22") // a data exception, such as a value that is too long
}

// connect returns a pool for insert. The server ends a transaction that is idle for idleLimit, which
// should be the length of the lease.
func connect(ctx context.Context, config *pgxpool.Config, idleLimit time.Duration) (*pgxpool.Pool, error) {
	config.MaxConns = concurrency
	// If a worker freezes inside a transaction, the next owner's insert of the same rows waits for it.
	// This makes the server roll such a transaction back.
	config.ConnConfig.RuntimeParams["idle_in_transaction_session_timeout"] = strconv.FormatInt(idleLimit.Milliseconds(), 10)
	// A temporary table for each batch would bloat the system catalogs, so each connection keeps one.
	config.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, `
			CREATE TEMPORARY TABLE incoming ON COMMIT DELETE ROWS AS
			SELECT topic, partition, "offset", timestamp_ms, sensor, humidity FROM readings WITH NO DATA`)
		return err
	}
	return pgxpool.NewWithConfig(ctx, config)
}

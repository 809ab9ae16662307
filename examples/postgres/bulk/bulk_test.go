//go:build unix

package main

import (
	_ "embed"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/examples/postgres/internal/pgtest"
	"github.com/kafka-marshal/marshal/testutil"
)

//go:embed schema.sql
var schema string

var faults = []pgtest.StatementFault{
	{Fault: pgtest.Fault{Name: "kill-in-transaction", Signal: syscall.SIGKILL}, Before: "commit"},
	{Fault: pgtest.Fault{Name: "kill-after-commit", Signal: syscall.SIGKILL}, After: "commit"},
	{Fault: pgtest.Fault{Name: "freeze-in-transaction", Signal: syscall.SIGSTOP}, Before: "commit"},
	{Fault: pgtest.Fault{Name: "freeze-before-begin", Signal: syscall.SIGSTOP}, Before: "begin"},
}

func TestMain(m *testing.M) {
	pgtest.Main(m, func() error { return run(pgtest.WithFaults(*database, faults)) })
}

func TestRowsSurviveKillsAndFreezes(t *testing.T) {
	t.Parallel()
	db, _ := pgtest.StartServer(t, schema)
	f := &fleet{Fleet: pgtest.StartFleet(t, db, group, topic)}
	const violation = `{"sensor": "sensor-7", "humidity": 101}`
	f.measure()
	f.Produce(0, testutil.Message{Key: []byte("sensor-7"), Value: []byte(violation)})
	f.measure()
	f.AwaitCommits()

	for _, fault := range faults {
		f.Survive(fault.Fault, f.measure)
	}
	f.AwaitLateResult("INSERT 0 0") // the last frozen worker inserts its batch again

	f.Stop()
	f.checkRows(t, db)
	assert.Equal(t, []string{violation}, f.DeadLetters())
}

func TestOnlyBadReadingsAreDeadLettersInAnOutage(t *testing.T) {
	t.Parallel()
	db, whileDown := pgtest.StartServer(t, schema)
	f := &fleet{Fleet: pgtest.StartFleet(t, db, group, topic)}
	f.measure()
	f.AwaitCommits()
	var transactions int
	require.NoError(t, db.QueryRow(t.Context(), `SELECT count(DISTINCT xmin::text) FROM readings`).Scan(&transactions))
	assert.Less(t, transactions, len(f.want)/10, "rows must be written in batches")

	bad := []string{`not JSON`, `{"sensor": "\u0000", "humidity": 1}`, `{"sensor": "no humidity"}`}
	whileDown(func() {
		for _, value := range bad {
			f.Produce(0, testutil.Message{Key: []byte("sensor-7"), Value: []byte(value)})
			f.measure()
			time.Sleep(2 * time.Second) // the outage must outlast several retries
		}
	})
	f.AwaitCommits()

	f.Stop()
	f.checkRows(t, db)
	assert.Equal(t, bad, f.DeadLetters())
}

func TestAReadingAtAReusedOffsetIsStoredOnce(t *testing.T) {
	t.Parallel()
	server, _ := pgtest.StartServer(t, schema)
	db, err := connect(t.Context(), server.Config(), time.Minute)
	require.NoError(t, err)
	defer db.Close()
	for i, written := range pgtest.Timestamps {
		m := marshal.NewTestMessage(sarama.ConsumerMessage{Timestamp: written, Value: []byte(`{"sensor": "a", "humidity": 1}`)}, 1)
		for range 2 {
			require.NoError(t, write(db)(t.Context(), []*marshal.Message{m}))
			var rows int
			require.NoError(t, db.QueryRow(t.Context(), `SELECT count(*) FROM readings`).Scan(&rows))
			assert.Equal(t, i+1, rows, written)
		}
	}
}

// Middleware wraps every non-nil result, so success must be nil.
func TestBatchHandlerReturnsNilUnlessAMessageFails(t *testing.T) {
	t.Parallel()
	server, _ := pgtest.StartServer(t, schema)
	db, err := connect(t.Context(), server.Config(), time.Minute)
	require.NoError(t, err)
	defer db.Close()
	good := marshal.NewTestMessage(sarama.ConsumerMessage{Value: []byte(`{"sensor": "a", "humidity": 1}`)}, 1)
	bad := marshal.NewTestMessage(sarama.ConsumerMessage{Offset: 1, Value: []byte(`not JSON`)}, 1)
	require.NoError(t, write(db)(t.Context(), []*marshal.Message{good}))

	var failed marshal.BatchErrors
	require.ErrorAs(t, write(db)(t.Context(), []*marshal.Message{good, bad}), &failed)
	assert.Len(t, failed, 1)
	assert.True(t, marshal.IsPermanent(failed[bad]))
}

func TestSchemaChangeDoesNotMakeAValidReadingADeadLetter(t *testing.T) {
	t.Parallel()
	server, _ := pgtest.StartServer(t, schema)
	good := marshal.NewTestMessage(sarama.ConsumerMessage{Value: []byte(`{"sensor": "a", "humidity": 1}`)}, 1)
	for _, step := range []struct {
		change string
		stored bool
	}{
		{`ALTER TABLE readings ADD created timestamptz NOT NULL DEFAULT now()`, true},
		{`TRUNCATE readings; ALTER TABLE readings ALTER created DROP DEFAULT`, false},
		{`ALTER TABLE readings DROP created; CREATE TABLE sensors (name text PRIMARY KEY);
			ALTER TABLE readings ADD FOREIGN KEY (sensor) REFERENCES sensors`, false},
		{`INSERT INTO sensors VALUES ('a')`, true},
		{`ALTER TABLE readings RENAME TO old; CREATE TABLE readings (LIKE old INCLUDING ALL) PARTITION BY LIST (topic)`, false},
	} {
		_, err := server.Exec(t.Context(), step.change)
		require.NoError(t, err)
		db, err := connect(t.Context(), server.Config(), time.Minute)
		require.NoError(t, err)
		err = write(db)(t.Context(), []*marshal.Message{good})
		db.Close()
		assert.Equal(t, step.stored, err == nil, "%s: %v", step.change, err)
		assert.False(t, marshal.IsPermanent(err), "%s: %v", step.change, err)
	}
}

// fleet is a pgtest.Fleet that also remembers the valid sensor readings that the test has produced.
type fleet struct {
	*pgtest.Fleet
	want []string
}

// measure produces 250 readings to each partition. No two readings have the same humidity.
func (f *fleet) measure() {
	for p := range int32(pgtest.Partitions) {
		messages := make([]testutil.Message, 250)
		for i := range messages {
			sensor, humidity := fmt.Sprint("sensor-", i%100), float64(len(f.want))/1000
			f.want = append(f.want, fmt.Sprint(sensor, " ", humidity))
			messages[i].Key = []byte(sensor)
			messages[i].Value = fmt.Appendf(nil, `{"sensor": %q, "humidity": %v}`, sensor, humidity)
		}
		f.Produce(p, messages...)
	}
}

func (f *fleet) checkRows(t *testing.T, db *pgxpool.Pool) {
	rows, err := db.Query(t.Context(), `SELECT sensor || ' ' || humidity FROM readings ORDER BY humidity`)
	require.NoError(t, err)
	got, err := pgx.CollectRows(rows, pgx.RowTo[string])
	require.NoError(t, err)
	require.Equal(t, len(f.want), len(got), "rows")
	assert.Equal(t, f.want, got)
}

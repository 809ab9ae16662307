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
	{Fault: pgtest.Fault{Name: "kill-before-save", Signal: syscall.SIGKILL}, Before: "WITH owner"},
	{Fault: pgtest.Fault{Name: "kill-after-save", Signal: syscall.SIGKILL}, After: "WITH owner"},
	{Fault: pgtest.Fault{Name: "freeze-after-save", Signal: syscall.SIGSTOP}, After: "WITH owner"},
	{Fault: pgtest.Fault{Name: "freeze-before-save", Signal: syscall.SIGSTOP}, Before: "WITH owner"},
}

func TestMain(m *testing.M) {
	pgtest.Main(m, func() error { return run(pgtest.WithFaults(*database, faults)) })
}

func TestTotalsSurviveKillsAndFreezes(t *testing.T) {
	t.Parallel()
	db, _ := pgtest.StartServer(t, schema)
	f := startFleet(t, db)
	f.click()
	f.AwaitCommits()

	var malformed []string
	for _, fault := range faults {
		malformed = append(malformed, fault.Name)
		f.Survive(fault.Fault, func() {
			f.click(testutil.Text(fault.Name))
		})
	}
	f.AwaitLateResult("UPDATE 0") // the last frozen worker's save is rejected
	f.click()
	f.AwaitCommits()

	f.Stop()
	assert.Equal(t, f.want, totals(t, db))
	assert.ElementsMatch(t, malformed, f.DeadLetters())
}

func TestTotalsSurviveAHandoverInAnOutage(t *testing.T) {
	t.Parallel()
	db, whileDown := pgtest.StartServer(t, schema)
	f := startFleet(t, db)
	f.click()
	f.AwaitCommits()
	whileDown(func() {
		f.StartWorker() // this worker cannot load its counters
		for range 4 {
			f.click()
			time.Sleep(time.Second)
		}
	})
	f.AwaitCommits()

	f.Stop()
	assert.Equal(t, f.want, totals(t, db))
	assert.Empty(t, f.DeadLetters())
}

// ones returns messages with the value 1, at these offsets of partition 0.
func ones(token int64, offsets ...int64) (ms []*marshal.Message) {
	for _, offset := range offsets {
		ms = append(ms, marshal.NewTestMessage(sarama.ConsumerMessage{Topic: topic, Offset: offset, Value: []byte("1")}, token))
	}
	return ms
}

func claim(token int64) *marshal.Claim { return marshal.NewTestClaim(topic, 0, 0, token) }

func TestLateDatabaseWritesAreFencedAndChangeNoTotal(t *testing.T) {
	t.Parallel()
	db, _ := pgtest.StartServer(t, schema)
	ctx, s := t.Context(), newStore(db, group)
	const oldToken, newToken = 1, 2

	require.NoError(t, s.assigned(ctx, claim(oldToken)))
	require.NoError(t, newStore(db, group).add(ctx, ones(oldToken, 0, 1))) // s does not learn the result
	require.NoError(t, s.add(ctx, ones(oldToken, 0, 1, 2)))
	assert.EqualValues(t, 3, s.total(claimID{topic, 0, oldToken}), "a save that timed out but took effect")
	require.NoError(t, s.add(ctx, ones(oldToken, 0)))
	assert.Equal(t, []int64{3}, totals(t, db), "an earlier save that arrives late")

	assert.ErrorIs(t, s.add(ctx, ones(newToken, 3)), errFenced, "a claim that is not loaded")
	require.NoError(t, s.assigned(ctx, claim(newToken)))
	assert.EqualValues(t, 3, s.total(claimID{topic, 0, newToken}))
	assert.ErrorIs(t, s.add(ctx, ones(oldToken, 3, 4)), errFenced)
	assert.ErrorIs(t, s.assigned(ctx, claim(oldToken)), errFenced)
	assert.Equal(t, []int64{3}, totals(t, db), "a former owner")

	require.NoError(t, s.add(ctx, ones(newToken, 1, 2, 3)))
	assert.Equal(t, []int64{4}, totals(t, db), "a redelivery")

	require.NoError(t, s.assigned(ctx, claim(newToken)), "a handover that was cancelled")
	require.NoError(t, s.add(ctx, ones(newToken, 9)))
	require.NoError(t, s.add(ctx, ones(newToken, 6, 4, 6)))
	successor := newStore(db, group)
	require.NoError(t, successor.assigned(ctx, claim(newToken+1)))
	require.NoError(t, successor.add(ctx, ones(newToken+1, 4, 5, 6, 9)))
	assert.Equal(t, []int64{8}, totals(t, db), "replays in any order")
}

func TestAClickAtAReusedOffsetCountsOnce(t *testing.T) {
	t.Parallel()
	db, _ := pgtest.StartServer(t, schema)
	s := newStore(db, group)
	require.NoError(t, s.assigned(t.Context(), claim(1)))
	for i, written := range pgtest.Timestamps {
		batch := ones(1, 0)
		batch[0].Timestamp = written
		for range 2 {
			require.NoError(t, s.add(t.Context(), batch))
			assert.Equal(t, []int64{int64(i + 1)}, totals(t, db), written)
		}
	}
}

// A newer group has higher tokens.
func TestCountingContinuesAfterARenameIsRolledBack(t *testing.T) {
	t.Parallel()
	db, _ := pgtest.StartServer(t, schema)
	for i, owner := range []struct {
		group string
		token int64
	}{{group, 1}, {"renamed", 1000}, {group, 2}} {
		s := newStore(db, owner.group)
		require.NoError(t, s.assigned(t.Context(), claim(owner.token)))
		require.NoError(t, s.add(t.Context(), ones(owner.token, 0, int64(i))))
	}
	assert.Equal(t, []int64{3}, totals(t, db))
}

func TestABatchOfOnlyMalformedClicksFailsOnlyThose(t *testing.T) {
	t.Parallel()
	db, _ := pgtest.StartServer(t, schema)
	s, batch := newStore(db, group), ones(1, 0)
	require.NoError(t, s.assigned(t.Context(), claim(1)))
	batch[0].Value = []byte("one")
	var failed marshal.BatchErrors
	require.ErrorAs(t, s.add(t.Context(), batch), &failed)
	assert.True(t, marshal.IsPermanent(failed[batch[0]]))
}

// fleet is a pgtest.Fleet that also tracks each partition's expected total.
type fleet struct {
	*pgtest.Fleet
	want []int64
}

func startFleet(t *testing.T, db *pgxpool.Pool) *fleet {
	return &fleet{pgtest.StartFleet(t, db, group, topic), make([]int64, pgtest.Partitions)}
}

// click produces 200 positive numbers to each partition, with the extra messages in their middle.
func (f *fleet) click(extra ...testutil.Message) {
	for p := range int32(pgtest.Partitions) {
		var messages []testutil.Message
		for n := range int64(200) {
			f.want[p] += n + 1
			messages = append(messages, testutil.Message{Key: fmt.Append(nil, n%10), Value: fmt.Append(nil, n+1)})
			if n == 100 {
				messages = append(messages, extra...)
			}
		}
		f.Produce(p, messages...)
	}
}

func totals(t *testing.T, db *pgxpool.Pool) []int64 {
	rows, err := db.Query(t.Context(), `SELECT total FROM counters ORDER BY partition`)
	require.NoError(t, err)
	all, err := pgx.CollectRows(rows, pgx.RowTo[int64])
	require.NoError(t, err)
	return all
}

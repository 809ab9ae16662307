//go:build unix

package main

import (
	"context"
	"flag"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/examples/postgres/internal/pgtest"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestBalancesSurviveKillsAndFreezes(t *testing.T) {
	t.Parallel()
	want, got := runWithFaults(t)
	assert.Equal(t, want, got)
}

func TestBalancesAreTooHighWithoutDeduplicationAndFencing(t *testing.T) {
	t.Parallel()
	want, got := runWithFaults(t, "-unguarded")
	for _, f := range []pgtest.Fault{killAfterCommit, freezeBeforeBegin} {
		assert.Greater(t, got[f.Name], want[f.Name], f.Name)
	}
}

func TestADatabaseOutageMakesNoDeadLetter(t *testing.T) {
	t.Parallel()
	db, whileDown := pgtest.StartServer(t, schema)
	f := startFleet(t, db)
	f.payMany()
	f.AwaitCommits()
	f.payMany()
	whileDown(func() {
		for range 30 {
			f.payMany()
			time.Sleep(time.Second)
		}
	})
	f.AwaitCommits()
	assert.Equal(t, f.paid, balances(t, db))
	assert.Empty(t, f.DeadLetters())
}

var (
	killAfterCommit     = pgtest.Fault{Name: "kill-after-commit", Signal: syscall.SIGKILL}
	killInTransaction   = pgtest.Fault{Name: "kill-in-transaction", Signal: syscall.SIGKILL}
	freezeBeforeBegin   = pgtest.Fault{Name: "freeze-before-begin", Signal: syscall.SIGSTOP}
	freezeInTransaction = pgtest.Fault{Name: "freeze-in-transaction", Signal: syscall.SIGSTOP}

	unguarded = flag.Bool("unguarded", false, "run the worker without the guard")
)

// inject triggers fault f in the first worker that handles a payment to the account that is named after f.
func inject(f pgtest.Fault, m *marshal.Message) {
	if string(m.Key) == f.Name {
		f.Inject()
	}
}

func faultyHandler(db *pgxpool.Pool) marshal.Handler {
	apply := creditOnce(group)
	if *unguarded {
		apply = credit
	}
	handle := inTransaction(db, func(ctx context.Context, tx pgx.Tx, m *marshal.Message) error {
		if err := apply(ctx, tx, m); err != nil {
			return err
		}
		inject(killInTransaction, m)
		inject(freezeInTransaction, m)
		return nil
	})
	return func(ctx context.Context, m *marshal.Message) error {
		inject(freezeBeforeBegin, m)
		if string(m.Key) == freezeBeforeBegin.Name {
			// After a freeze, the write races with the cancellation of ctx. Make the write win.
			ctx = context.WithoutCancel(ctx)
		}
		if err := handle(ctx, m); err != nil {
			return err
		}
		inject(killAfterCommit, m)
		return nil
	}
}

func TestMain(m *testing.M) {
	pgtest.Main(m, func() error { return run(faultyHandler) })
}

// fleet is a pgtest.Fleet that also tracks the sum of the payments to each account.
type fleet struct {
	*pgtest.Fleet
	paid map[string]int64
}

func startFleet(t *testing.T, db *pgxpool.Pool, args ...string) *fleet {
	return &fleet{pgtest.StartFleet(t, db, group, topic, args...), map[string]int64{}}
}

// runWithFaults injects each fault during a burst of payments. It returns the sums of the payments
// and the balances in the database.
func runWithFaults(t *testing.T, args ...string) (want, got map[string]int64) {
	db, _ := pgtest.StartServer(t, schema)
	f := startFleet(t, db, args...)
	f.Produce(0, testutil.Text("not an amount"))
	f.AwaitCommits()

	for i, fault := range []pgtest.Fault{killAfterCommit, killInTransaction, freezeBeforeBegin, freezeInTransaction} {
		f.Survive(fault, func() {
			f.payMany()
			f.pay(int32(i%pgtest.Partitions), fault.Name)
			f.payMany()
		})
	}
	f.payMany()
	f.AwaitCommits()

	f.Stop()
	assert.Equal(t, []string{"not an amount"}, f.DeadLetters())
	return f.paid, balances(t, db)
}

// pay produces one payment to each account. Amounts are positive, so duplicates cannot cancel out.
func (f *fleet) pay(partition int32, accounts ...string) {
	var messages []testutil.Message
	for i, account := range accounts {
		amount := int64(100 + i)
		f.paid[account] += amount
		messages = append(messages, testutil.Message{Key: []byte(account), Value: fmt.Append(nil, amount)})
	}
	f.Produce(partition, messages...)
}

func (f *fleet) payMany() {
	for p := range int32(pgtest.Partitions) {
		accounts := make([]string, 50)
		for i := range accounts {
			accounts[i] = fmt.Sprintf("account-%d-%d", p, i%10)
		}
		f.pay(p, accounts...)
	}
}

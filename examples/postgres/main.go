// Command postgres keeps account balances in PostgreSQL. It applies each message of the topic
// "payments" exactly once, even when workers crash or freeze.
package main

import (
	"context"
	"flag"
	"log"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/kafka-marshal/marshal"
)

const (
	group       = "ledger"
	topic       = "payments"
	concurrency = 8
)

var (
	id       = flag.String("id", "worker-1", "client ID, unique within the group")
	broker   = flag.String("broker", "localhost:9092", "bootstrap broker")
	database = flag.String("database", "dbname=ledger", "PostgreSQL connection string")
	lease    = flag.Duration("lease", marshal.LeaseTTL, "how long a silent worker keeps its partitions")
)

func main() {
	flag.Parse()
	if err := run(func(db *pgxpool.Pool) marshal.Handler { return inTransaction(db, creditOnce(group)) }); err != nil {
		log.Fatal(err)
	}
}

// run handles messages until SIGINT or SIGTERM.
func run(newHandler func(*pgxpool.Pool) marshal.Handler) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal kills the process

	db, err := connect(ctx, *database, *lease)
	if err != nil {
		return err
	}
	defer db.Close()

	m, err := marshal.NewMarshaler(*id, group, []string{*broker}, marshal.WithLease(*lease, 0))
	if err != nil {
		return err
	}
	defer m.Terminate()

	c, err := m.NewConsumer([]string{topic}, marshal.ConsumerOptions{
		DrainTimeout: 35 * time.Second, // above Timeout, so that running handlers can finish
	})
	if err != nil {
		return err
	}
	return c.Run(ctx, newHandler(db), marshal.RunOptions{
		Concurrency:     concurrency,
		Timeout:         30 * time.Second,
		MaxOutage:       time.Hour, // retry gently while the database is down
		MaxCrashes:      3,
		DeadLetterTopic: topic + ".dlq",
	})
}

func connect(ctx context.Context, database string, idleLimit time.Duration) (*pgxpool.Pool, error) {
	config, err := pgxpool.ParseConfig(database)
	if err != nil {
		return nil, err
	}
	config.MaxConns = concurrency
	// A worker that freezes inside a transaction keeps its row locks, which block the next owner.
	// This makes the server roll such a transaction back.
	config.ConnConfig.RuntimeParams["idle_in_transaction_session_timeout"] = strconv.FormatInt(idleLimit.Milliseconds(), 10)
	return pgxpool.NewWithConfig(ctx, config)
}

// Command bulk copies the topic "readings" into PostgreSQL in large batches. Each message becomes
// exactly one row or a dead letter, even when workers crash or freeze.
//
// "marshal dev -topic readings,readings.dlq:1" starts a broker that has its topics.
package main

import (
	"context"
	"flag"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/kafka-marshal/marshal"
)

const group = "archive"

const (
	topic       = "readings"
	concurrency = 4
)

var (
	id       = flag.String("id", "worker-1", "client ID, unique within the group")
	broker   = flag.String("broker", "localhost:9092", "bootstrap broker")
	database = flag.String("database", "dbname=archive", "PostgreSQL connection string")
	lease    = flag.Duration("lease", marshal.LeaseTTL, "how long a silent worker keeps its partitions")
)

func main() {
	flag.Parse()
	config, err := pgxpool.ParseConfig(*database)
	if err == nil {
		err = run(config)
	}
	if err != nil {
		log.Fatal(err)
	}
}

// run handles messages until SIGINT or SIGTERM.
func run(config *pgxpool.Config) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal kills the process

	db, err := connect(ctx, config, *lease)
	if err != nil {
		return err
	}
	defer db.Close()

	m, err := marshal.NewMarshaler(*id, group, []string{*broker}, marshal.WithLease(*lease, 0))
	if err != nil {
		return err
	}
	defer m.Terminate()
	return consume(ctx, m, db)
}

// consume writes the topic's messages to db until ctx ends.
func consume(ctx context.Context, m *marshal.Marshaler, db *pgxpool.Pool) error {
	c, err := m.NewConsumer([]string{topic}, marshal.ConsumerOptions{
		DrainTimeout: 35 * time.Second, // above Timeout, so that running handlers can finish
	})
	if err != nil {
		return err
	}
	return c.RunBatch(ctx, write(db), marshal.BatchOptions{Size: 1000, Wait: time.Second}, marshal.RunOptions{
		Concurrency:     concurrency, // one connection each
		Timeout:         30 * time.Second,
		MaxOutage:       time.Hour,
		MaxCrashes:      3,
		DeadLetterTopic: topic + ".dlq",
	})
}

// write returns a handler that inserts a batch in one transaction.
func write(db *pgxpool.Pool) marshal.BatchHandler {
	return func(ctx context.Context, ms []*marshal.Message) error {
		rows, malformed := [][]any{}, marshal.BatchErrors{}
		for _, m := range ms {
			row, err := parse(m)
			if err != nil {
				malformed[m] = marshal.Permanent(err)
				continue
			}
			rows = append(rows, row)
		}
		if err := insert(ctx, db, rows); err != nil {
			return err // RunBatch splits the batch to find a bad row
		}
		return malformed.Err() // nil if there are none; the other messages are committed
	}
}

// Command counter keeps a total for each partition of the topic "clicks", in memory and in
// PostgreSQL. The totals stay exact even when workers crash or freeze, and when dead letters are replayed.
//
// "marshal dev -topic clicks,clicks.dlq:1" starts a broker that has its topics.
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

const group = "counter"

const topic = "clicks"

var (
	id       = flag.String("id", "worker-1", "client ID, unique within the group")
	broker   = flag.String("broker", "localhost:9092", "bootstrap broker")
	database = flag.String("database", "dbname=counter", "PostgreSQL connection string")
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

	db, err := pgxpool.NewWithConfig(ctx, config)
	if err != nil {
		return err
	}
	defer db.Close()

	m, err := marshal.NewMarshaler(*id, group, []string{*broker}, marshal.WithLease(*lease, 0))
	if err != nil {
		return err
	}
	defer m.Terminate()
	return consume(ctx, m, newStore(db, group))
}

// consume counts the topic's messages until ctx ends.
func consume(ctx context.Context, m *marshal.Marshaler, s *store) error {
	c, err := m.NewConsumer([]string{topic}, marshal.ConsumerOptions{
		Hooks:        &marshal.ClaimHooks{OnAssigned: s.assigned, OnRevoked: s.revoked, OnLost: s.lost},
		DrainTimeout: 35 * time.Second, // above Timeout, so that running handlers can finish
	})
	if err != nil {
		return err
	}
	return c.RunBatch(ctx, s.add, marshal.BatchOptions{ByPartition: true}, marshal.RunOptions{
		Order:           marshal.OrderByPartition,
		Timeout:         30 * time.Second,
		MaxOutage:       time.Hour,
		DeadLetterTopic: topic + ".dlq", // for malformed messages only: there is no MaxAttempts
	})
}

// add adds each message's value to its partition's total, unless that message was counted before.
func (s *store) add(ctx context.Context, ms []*marshal.Message) error {
	valid, malformed := clicks{}, marshal.BatchErrors{}
	for _, m := range ms {
		amount, err := strconv.ParseInt(string(m.Value), 10, 32)
		if err != nil {
			malformed[m] = marshal.Permanent(err) // it stays uncounted, for a replay
			continue
		}
		valid.add(m, amount)
	}
	if err := s.save(ctx, claimID{ms[0].Topic, ms[0].Partition, ms[0].Token()}, valid); err != nil {
		return err
	}
	return malformed.Err()
}

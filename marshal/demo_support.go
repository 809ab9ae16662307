package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/consume/offsetrules"
	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/txn"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
)

const (
	shortestDemoLease = 2 * time.Second
	// roundTripsPerLease allows for a new connection with TLS and SASL, which takes about eight round trips,
	// and for writing a heartbeat and reading it back, twice over.
	roundTripsPerLease = 20
	roundTripSamples   = 5
	// probeLimit is how long a feature has to work, in addition to a lease. Brokers create the topics for offsets
	// and transactions on first use.
	probeLimit = 10 * time.Second
)

// support is what the demo has found out about the cluster. An empty field was not checked.
type support struct {
	roundTrip, topicIDs, commits, transactions, logTopic string
	warnings                                             []string // about the coordination topic
}

func (s support) print(w io.Writer, logTopic string) {
	if s.logTopic == "" && s.topicIDs == "" {
		return
	}
	fmt.Fprintln(w, "\nwhat the cluster supports:")
	for _, row := range [][2]string{
		{"round trip", s.roundTrip},
		{"topic IDs", s.topicIDs},
		{"commits from outside a consumer group", s.commits},
		{"transactions", s.transactions},
		{"coordination topic " + logTopic, s.logTopic},
	} {
		fmt.Fprintf(w, "  %s: %s\n", row[0], printable(cmp.Or(row[1], "not checked")))
	}
	for _, warning := range s.warnings {
		fmt.Fprintf(w, "    warning: %s\n", printable(warning))
	}
	fmt.Fprintln(w)
}

// leaseFor returns the workers' lease for a round trip. It is short, so that a crash is soon over.
func leaseFor(roundTrip time.Duration) time.Duration {
	return min(shortestDemoLease+roundTripsPerLease*roundTrip, lease.MaxTTL).Round(500 * time.Millisecond)
}

// measure times requests and sets the lease. A write counts too, because a heartbeat is one, and some
// services take far longer for it than the network does.
func (s *stage) measure(ctx context.Context) error {
	request, err := medianTime(func() error {
		_, err := s.client.Topics(ctx)
		return err
	})
	if err != nil {
		return err
	}
	write, err := medianTime(func() error { return s.write(ctx, s.topic, 0, kafka.Message{Value: []byte("round trip")}) })
	if err != nil {
		return err
	}
	s.ttl = leaseFor(max(request, write))
	const precision = 10 * time.Microsecond
	s.support.roundTrip = fmt.Sprintf("%v, and %v for a write, so the demo's leases last %v", request.Round(precision), write.Round(precision), s.ttl)
	return nil
}

// write appends a message. It retries, because the leader of a new partition may not be ready.
func (s *stage) write(ctx context.Context, topic string, partition int32, m kafka.Message) error {
	producer := s.client.NewProducer(topic, partition)
	defer producer.Close()
	for backoff := (kafka.Backoff{}); ; {
		if _, err := producer.Append(ctx, []kafka.Message{m}); !kafka.Retriable(err) || backoff.Wait(ctx) != nil {
			return err
		}
	}
}

// checkDataRead and checkLogAccess try out permissions for which a worker would wait instead of failing.
func (s *stage) checkDataRead(ctx context.Context) error { return s.client.CheckRead(ctx, s.data, 0) }

// checkLogAccess writes a Probe, which changes no group's state.
func (s *stage) checkLogAccess(ctx context.Context) error {
	shard := lease.ShardOf(s.group)
	if err := s.client.CheckRead(ctx, s.log, shard); err != nil {
		return err
	}
	probe := lease.Record{Kind: lease.KindProbe, Version: lease.WireVersion, Probe: lease.Probe{Nonce: rand.Uint64()}}
	return s.write(ctx, s.logTopic, shard, coordlog.NewMessage(s.group, wire.AppendRecord(nil, &probe)))
}

// medianTime returns the median time of a few calls, which leaves out that of opening a connection.
func medianTime(call func() error) (time.Duration, error) {
	took := make([]time.Duration, roundTripSamples)
	for i := range took {
		began := time.Now()
		if err := call(); err != nil {
			return 0, err
		}
		took[i] = time.Since(began)
	}
	slices.Sort(took)
	return took[len(took)/2], nil
}

// checkTopicIDs looks at the metadata of the demo's topic.
func (s *stage) checkTopicIDs(context.Context) error {
	s.support.topicIDs = "yes"
	if lease.TopicID(s.data.ID).IsZero() {
		s.support.topicIDs = "no; a re-created topic can go unnoticed, and finished ranges and ExactlyOnce are not available"
	}
	return nil
}

// checkCommits commits the offset at which the group starts anyway, and reads it back. It returns an error only
// if the workers could not start: they need the permissions, and must be able to ask for offsets.
func (s *stage) checkCommits(ctx context.Context) error {
	metadata := offsetrules.Metadata(s.data.ID, 0, "demo", s.client.ClusterID())
	commit := []kafka.Committed{{Topic: s.topic, Metadata: metadata}}
	probe, cancel := context.WithTimeout(ctx, probeLimit+s.ttl)
	defer cancel()
	_ = s.client.CommitOffsets(probe, s.group, commit) // the entry has the error too
	refusal := commit[0].Err
	if kafka.Unauthorized(refusal) || ctx.Err() != nil {
		return cmp.Or(refusal, ctx.Err())
	}
	stored := []kafka.Committed{{Topic: s.topic}}
	_ = s.client.FetchOffsets(ctx, s.group, stored)
	switch {
	case refusal != nil:
		s.support.commits = failedProbe(refusal)
	case stored[0].Err != nil:
	case stored[0].Offset != 0 || stored[0].Metadata != metadata:
		s.support.commits = "no; the broker accepted a commit, but did not return it with its metadata, by which Marshal recognises its own offsets"
	default:
		s.support.commits = "yes"
	}
	return stored[0].Err
}

// checkTransactions commits a record and an offset in a transaction, as ExactlyOnce does. It must run after the
// workers have stopped, because they would receive the record.
func (s *stage) checkTransactions(ctx context.Context) {
	probe, cancel := context.WithTimeout(ctx, probeLimit+s.ttl)
	defer cancel()
	warning, err := s.client.CheckTransactions(probe)
	if err == nil {
		err = s.transact(probe)
	}
	switch {
	case ctx.Err() != nil:
	case errors.Is(err, kafka.ErrTxnIDAuthorization):
		s.support.transactions = "unknown; not authorized: grant Write on transactional IDs with the prefix " + demoPrefix
	case errors.Is(err, kafka.ErrUnsupportedVersion):
		s.support.transactions = "no, not as ExactlyOnce needs them; " + err.Error()
	case err != nil:
		s.support.transactions = failedProbe(err) + "; only ExactlyOnce needs them"
	case warning != nil:
		s.support.transactions = "yes, but " + warning.Error()
	default:
		s.support.transactions = "yes"
	}
}

func (s *stage) transact(ctx context.Context) error {
	t := s.client.NewTransactor(txn.ID(s.group, lease.InstanceID{}))
	if err := t.Reset(ctx, probeLimit+s.ttl); err != nil {
		return err
	}
	if err := t.Write(ctx, []*kafka.Record{{Topic: s.topic, Value: []byte("transaction")}}); err != nil {
		return err
	}
	if err := t.CommitOffsets(ctx, txn.Group(s.group), []kafka.Committed{{Topic: s.topic}}); err != nil {
		return err
	}
	return t.Commit(ctx)
}

// failedProbe describes a feature that did not work. A timeout or a missing permission does not show that the
// cluster lacks it.
func failedProbe(err error) string {
	if kafka.Unauthorized(err) || kafka.Retriable(err) || errors.Is(err, context.DeadlineExceeded) {
		return "unknown; " + err.Error()
	}
	return "no; " + err.Error()
}

// describeTopic lists a topic's size and settings. unreadable is why there are no settings, or nil.
func describeTopic(t kafka.Topic, settings map[string]string, unreadable error) string {
	fewest := slices.MinFunc(t.Partitions, func(a, b kafka.Partition) int { return cmp.Compare(a.Replicas, b.Replicas) })
	parts := []string{count(len(t.Partitions), "partition"), fmt.Sprint("replication factor ", fewest.Replicas)}
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		parts = append(parts, name+"="+settings[name])
	}
	if unreadable != nil {
		parts = append(parts, "other settings unknown")
	}
	return strings.Join(parts, ", ")
}

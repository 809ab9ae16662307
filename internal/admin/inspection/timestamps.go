package inspection

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Kafka has no request for the timestamp at an offset, so it is taken from the record batch. That
// works whatever the owner's release, and without an owner.
const (
	timestampLimit  = 2 * time.Second
	timestampBudget = 8 << 20          // bytes from one broker, after which no further request is sent
	retryDenied     = 10 * time.Minute // brokers log each request that they deny
)

// oldest describes the first message at or after a partition's committed offset.
type oldest struct {
	next      int64     // that committed offset
	found     bool      // the other fields are valid
	timestamp time.Time // zero if the message has none
	none      bool      // only transaction markers follow
	denied    bool      // the client may not read the topic
}

// measureAges sets the age of the oldest unfinished message of partitions that have one.
func (r *Replay) measureAges(ctx context.Context, client *kafka.Client, partitions []*diagnose.Partition, at time.Time) {
	var unknown []*diagnose.Partition
	for _, p := range partitions {
		if o := r.oldest[p.Key]; (!o.found || o.none || o.next != p.Next) && time.Since(r.denied[p.Key.Topic]) > retryDenied {
			unknown = append(unknown, p)
		}
	}
	slices.SortStableFunc(unknown, diagnose.MostBehindFirst)
	for key, o := range readOldest(ctx, client, unknown[:min(len(unknown), maxAgeLookups)]) {
		if r.oldest[key] = o; o.denied {
			r.denied[key.Topic] = time.Now()
		}
	}
	for _, p := range partitions {
		switch o := r.oldest[p.Key]; {
		case !o.found || o.next != p.Next:
		case o.none:
			p.Age, p.Finished, p.Late = 0, p.Lag(), false
		case o.timestamp.Sub(at) > diagnose.Patience: // the producer's clock or unit is wrong
			p.Age, p.Late = -1, false
		case o.timestamp.UnixMilli() > 0:
			p.Age = max(at.Sub(o.timestamp), 0)
			p.Late = p.Age > diagnose.Patience
		}
	}
}

// readOldest asks the leaders of partitions, in parallel.
func readOldest(ctx context.Context, client *kafka.Client, partitions []*diagnose.Partition) map[lease.Key]oldest {
	ctx, cancel := context.WithTimeout(ctx, timestampLimit+client.SlowestDial())
	defer cancel()
	byLeader := map[int32][]*oldestQuery{}
	for _, p := range partitions {
		if leader, ok := client.Leader(p.Key.Topic, p.Key.Partition); ok {
			byLeader[leader.Leader] = append(byLeader[leader.Leader], &oldestQuery{key: p.Key, end: p.End, oldest: oldest{next: p.Next}, part: kafka.FetchPart{
				Topic: p.Key.Topic, Partition: p.Key.Partition, Offset: p.Next, LeaderEpoch: leader.LeaderEpoch, LastEpoch: -1, MaxBytes: 16 << 10,
			}})
		}
	}
	var leaders sync.WaitGroup
	for broker, queries := range byLeader {
		leaders.Go(func() { askLeader(ctx, client, broker, slices.Clone(queries)) })
	}
	leaders.Wait()
	results := map[lease.Key]oldest{}
	for _, queries := range byLeader {
		for _, q := range queries {
			results[q.key] = q.oldest
		}
	}
	return results
}

type oldestQuery struct {
	oldest
	key    lease.Key
	end    int64
	part   kafka.FetchPart
	failed bool
}

// askLeader fetches until every query has a result. A batch that exceeds its partition's limit is
// returned only for the first partition of a request, so the limits grow.
func askLeader(ctx context.Context, client *kafka.Client, broker int32, queries []*oldestQuery) {
	conn, err := client.OpenFetch(ctx, broker, kafka.FetchSettings{MinBytes: 1, MaxBytes: timestampBudget / 2, LeaderOnly: true})
	if err != nil {
		return
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	var decoder records.Reader
	for bytes, progressed := 0, true; len(queries) > 0 && bytes < timestampBudget && progressed; {
		parts := make([]kafka.FetchPart, len(queries))
		for i, q := range queries {
			parts[i] = q.part
			q.part.MaxBytes = min(8*q.part.MaxBytes, 1<<20)
		}
		if conn.Send(parts, 0) != nil {
			return
		}
		response, err := conn.Receive()
		if err != nil {
			return
		}
		bytes, progressed = bytes+response.Bytes, false
		for i := range response.Parts {
			part := &response.Parts[i]
			progressed = queries[part.At].read(&decoder, part) || progressed
		}
		queries = slices.DeleteFunc(queries, func(q *oldestQuery) bool { return q.found || q.failed })
	}
}

// read applies a response, and reports whether that brought the query further.
func (q *oldestQuery) read(decoder *records.Reader, part *kafka.FetchedPart) bool {
	if part.Err != nil {
		q.failed, q.denied = true, errors.Is(part.Err, kafka.ErrAuthorization)
		return true
	}
	from := q.part.Offset
	decoder.Reset(part.Records, records.Options{Topic: q.key.Topic, Partition: q.key.Partition, From: from})
	for _, ok := decoder.NextBatch(); ok; _, ok = decoder.NextBatch() {
		var m sarama.ConsumerMessage
		if decoder.Record(&m) {
			q.found, q.timestamp, q.none = true, m.Timestamp, m.Offset >= q.end
			return true
		}
	}
	q.part.Offset, q.failed = decoder.Next(), decoder.Err() != nil
	q.none = !q.failed && q.part.Offset >= q.end
	q.found = q.none
	return q.failed || q.part.Offset > from
}

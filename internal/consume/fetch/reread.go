package fetch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/consume/budget"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
)

const (
	maxRereads = 2               // responses that a Fetcher has in memory for Reread
	rereadWait = 2 * time.Second // long enough for a read from tiered storage
	// Offsets that are further apart than this are fetched one by one, in small requests.
	rereadDistance = 2000
)

// Reread reads some offsets again with one request, at the Fetcher's isolation level. It leaves the
// queue and the position alone. The offsets must be ascending and distinct.
//
// It calls each for the offsets in order, until each returns false or the response ends. The message
// is nil if the offset holds none, and is valid during the call. After an error the caller should try
// again; Reread has reported it to the Owner.
func (p *Partition) Reread(ctx context.Context, offsets []int64, each func(*sarama.ConsumerMessage) bool) error {
	f := p.fetcher
	ctx, release := f.config.Client.Hold(ctx)
	defer release()
	if p.Closed() { // its offsets may be those of another cluster
		return kafka.ErrClosed
	}
	select {
	case f.rereads <- struct{}{}:
		defer func() { <-f.rereads }()
	case <-ctx.Done():
		return ctx.Err()
	}
	problem := Problem{Key: "replay " + p.String(), Period: f.retryPeriod() + rereadWait, Began: time.Now()}
	part, err := p.fetchAgain(ctx, offsets)
	if errors.Is(err, kafka.ErrOutOfRange) {
		err = p.passOutOfRange(ctx, offsets, each, err)
	} else if err == nil {
		err = p.pick(part, offsets, each)
	}
	if err == nil || ctx.Err() != nil {
		f.config.Problems.Clear(problem.Key)
		return err
	}
	f.RefreshMetadata()
	problem.What, problem.Err = fmt.Sprintf("%s cannot be read at offset %d for a replay", p, offsets[0]), err
	p.owner.Report(offsets[0], problem)
	return err
}

// fetchAgain fetches from the first of the offsets on.
func (p *Partition) fetchAgain(ctx context.Context, offsets []int64) (*kafka.FetchedPart, error) {
	config := &p.fetcher.config
	leader, ok := config.Client.Leader(p.topic, p.id)
	if !ok {
		return nil, errNoLeader
	}
	size := budget.MaxPartBytes
	if len(offsets) == 1 || offsets[1]-offsets[0] > rereadDistance {
		size = budget.MinPartBytes
	}
	request := kafka.FetchPart{
		Topic: p.topic, TopicID: p.topicID, Partition: p.id, Offset: offsets[0], LeaderEpoch: leader.LeaderEpoch, LastEpoch: -1,
		MaxBytes: int32(max(min(size, config.MaxBytes, config.MaxBufferedBytes/4/maxRereads), 1)),
	}
	part, err := p.fetchFrom(ctx, leader.Leader, request)
	if err == nil && part.Size() == 0 && part.PreferredReplica >= 0 { // a custom replica selector needs no rack
		request.Replica = kafka.Follower
		return p.fetchFrom(ctx, part.PreferredReplica, request)
	}
	return part, err
}

func (p *Partition) fetchFrom(ctx context.Context, broker int32, request kafka.FetchPart) (*kafka.FetchedPart, error) {
	config := &p.fetcher.config
	conn, err := config.Client.OpenFetch(ctx, broker, kafka.FetchSettings{
		MinBytes: 1, MaxBytes: request.MaxBytes, ReadCommitted: config.ReadCommitted, LeaderOnly: true, MaxBatchBytes: config.MaxBatchBytes,
	})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, conn.Discard)()
	if err := conn.Send([]kafka.FetchPart{request}, rereadWait); err != nil {
		return nil, err
	}
	response, err := conn.Receive()
	switch {
	case err != nil:
		return nil, err
	case len(response.Parts) == 0: // throttled
		return nil, errEmptyFetch
	}
	return &response.Parts[0], response.Parts[0].Err
}

// pick passes on the offsets that a response covers.
func (p *Partition) pick(part *kafka.FetchedPart, offsets []int64, each func(*sarama.ConsumerMessage) bool) error {
	p.Hold(part.Size())
	defer func() {
		if p.Release(part.Size()) {
			p.owner.Ready()
		}
		p.fetcher.Wake(p)
	}()
	var decoder records.Reader
	decoder.Reset(part.Records, records.Options{
		Topic: p.topic, Partition: p.id, From: offsets[0], ReadCommitted: p.fetcher.config.ReadCommitted, Aborted: part.Aborted,
		MaxBatchBytes: p.fetcher.config.MaxBatchBytes,
	})
	left := offsets
	pass := func(m *sarama.ConsumerMessage) {
		if left = left[1:]; !each(m) {
			left = nil
		}
	}
	for len(left) > 0 {
		if _, ok := decoder.NextBatch(); !ok {
			break
		}
		for m := (sarama.ConsumerMessage{}); len(left) > 0 && decoder.Record(&m); m = (sarama.ConsumerMessage{}) {
			for len(left) > 0 && left[0] < m.Offset {
				pass(nil)
			}
			if len(left) > 0 && left[0] == m.Offset {
				pass(&m)
			}
		}
	}
	for len(left) > 0 && (left[0] < decoder.Next() || left[0] >= part.HighWatermark) {
		pass(nil)
	}
	if len(left) == len(offsets) {
		return cmp.Or(decoder.Err(), errEmptyFetch)
	}
	return nil
}

// passOutOfRange passes on the leading offsets that the partition does not have. It returns cause if
// there are none.
func (p *Partition) passOutOfRange(ctx context.Context, offsets []int64, each func(*sarama.ConsumerMessage) bool, cause error) error {
	bounds := p.fetcher.config.Client.Offsets(ctx, []kafka.OffsetQuery{
		{Topic: p.topic, Partition: p.id, At: sarama.OffsetOldest}, {Topic: p.topic, Partition: p.id, At: sarama.OffsetNewest},
	})
	if err := cmp.Or(bounds[0].Err, bounds[1].Err); err != nil || bounds[1].Offset < 0 {
		return cmp.Or(err, cause)
	}
	for _, offset := range offsets {
		if bounds[0].Offset <= offset && offset < bounds[1].Offset {
			break
		}
		if cause = nil; !each(nil) {
			break
		}
	}
	return cause
}

// FinishedNow returns a function that reports whether an offset needed no more delivery when
// FinishedNow was called.
func (p *Partition) FinishedNow() func(offset int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	position, finished, omitted := p.win.Position(), p.win.Finished(), p.win.Omitted()
	return func(offset int64) bool {
		return offset < position || finished.Next(offset) > offset || omitted.Next(offset) > offset
	}
}

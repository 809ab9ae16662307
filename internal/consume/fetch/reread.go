package fetch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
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

// Place names a partition of any topic.
type Place struct {
	Topic     string
	TopicID   [16]byte
	Partition int32
}

// Reread reads some offsets again with one request, at the Fetcher's isolation level. It leaves the
// queue and the position alone. The offsets must be ascending and distinct.
//
// It calls each for the offsets in order, until each returns false or the response ends. The message
// is nil if the offset holds none, and is valid during the call. If the first offsets are below the
// start of the partition, Reread only returns their number. After an error the caller should try
// again; Reread has reported it to the Owner.
func (p *Partition) Reread(ctx context.Context, offsets []int64, each func(*sarama.ConsumerMessage) bool) (expired int, err error) {
	f := p.fetcher
	ctx, release := f.config.Client.Hold(ctx)
	defer release()
	select {
	case f.rereads <- struct{}{}:
		defer func() { <-f.rereads }()
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	began := time.Now()
	expired, err = p.RereadFrom(ctx, Place{p.topic, p.topicID, p.id}, offsets, each)
	p.ReportReread(ctx, p.String(), offsets[0], began, err)
	return expired, err
}

// ReportReread reports to the Owner how an attempt to read the message at an offset of p again has ended. from
// names where it was read. Reread calls it itself.
func (p *Partition) ReportReread(ctx context.Context, from string, offset int64, began time.Time, err error) {
	f := p.fetcher
	problem := Problem{Key: "replay " + from, Period: f.retryPeriod() + rereadWait, Began: began, Err: err}
	if err == nil || ctx.Err() != nil || p.Closed() {
		f.config.Problems.Clear(problem.Key)
		return
	}
	f.RefreshMetadata()
	problem.What = fmt.Sprintf("%s cannot be read at offset %d for a replay", p, offset)
	if from != p.String() {
		problem.What += " from " + from
	}
	p.owner.Report(offset, problem)
}

// RereadFrom is like Reread for any partition whose metadata the client has. The response counts as
// memory of p. It reports no error to the Owner, and the caller must limit how many calls run at once.
func (p *Partition) RereadFrom(ctx context.Context, from Place, offsets []int64, each func(*sarama.ConsumerMessage) bool) (expired int, err error) {
	ctx, release := p.fetcher.config.Client.Hold(ctx)
	defer release()
	if p.Closed() { // its offsets may be those of another cluster
		return 0, kafka.ErrClosed
	}
	part, err := p.fetchAgain(ctx, from, offsets)
	if errors.Is(err, kafka.ErrOutOfRange) {
		return p.passOutOfRange(ctx, from, offsets, each, err)
	} else if err != nil {
		return 0, err
	}
	return 0, p.pick(part, from, offsets, each)
}

// fetchAgain fetches from the first of the offsets on.
func (p *Partition) fetchAgain(ctx context.Context, from Place, offsets []int64) (*kafka.FetchedPart, error) {
	config := &p.fetcher.config
	leader, ok := config.Client.Leader(from.Topic, from.Partition)
	if !ok {
		return nil, errNoLeader
	}
	size := budget.MaxPartBytes
	if len(offsets) == 1 || offsets[1]-offsets[0] > rereadDistance {
		size = budget.MinPartBytes
	}
	request := kafka.FetchPart{
		Topic: from.Topic, TopicID: from.TopicID, Partition: from.Partition, Offset: offsets[0], LeaderEpoch: leader.LeaderEpoch, LastEpoch: -1,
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
func (p *Partition) pick(part *kafka.FetchedPart, from Place, offsets []int64, each func(*sarama.ConsumerMessage) bool) error {
	p.Hold(part.Size())
	defer func() {
		if p.Release(part.Size()) {
			p.owner.Ready()
		}
		p.fetcher.Wake(p)
	}()
	var decoder records.Reader
	decoder.Reset(part.Records, records.Options{
		Topic: from.Topic, Partition: from.Partition, From: offsets[0], ReadCommitted: p.fetcher.config.ReadCommitted, Aborted: part.Aborted,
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

// passOutOfRange counts the offsets below the start of the partition, or passes all on if they are beyond
// its end. It returns cause if the partition has the first offset.
func (p *Partition) passOutOfRange(ctx context.Context, from Place, offsets []int64, each func(*sarama.ConsumerMessage) bool, cause error) (expired int, err error) {
	bounds := p.fetcher.config.Client.Offsets(ctx, []kafka.OffsetQuery{
		{Topic: from.Topic, Partition: from.Partition, At: sarama.OffsetOldest}, {Topic: from.Topic, Partition: from.Partition, At: sarama.OffsetNewest},
	})
	if err := cmp.Or(bounds[0].Err, bounds[1].Err); err != nil || bounds[1].Offset < 0 {
		return 0, cmp.Or(err, cause)
	}
	if from.Topic == p.topic && from.Partition == p.id {
		p.noteLogStart(bounds[0].Offset)
	}
	if expired, _ = slices.BinarySearch(offsets, bounds[0].Offset); expired > 0 {
		return expired, nil
	}
	if offsets[0] < bounds[1].Offset {
		return 0, cause
	}
	for range offsets {
		if !each(nil) {
			break
		}
	}
	return 0, nil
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

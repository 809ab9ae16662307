package fetch

import (
	"context"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

// LogStart returns the first offset that Kafka has, according to the latest response, or 0 before there was one.
// It is above the position if retention has removed unfinished messages.
func (p *Partition) LogStart() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.logStart
}

// RefreshLogStart asks the leader for LogStart, which stays as it is if that fails.
func (p *Partition) RefreshLogStart(ctx context.Context) {
	ctx, release := p.fetcher.config.Client.HoldMerged(ctx) // all partitions may ask at once
	defer release()
	query := kafka.OffsetQuery{Topic: p.topic, Partition: p.id, At: sarama.OffsetOldest}
	if start := p.fetcher.config.Client.Offsets(ctx, []kafka.OffsetQuery{query})[0]; start.Err == nil {
		p.noteLogStart(start.Offset)
	}
}

func (p *Partition) noteLogStart(offset int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.logStart = offset
}

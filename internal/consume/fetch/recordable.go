package fetch

import (
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/window"
)

// LimitToRecordable makes Take stop while the ranges might become too large to record. The Decoder must then
// obey Batch.Horizon. Take calls inOrder under the lock; see progress.Record.LimitToRecordable.
func (p *Partition) LimitToRecordable(inOrder func() window.Ranges) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.record.LimitToRecordable(inOrder)
}

// UseCheckpoint says that the ranges must fit in capacity bytes of a transaction's checkpoint.
func (p *Partition) UseCheckpoint(capacity int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.record.UseCheckpoint(capacity)
}

// ForCheckpoint is like Progress, for the next checkpoint.
func (p *Partition) ForCheckpoint() progress.Set {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.record.ForCheckpoint(p.record.Finished(p.reached - 1))
}

// Horizon returns the offset at which a Decoder must stop: it may read a record only while Next is lower.
func (b *Batch) Horizon() int64 { return b.horizon }

// mayDecode sets the horizon of the first batch, and reports whether it is before it. The caller holds p.mu.
func (p *Partition) mayDecode(records *Batch) bool {
	records.horizon = p.record.Horizon(records.Next())
	return records.Next() < records.horizon || records.Left() == 0
}

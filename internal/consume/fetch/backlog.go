package fetch

import (
	"time"

	"github.com/kafka-marshal/marshal/internal/window"
)

// A message's age counts from its timestamp. If it has none, or one in the future, the age counts from
// when it was fetched. Timestamps are read once per record batch, unless the batch spans a long time.

// backlog holds the times of a partition's messages, in Unix ms. Partition.mu guards it.
type backlog struct {
	fetched window.Times
	// The messages from the next offset to fetch up to unfetchedEnd count from unfetchedAt.
	unfetchedEnd, unfetchedAt int64
}

// noteTimes records the times of a batch that is about to be queued. The caller holds p.mu.
func (p *Partition) noteTimes(b *Batch) {
	now, position, first := p.endAt.UnixMilli(), p.win.Position(), true
	b.Times(max(1000, (now-b.Newest())/256), func(offset, ms int64) {
		if ms <= 0 || ms > now {
			ms = now
		}
		if first { // a gap before the batch belongs to it
			offset, first = p.next, false
		}
		p.backlog.fetched.Note(offset, ms, position)
		p.backlog.unfetchedEnd, p.backlog.unfetchedAt = p.logEnd, ms // the best guess for what follows
	})
}

// noteEnd records when messages that are not fetched yet were first seen. The caller holds p.mu.
func (p *Partition) noteEnd() {
	if p.watermark > p.next && p.backlog.unfetchedEnd <= p.next {
		p.backlog.unfetchedEnd, p.backlog.unfetchedAt = p.watermark, p.endAt.UnixMilli()
	}
}

// Backlog returns the number of unfinished messages and the age of the oldest. Both are 0 if there is
// none, and -1 if they are unknown. It counts the messages behind an open transaction.
func (p *Partition) Backlog(now time.Time) (unfinished int64, age time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	_, end := p.knownEnds()
	position := p.win.Position()
	if unfinished = p.lagTo(end); unfinished > 0 && !p.outOfRange {
		unfinished = p.win.Unfinished(end)
	}
	var since int64
	switch {
	case position < p.next:
		since = p.backlog.fetched.At(position)
	case unfinished <= 0:
		return unfinished, time.Duration(unfinished)
	case position < p.backlog.unfetchedEnd:
		since = p.backlog.unfetchedAt
	}
	if since == 0 {
		return unfinished, -1
	}
	return unfinished, max(now.Sub(time.UnixMilli(since)), 0)
}

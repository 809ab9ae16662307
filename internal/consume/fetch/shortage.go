package fetch

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/consume/budget"
)

// watchMemory reviews the queues while memory is short. Otherwise it sleeps. Each review also finds the
// memory that finished messages have freed.
func (f *Fetcher) watchMemory(ctx context.Context) {
	var due <-chan time.Time
	for warned := false; ; {
		select {
		case <-ctx.Done():
			return
		case <-f.shortages:
		case <-due:
		}
		found := f.review()
		if found.HeldBack > 0 && !warned {
			warned = true
			f.config.Hooks.Warn(fmt.Sprintf("partitions take turns to be read, because their record batches do not all fit in the limit of %.3g MiB: "+
				"%d of %d are waiting; more can be read at once with more workers, or with a higher MaxBufferedBytes",
				float64(f.config.MaxBufferedBytes)/(1<<20), found.HeldBack, f.Partitions()))
		}
		f.reportStarvation(found.Enough)
		if due = nil; found.Pace != budget.Unhindered {
			due = time.After(found.Next)
		}
		clock.Sleep(ctx, budget.MinReviewPause)
	}
}

var errStarved = errors.New("their record batches do not all fit")

// reportStarvation reports the limit that the application needs, or ends that problem if enough is 0.
func (f *Fetcher) reportStarvation(enough int64) {
	const key = "memory"
	if enough == 0 {
		f.config.Problems.Clear(key)
		return
	}
	advice := fmt.Sprintf("raise MaxBufferedBytes from %.3g MiB to %d MiB, or add workers", float64(f.config.MaxBufferedBytes)/(1<<20), enough>>20+1)
	if enough>>20+1 > math.MaxInt32>>20 {
		advice = "add workers, because this one would need more memory than MaxBufferedBytes can allow"
	}
	f.config.Hooks.Report(Problem{
		Key: key, Began: time.Now().Add(-budget.StarvedAfter),
		What: "the application has finished almost nothing for a minute while partitions wait for memory",
		Err:  fmt.Errorf("%w; unless its handlers hang or fail, %s", errStarved, advice),
	})
}

// review frees memory as the budget decides.
func (f *Fetcher) review() budget.Findings {
	f.mu.Lock()
	parts, queues := make([]*Partition, 0, len(f.partitions)), make([]budget.Queue, 0, len(f.partitions))
	for p := range f.partitions {
		parts, queues = append(parts, p), append(queues, p.describeQueue())
	}
	found := f.budget.Review(f.limits(), f.usage(), queues, f.config.Clock.Mono())
	f.memory.heldPeak.Store(int64(found.HeldPeak))
	f.memory.topicShare.Store(int64(found.TopicShare))
	f.memory.pace.Store(uint32(found.Pace))
	f.mu.Unlock()

	for i, p := range parts { // trimming copies megabytes, so fetching continues meanwhile
		if verdict := queues[i].Verdict; verdict != budget.Keep && p.free(verdict) {
			p.owner.Ready() // so that Take is called when the application can use its messages
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.wakeAll()
	return found
}

// describeQueue returns the state of p for a review. The caller holds Fetcher.mu.
func (p *Partition) describeQueue() budget.Queue {
	p.mu.Lock()
	defer p.mu.Unlock()
	_, kept := p.batchesInShare()
	return budget.Queue{
		Account:  p.account(),
		Queued:   [...]int{budget.Main: p.queued - p.express, budget.Express: p.express},
		Progress: p.progress(),
		Paused:   !p.owner.Open(),
		Blocked:  p.stalled || p.refused || p.room() <= 0,
		Surplus:  p.queued - kept,
		Held:     int(p.held.Load()),
	}
}

// progress returns how far the application has got with p. The caller holds p.mu.
func (p *Partition) progress() budget.Progress {
	return budget.Progress{Taken: p.taken, Bytes: p.popped, Unfinished: p.win.Pending()}
}

// batchesInShare returns the number and the size of the queued batches that begin within the partition's
// share. The caller holds p.mu.
func (p *Partition) batchesInShare() (batches, bytes int) {
	share := p.fetcher.Share()
	if p.queued <= share {
		return len(p.queue), p.queued
	}
	for ; batches < len(p.queue) && bytes < share; batches++ {
		bytes += p.queue[batches].bytes
	}
	return batches, bytes
}

// shorten drops the batches that begin beyond the partition's share. The caller holds p.mu.
func (p *Partition) shorten() {
	kept, _ := p.batchesInShare()
	if kept == len(p.queue) {
		return
	}
	p.resumeAt(p.queue[kept].Next())
	for _, b := range p.queue[kept:] {
		p.buffer(b.lane, -b.bytes)
	}
	p.queue = slices.Delete(p.queue, kept, len(p.queue))
}

// free carries out a verdict, and reports whether it has suspended p.
func (p *Partition) free(verdict budget.Verdict) (suspended bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case len(p.queue) == 0:
		return false
	case verdict == budget.Trim:
		p.slow.Store(true)
		if p.held.Load() > 0 { // otherwise the application may keep the whole batch, uncounted, beside the copy
			p.trim()
		}
		return false
	case verdict == budget.Shorten:
		p.shorten()
		return false
	}
	p.refetch(p.queue[0].Next())
	p.suspended = true
	return true
}

// trim frees the part of the first batch that has been taken, if that is worth copying the rest. The
// caller holds p.mu.
func (p *Partition) trim() {
	if len(p.queue) == 0 {
		return
	}
	if b := &p.queue[0]; b.Consumed() >= max(b.bytes/8, batchOverhead) && p.shared == 0 { // while it is pinned, a copy would only add to it
		p.unshare()
		bytes := b.Trim() + batchOverhead
		p.buffer(b.lane, bytes-b.bytes)
		b.bytes, b.started = bytes, false
	}
}

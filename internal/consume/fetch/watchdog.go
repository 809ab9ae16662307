package fetch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
)

// A partition can fall silent without any error: responses omit it or report no new records
// although its log grows. The watchdog detects that with ListOffsets and replaces the connections.

// verifyEvery is the number of LagIntervals without a message after which the end offset is
// verified even though fetches report it.
const verifyEvery = 6

// observation records that a partition was behind its end with nothing buffered.
type observation struct {
	end       int64 // according to ListOffsets; 0 means no observation
	at        time.Time
	responses [2]int // on each connection to its broker until then
}

// endIsStale reports whether the end offset of p should be requested.
func (f *Fetcher) endIsStale(p *Partition) bool {
	interval := f.config.LagInterval
	verifyAfter := verifyEvery * interval
	if f.follows(p) { // a follower that stops replicating reports no error
		verifyAfter = interval / 2
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Since(p.endAt) >= interval || time.Since(p.verifiedAt) >= verifyAfter || p.observation.end > 0
}

// silentSince returns the next offset to fetch for p, and its latest known end. If fetches still have not
// reported the end that an earlier check saw, although p was asked for all along, it returns that check's time.
func (f *Fetcher) silentSince(p *Partition) (next, end int64, since time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	s, seen, now := &p.route, p.observation, time.Now()
	active := s.active
	p.verifiedAt, s.active = now, false
	wanted := p.owner.Open() && !p.outOfRange && p.queued == 0 && p.wants(f.limits(), 0) && !s.account.Waiting()
	switch {
	case !wanted || s.broker == nil || s.failing || p.next >= p.logEnd: // a failure is reported elsewhere
		p.observation = observation{}
	case seen.end == 0 || p.fetchedEnd >= seen.end || active:
		p.observation = observation{p.logEnd, now, s.broker.responses}
	// On a slow link, the two requests from before the observation and the next two may take any time.
	case s.broker.isReceiving(longPoll, seen), s.broker.isReceiving(shortPoll, seen):
	case now.Sub(seen.at) >= f.config.MaxWait+kafka.IOLimit: // a response may take this long to begin
		since = seen.at
	}
	return p.next, p.logEnd, since
}

// isReceiving reports whether one of the first four responses since an observation is arriving on a connection. At
// most two of the other connection's count. The caller holds Fetcher.mu.
func (b *broker) isReceiving(which int, since observation) bool {
	own, other := b.responses[which]-since.responses[which], b.responses[1-which]-since.responses[1-which]
	return own+min(other, 2) < 4 && b.conns[which] != nil && b.conns[which].Receiving()
}

// checkSilence examines a partition whose end offset was just read.
func (f *Fetcher) checkSilence(p *Partition) {
	next, end, since := f.silentSince(p)
	key := "silence of " + p.String()
	if p.observation.end == 0 {
		f.config.Problems.Clear(key)
	} else if !since.IsZero() {
		f.reconnect(p)
		p.owner.Failed(next, errSilent)
		p.owner.Report(next, Problem{
			Key: key, Period: f.config.LagInterval, Began: since, Err: errSilent,
			What: fmt.Sprintf("%s is stuck at offset %d, %d behind its end at %d", p, next, end-next, end),
		})
	}
}

var errSilent = errors.New("fetches return nothing although the partition has more messages")

// reconnect replaces both connections to the broker of p, and returns p from a follower to its
// leader.
func (f *Fetcher) reconnect(p *Partition) {
	f.RefreshMetadata()
	f.mu.Lock()
	defer f.mu.Unlock()
	if b := p.route.broker; b != nil {
		b.stale = [2]bool{true, true}
		if p.route.following.at(b.id) {
			b.followerFailed(p, errSilent)
		}
		b.wake()
	}
}

// takeStale reports whether a connection must be replaced, and clears that request.
func (b *broker) takeStale(which int) bool {
	b.f.mu.Lock()
	defer b.f.mu.Unlock()
	stale := b.stale[which]
	b.stale[which] = false
	return stale
}

// watchEnds reads stale end offsets every LagInterval and checks those partitions for silence.
func (f *Fetcher) watchEnds(ctx context.Context) {
	timer := time.NewTicker(f.config.LagInterval)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		case <-f.unknownEnds:
		}
		var stale []*Partition
		for _, p := range f.config.Hooks.Partitions() {
			if f.endIsStale(p) {
				stale = append(stale, p)
			}
		}
		report := f.reporter("lag", "cannot read end offsets", problems.ReportEvery+f.config.LagInterval)
		attempt, cancel := context.WithTimeout(kafka.OnDelay(ctx, report), f.config.Client.RequestTimeout())
		var failed problems.PartitionErrors
		for _, p := range f.ReadEnds(attempt, stale, &failed) {
			f.checkSilence(p)
			f.wakeIfOmitted(p)
		}
		cancel()
		if err := failed.Err(); err != nil && ctx.Err() == nil {
			report(err)
		} else {
			f.config.Problems.Clear("lag")
		}
	}
}

// wakeIfOmitted has a partition picked again if only its end offset can tell whether it is behind.
func (f *Fetcher) wakeIfOmitted(p *Partition) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if p.route.omitted && p.route.broker != nil {
		p.route.broker.wake()
	}
}

// ReadEnds updates the start and end offsets of parts from their leaders. It returns the partitions
// that succeeded and adds the others to failed.
func (f *Fetcher) ReadEnds(ctx context.Context, parts []*Partition, failed *problems.PartitionErrors) (reported []*Partition) {
	if len(parts) == 0 {
		return nil
	}
	bounds := f.bounds()
	queries := make([]kafka.OffsetQuery, 0, len(bounds)*len(parts))
	for _, p := range parts {
		for _, at := range bounds {
			queries = append(queries, kafka.OffsetQuery{Topic: p.topic, Partition: p.id, At: at})
		}
	}
	offsets := f.config.Client.Offsets(ctx, queries)
	for i, p := range parts {
		own := offsets[i*len(bounds):]
		first, watermark, end := own[0], own[1], own[len(bounds)-1]
		err := cmp.Or(first.Err, watermark.Err, end.Err)
		failed.Add(p.topic, p.id, err)
		if err == nil {
			p.setEnd(first.Offset, end.Offset, watermark.Offset)
			reported = append(reported, p)
		}
	}
	return reported
}

// bounds returns what to ask ListOffsets for: a partition's start, its high watermark, and its
// readable end if that can differ.
func (f *Fetcher) bounds() []int64 {
	if f.config.ReadCommitted {
		return []int64{sarama.OffsetOldest, sarama.OffsetNewest, kafka.LastStable}
	}
	return []int64{sarama.OffsetOldest, sarama.OffsetNewest}
}

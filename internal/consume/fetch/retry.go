package fetch

import (
	"errors"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/kafka"
)

const (
	// toleratedEmpty is the number of consecutive empty responses that are retried without a pause.
	toleratedEmpty = 2
	// retryGrid aligns long backoffs, so that many failing partitions share a request.
	retryGrid = 200 * time.Millisecond
	// maxEarlyPause bounds the pause after a broker has responded early with nothing.
	maxEarlyPause = 100 * time.Millisecond
)

var (
	errNoLeader   = errors.New("the partition has no leader")
	errEmptyFetch = errors.New("the broker returns no records below the end of the partition")
)

func (f *Fetcher) newBackoff() kafka.Backoff {
	return kafka.Backoff{Min: f.config.RetryBackoffMin, Max: f.config.RetryBackoffMax}
}

// retryPeriod returns the longest time between two responses for a failing partition.
func (f *Fetcher) retryPeriod() time.Duration {
	return f.config.RetryBackoffMax + 2*f.config.MaxWait
}

// handleError handles a partition for which the broker reported an error or truncation.
func (b *broker) handleError(a *requestPart, part *kafka.FetchedPart) {
	f := b.f
	stale := kafka.StaleMetadata(part.Err)
	if stale {
		f.RefreshMetadata()
	}
	switch {
	case !b.retryLater(a, part.Err):
	case part.Diverging, errors.Is(part.Err, kafka.ErrOutOfRange):
		b.f.suspectOffset(a, part.DivergesAt)
	case stale, kafka.Retriable(part.Err) && !f.config.Problems.Persists(a.p.ProblemKey(), time.Now()):
		// Leader changes and brief broker errors are routine, so readers are not interrupted.
		f.reportUnreadable(a.p, a.offset, part.Err)
	default:
		f.fail(a.p, a.offset, part.Err)
	}
}

// retryLater schedules the next fetch after a failure. It reports whether the failure counts: only
// the leader's response does.
func (b *broker) retryLater(a *requestPart, err error) bool {
	f, p := b.f, a.p
	f.mu.Lock()
	defer f.mu.Unlock()
	if p.route.broker != b {
		return false
	}
	p.route.failing = true
	if p.route.epoch == a.epoch { // otherwise the request was outdated, and the next one is not
		f.backOff(p)
	}
	if p.route.following.at(b.id) {
		b.followerFailed(p, err)
		return false
	}
	f.assign(p) // the response may have named the new leader
	return true
}

// backOff leaves p out of requests for a time that grows with each call. The caller holds f.mu.
func (f *Fetcher) backOff(p *Partition) {
	delay := p.route.backoff.Next()
	p.route.retry = f.config.Clock.Mono() + delay
	if delay >= 2*retryGrid {
		p.route.retry = p.route.retry.Truncate(retryGrid)
	}
}

// succeeded clears the failures of p, and tells the budget what has arrived for it.
func (b *broker) succeeded(p *Partition, got receipt, now time.Duration) {
	b.f.mu.Lock()
	defer b.f.mu.Unlock()
	b.f.clearFailures(p)
	if p.route.following.at(b.id) {
		p.route.followerFailures = 0
	}
	account := &p.route.account
	if got.wire > 0 {
		account.Sizes.Grew(got.wire, got.memory)
		account.Topic.Grew(got.wire, got.memory)
	}
	if got.dropped > 0 {
		account.Sizes.Dropped(got.dropped)
	}
	if got.advanced {
		if got.reserved > 0 { // a small response is queued before the next request, which then never finds p idle
			b.f.limits().NoteDemand(account, got.idle, b.latency, now)
		}
		b.f.budget.Arrived(account, got.memory, got.reserved > 0, now)
		p.slow.Store(false)
		p.route.active = true
	}
}

// clearFailures ends the backoff of p and withdraws its reports. The caller holds f.mu.
func (f *Fetcher) clearFailures(p *Partition) {
	p.route.empty, p.route.retry = 0, 0
	if p.route.failing {
		p.route.failing = false
		p.route.backoff.Reset()
		delete(f.suspects, p)
		f.config.Problems.Clear(p.ProblemKey())
	}
}

// handleEmpty handles the partitions that a response left without records although they have some.
// Tiered storage does that while it loads a segment. The offset never moves on such a response.
func (b *broker) handleEmpty(r *request, response *kafka.FetchResponse) {
	f := b.f
	f.mu.Lock()
	defer f.mu.Unlock()
	tolerated := toleratedEmpty
	if r.advanced { // a broker returns a large or remote batch for only one partition per request
		tolerated += 2 * len(b.partitions)
	}
	for i := range r.parts {
		a, p := &r.parts[i], r.parts[i].p
		if p.route.omitted = r.advanced && !a.reported; p.route.omitted && a.first && !p.route.endAsked {
			p.route.endAsked = true
			clock.Notify(f.unknownEnds)
		}
		if !a.empty || p.route.broker != b {
			continue
		}
		delete(f.suspects, p) // the broker accepted the offset
		if response.Throttle > 0 || r.advanced && response.Bytes+a.maxBytes > r.maxBytes {
			continue
		}
		p.route.empty++
		if p.route.empty <= tolerated {
			continue
		}
		p.route.failing = true
		if !r.advanced {
			f.backOff(p)
		}
		if p.route.following.at(b.id) {
			b.followerFailed(p, errEmptyFetch)
		} else {
			f.reportUnreadable(p, a.offset, errEmptyFetch)
		}
	}
}

// pace delays the next request if the broker keeps responding early with nothing.
func (b *broker) pace(r *request, response *kafka.FetchResponse) {
	b.f.mu.Lock()
	defer b.f.mu.Unlock()
	b.responses[r.conn]++
	switch {
	case r.advanced, r.wait > 0 && response.Began.Sub(response.Sent) >= r.wait/2:
		b.early = 0
	case r.wait > 0 && !r.interrupted:
		b.early++
		if b.early > toleratedEmpty {
			delay := min(time.Duration(b.early)*shortWait, r.wait, maxEarlyPause)
			b.pausedUntil = max(b.pausedUntil, b.f.config.Clock.Mono()+delay)
		}
	}
}

// fail returns err to the partition's readers, and reports it like reportUnreadable.
func (f *Fetcher) fail(p *Partition, offset int64, err error) {
	p.owner.Failed(offset, err)
	f.reportUnreadable(p, offset, err)
}

// reportUnreadable reports a failed fetch without interrupting the partition's readers.
func (f *Fetcher) reportUnreadable(p *Partition, offset int64, err error) {
	p.owner.Report(offset, Problem{
		Key: p.ProblemKey(), Period: f.retryPeriod(), Began: time.Now(),
		What: fmt.Sprintf("%s cannot be read at offset %d", p, offset), Err: kafka.WithWrongBrokerHint(err),
	})
}

// reportLeaderless reports a partition without a leader. The caller holds f.mu.
func (f *Fetcher) reportLeaderless(p *Partition) {
	p.owner.Report(p.Status().Next, Problem{
		Key: p.ProblemKey(), Period: f.config.RetryBackoffMax, Began: time.Now(),
		What: "cannot fetch " + p.String(), Err: errNoLeader,
	})
}

package kafka

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// pace is what the responses of a leader say about its speed.
type pace struct {
	bytes       int           // of the latest request that was large enough to show more than the latency
	took        time.Duration // that request
	throttledTo time.Time
}

// after returns the pace after a response.
func (p pace) after(r *produceRequest, resp kmsg.Response, now time.Time) pace {
	if r.size >= firstBatchBytes {
		p.bytes, p.took = r.size, now.Sub(r.sentAt)
	}
	p.throttledTo = throttleOf(resp, now).until
	return p
}

func (s *sender) paceOf(addr string) pace {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.paces[addr]
}

// uploadTime returns how much longer than a small request r may take before it is overdue. A leader that has
// just been slow gets more time, or each request on a slow link would be sent twice.
func (s *sender) uploadTime(r *produceRequest) time.Duration {
	upload := time.Duration(r.size) * time.Second / slowUplink
	if last := s.paceOf(r.addr); last.bytes > 0 {
		expected := time.Duration(float64(last.took) * float64(r.size) / float64(last.bytes))
		return max(upload, min(2*expected, s.client.set.readTimeout))
	}
	return upload
}

// awaitThrottle leaves the broker at addr alone for as long as it has asked, because a quota was exceeded
// (KIP-219). It would accept batches on other connections, but then ignore those for even longer, and the
// heartbeats need them.
//
// A transaction does not wait beyond its deadline. It would be aborted, and its batches would count against
// the quota twice. Its caller waits afterwards instead.
func (s *sender) awaitThrottle(ctx context.Context, addr string) error {
	until := s.paceOf(addr).throttledTo
	deadline, limited := ctx.Deadline()
	if time.Until(until) <= 0 || s.transactional && limited && deadline.Sub(until) < IOLimit {
		return nil
	}
	return sleep(ctx, time.Until(until))
}

// throttle returns what remains of the longest throttle.
func (s *sender) throttle() (longest time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.paces {
		longest = max(longest, time.Until(p.throttledTo))
	}
	return longest
}

// capacity returns how many bytes of records for these queues make about one request for each leader. It
// allows for batches above their limits, which could not rise otherwise.
func (s *sender) capacity(queues []*produceQueue) (bytes int) {
	s.mu.Lock()
	perRequest := int(0.9 * float64(s.requests.max(time.Now())) * min(max(float64(s.encoded)/float64(max(s.sent, 1)), 1), 100))
	s.mu.Unlock()
	byLeader := map[string]int{}
	for _, q := range queues {
		byLeader[q.addr] += min(2*q.rules.batchBytes(), maxBatchBytes)
	}
	for _, batches := range byLeader {
		bytes += min(batches, perRequest)
	}
	return bytes
}

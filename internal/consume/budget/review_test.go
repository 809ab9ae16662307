package budget

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// shortage is a Budget whose memory is full of the queued batches of one topic. A slow partition of
// that topic waits for memory. The tests call Budget.Review, which decides which queues to discard for
// waiting partitions.
type shortage struct {
	Budget
	queues []Queue // the waiting partition is the last
	now    time.Duration
}

func newShortage(occupants int, q Queue) *shortage {
	s, topic := &shortage{now: start}, new(Topic)
	for range occupants {
		q.Account, q.Queued[Main] = slow(), batch
		q.Account.Topic = topic
		s.Arrived(q.Account, batch, true, start)
		s.queues = append(s.queues, q)
	}
	s.wait(topic)
	return s
}

// wait adds a slow partition that is refused memory.
func (s *shortage) wait(topic *Topic) *Account {
	a, full := slow(), leaving(0)
	a.Topic, full.Queued[Express] = topic, 8*mib
	s.queues = append(s.queues, Queue{Account: a})
	s.Plan(defaults, full, Request{}, fetchCandidates(a), s.now)
	return a
}

// review calls Budget.Review once. It returns the findings, and how many queues of fetched batches are
// to be discarded.
func (s *shortage) review() (found Findings, discards int) {
	u := leaving(0)
	u.Queued[Express], s.queues[0].Account.Topic.Used = 8*mib, 56*mib
	for i := range s.queues {
		s.queues[i].Verdict = Keep
	}
	found = s.Review(defaults, u, s.queues, s.now)
	for _, q := range s.queues {
		if q.Verdict >= Shorten {
			discards++
		}
	}
	s.now += maxReviewPause
	return found, discards
}

// discardedAfter runs reviews for up to an hour, and returns the time until one discards a queue. The
// first queue finishes a message at the given interval, unless that is 0.
func (s *shortage) discardedAfter(finishEvery time.Duration) time.Duration {
	for began := s.now; s.now < began+time.Hour; {
		passed := s.now - began
		if finishEvery > 0 && passed > 0 && passed%finishEvery == 0 {
			s.queues[0].Progress.Taken++
		}
		if _, discards := s.review(); discards > 0 {
			return passed
		}
	}
	return time.Hour
}

func TestUnreadBufferIsDiscardedIfAnotherPartitionWaitsForMemory(t *testing.T) {
	for name, q := range map[string]Queue{"unread": {}, "paused": {Paused: true}, "blocked": {Blocked: true}} {
		s := newShortage(1, q)
		assert.Equal(t, stillFor, s.discardedAfter(0), name)
		assert.Equal(t, q.Blocked, s.queues[0].Account.stalled, name)
	}
	s := newShortage(1, Queue{})
	s.queues[1].Account.LeaveLine()
	assert.Equal(t, time.Hour, s.discardedAfter(0), "no partition waits")
}

func TestBatchThatHasJustArrivedIsNotDiscardedAsUnread(t *testing.T) {
	s := newShortage(1, Queue{Surplus: batch / 2})
	s.now += 10 * time.Second
	s.queues[0].Account.Saw(Batches{Smallest: batch, Largest: batch}, s.now)
	assert.Equal(t, stillFor, s.discardedAfter(0))
}

func TestRefetchingADiscardedBufferDelaysItsNextDiscard(t *testing.T) {
	s := newShortage(1, Queue{})
	slowOne := s.queues[0].Account
	s.discardedAfter(0)
	s.now = start + 5*time.Second
	s.Plan(defaults, Usage{}, Request{}, fetchCandidates(slowOne), s.now)
	s.Arrived(slowOne, batch, true, s.now)
	assert.InDelta(t, 16, s.discardedAfter(0).Seconds(), 1, "expected four times the partition's pause, less what has decayed since")
}

func TestBufferThatIsReadAgainAfterAPauseIsKeptLonger(t *testing.T) {
	s := newShortage(1, Queue{})
	for s.now <= start+5*time.Second {
		s.review()
	}
	s.queues[0].Progress.Taken++
	assert.InDelta(t, 16, s.discardedAfter(0).Seconds(), 1)
}

func TestBufferInUseIsKeptLongerIfThePartitionWaitingForMemoryIsSlow(t *testing.T) {
	for dwell, turn := range map[time.Duration]time.Duration{quickFor: turnFor, discardedDwell: 2 * discardedDwell, 24 * time.Hour: maxTurn} {
		s := newShortage(1, Queue{})
		s.queues[1].Account.dwell = dwell
		s.queues[1].Account.Topic.arrivedAt = start + time.Hour // as if the topic's other partitions kept getting batches
		assert.Equal(t, turn, s.discardedAfter(time.Second))
		assert.Equal(t, max(turn, discardedDwell), s.queues[0].Account.dwell)
	}
}

func TestBufferIsDiscardedSoonerIfTheWaitingTopicHasLessMemory(t *testing.T) {
	for used, want := range map[int]time.Duration{0: quickFor / 2, 56 * mib: turnFor, 57 * mib: time.Minute} {
		s := newShortage(1, Queue{})
		s.queues[1].Account.Topic = &Topic{Used: used}
		assert.Equal(t, want, s.discardedAfter(time.Second), "the waiting topic has %d bytes", used)
	}
}

func TestDiscardsOfFetchBuffersAreRateLimited(t *testing.T) {
	s, other := newShortage(50, Queue{}), new(Topic)
	for range 25 {
		s.wait(other)
	}
	discarded := 0
	for s.now < start+10*time.Minute {
		for i := range 50 {
			s.queues[i].Progress.Taken++
		}
		_, discards := s.review()
		discarded += discards * batch
	}
	assert.InEpsilon(t, defaults.Memory/2+600*defaults.Memory/64, discarded, 0.01)
}

func TestConsumedPartOfABatchIsFreedEarlyOnlyForASlowApplication(t *testing.T) {
	for perSecond, want := range map[int64]Findings{100: {Pace: Sluggish, HeldBack: 1}, 100_000: {Pace: Brisk}} {
		s := newShortage(1, Queue{})
		var found Findings
		for range 6 {
			s.queues[0].Progress.Taken += perSecond / 2
			found, _ = s.review()
		}
		want.Next, want.TopicShare = maxReviewPause, 48*mib
		assert.Equal(t, want, found)
		assert.Equal(t, want.Pace == Sluggish, s.queues[0].Verdict == Trim)
	}
}

func TestMemoryShortageIsReportedOnlyIfTheWaitingTopicMakesNoProgress(t *testing.T) {
	for name, moves := range map[string]int{"the waiting topic makes progress": 0, "another topic makes progress": 2} {
		s := newShortage(1, Queue{})
		s.queues[0].Queued[Main] = 0 // so that nothing is discarded
		s.queues = append(s.queues, Queue{Account: slow()})
		var found Findings
		for s.now <= start+StarvedAfter {
			assert.Zero(t, found.Enough, name)
			s.queues[moves].Progress.Taken++
			found, _ = s.review()
		}
		assert.Equal(t, moves != 0, found.Enough > 0, name)
	}
}

func TestNewPartitionGetsFetchPriorityOnlyIfAddedAfterStartup(t *testing.T) {
	var b Budget
	b.Arrived(slow(), batch, true, start)
	isLight := func(openedAfter, askedAfter time.Duration) bool {
		a := b.Open(new(Topic), start+openedAfter)
		a.refusedAt = start + openedAfter
		return defaults.isLight(&Want{Account: &a}, batch, a.refusedAt+askedAfter)
	}
	assert.False(t, isLight(0, 0), "a partition that starts with the others must get no priority")
	assert.True(t, isLight(time.Minute, quickFor))
	assert.False(t, isLight(time.Minute, newcomerFor))
}

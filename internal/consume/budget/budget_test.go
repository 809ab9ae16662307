package budget

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	mib   = 1 << 20
	batch = 900_000
	start = time.Hour
)

var defaults = Limits{Memory: 64 * mib, Response: 8 * mib, Partitions: 120}

// behind returns a partition whose batches have the given size, and grow by the given factor.
func behind(size, growth int) *Account {
	a := &Account{Topic: new(Sizes), origin: backlog}
	a.Sizes.Saw(Batches{Smallest: size, Largest: size, Cut: size})
	a.Sizes.Grew(1, growth)
	return a
}

func slow() *Account {
	a := behind(batch, 1)
	a.doubt = slowDoubt
	return a
}

func lineOf(accounts ...*Account) (line []Want) {
	for i, a := range accounts {
		line = append(line, Want{Account: a, Index: i, Empty: true})
	}
	return line
}

func chosen(line []Want) (indexes []int) {
	for _, w := range line {
		if w.Bytes > 0 {
			indexes = append(indexes, w.Index)
		}
	}
	return indexes
}

// leaving returns a usage that leaves that much of the main lane.
func leaving(bytes int) Usage { return Usage{Queued: [Lanes]int{Main: 48*mib - bytes}} }

func TestARequestIsForWholeBatches(t *testing.T) {
	for name, c := range map[string]struct {
		account       *Account
		bytes, memory int
	}{
		"larger than the share": {behind(batch, 1), batch + peekBytes, batch + peekBytes},
		"two fit in the share":  {behind(100_000, 1), 200_000 + peekBytes, 200_000 + peekBytes},
		"compressed":            {behind(10_000, 10), 20_000 + peekBytes, 200_000 + 10*peekBytes},
		"larger than MaxBytes":  {behind(20*mib, 1), 20*mib + peekBytes, 20*mib + peekBytes},
	} {
		line := lineOf(c.account)
		new(Budget).Plan(defaults, Usage{}, Request{}, line, start)
		assert.Equal(t, c.bytes, line[0].Bytes, name)
		assert.Equal(t, c.memory, line[0].Reserved, name)
	}
}

func TestAFewPartitionsThatAreBehindUseTheSpareMemory(t *testing.T) {
	for name, c := range map[string]struct {
		usage           Usage
		behind, batches int
	}{
		"few are behind":           {Usage{}, 4, 10},
		"a third is behind":        {Usage{}, 40, 4},
		"all are behind":           {Usage{}, 120, 2},
		"the spare memory is used": {Usage{Queued: [Lanes]int{Main: 16 * mib}}, 4, 2},
		"messages are piling up":   {Usage{Held: 30 * mib}, 4, 2},
	} {
		line, limits := lineOf(behind(100_000, 1)), defaults.ForBacklog(c.usage, c.behind)
		new(Budget).Plan(limits, c.usage, Request{}, line, start)
		assert.Equal(t, c.batches*100_000+peekBytes, line[0].Bytes, name)
		assert.Equal(t, c.batches > 2, limits.Wants(defaults.Share(), mib), name)
	}
}

func TestARequestThatDoesNotFitInAnUnusedLaneTakesWhatIsFree(t *testing.T) {
	line := lineOf(behind(10_000, 50))
	new(Budget).Plan(Limits{Memory: 64 * mib, Response: 8 * mib, Partitions: 1}, Usage{HeldPeak: 32 * mib}, Request{}, line, start)
	assert.InEpsilon(t, 16*mib, line[0].Reserved, 0.05)
}

func TestUnevenBatchesAreRequestedOneByOneUnlessThatCostsTime(t *testing.T) {
	a := behind(200_000, 1)
	a.Sizes.Saw(Batches{Smallest: 200_000, Largest: 200_000, Cut: 50_000})
	usual := defaults.usual(defaults.Share(), 1)
	assert.InDelta(t, 50_000, defaults.wholeBatches(&Want{Account: a}, usual), 10_000)
	assert.InDelta(t, 250_000, defaults.wholeBatches(&Want{Account: a, Streaming: true}, usual), 10_000)
}

func TestASlowPartitionHasTimeToRequestUnevenBatchesOneByOne(t *testing.T) {
	var b Budget
	a := behind(200_000, 1)
	a.Sizes.Saw(Batches{Smallest: 200_000, Largest: 200_000, Cut: 50_000})
	b.Arrived(a, 200_000, true, start)
	request := func(streaming bool, after time.Duration) int {
		line := []Want{{Account: a, Empty: true, Streaming: streaming}}
		b.Plan(defaults, Usage{}, Request{}, line, start+after)
		return line[0].Bytes
	}
	assert.InDelta(t, 50_000, request(false, 4*time.Second), 10_000)
	assert.InDelta(t, 50_000, request(true, 4100*time.Millisecond), 10_000)
	assert.InDelta(t, 250_000, request(true, 5*time.Second), 10_000, "the requests have begun to hold it up")
}

func TestAnUnknownBatchIsGuessedFromItsTopic(t *testing.T) {
	a := &Account{Topic: &behind(batch, 1).Sizes}
	a.Sizes.Missed(firstPartBytes)
	assert.InEpsilon(t, batch, defaults.nextBatch(a), 0.1)
	a.Sizes.Missed(mib)
	assert.Equal(t, 2*mib, defaults.nextBatch(a))
	a.Sizes.Dropped(123)
	assert.Equal(t, 123+peekBytes, defaults.wholeBatches(&Want{Account: a}, mib))
}

func TestPartitionsTakeTurns(t *testing.T) {
	var b Budget
	accounts := []*Account{slow(), slow(), slow()}
	var order []int
	for range 6 {
		line := lineOf(accounts...)
		require.True(t, b.Plan(defaults, leaving(mib), Request{}, line, start).Short)
		order = append(order, chosen(line)...)
		a := accounts[order[len(order)-1]]
		a.lingered = true
		b.Arrived(a, batch, true, start)
	}
	assert.Equal(t, []int{0, 1, 2, 0, 1, 2}, order)
}

func TestAPartitionThatGetsNothingKeepsItsTurnForAWhile(t *testing.T) {
	var b Budget
	first, second := slow(), slow()
	for _, want := range []int{0, 0, 0, 0, 1} {
		line := lineOf(first, second)
		b.Plan(defaults, leaving(mib), Request{}, line, start)
		assert.Equal(t, []int{want}, chosen(line))
		b.Missed(first)
	}
}

func TestTurnsHoldAcrossBrokersUnlessOneIsDown(t *testing.T) {
	var b Budget
	earlier, later := slow(), slow()
	b.endTurn(later)
	b.Plan(defaults, leaving(0), Request{Broker: 1}, lineOf(earlier), start)
	assert.False(t, b.MayProceed(defaults, leaving(0)))
	assert.True(t, b.MayProceed(defaults, leaving(mib)))
	assert.True(t, b.Plan(defaults, leaving(mib), Request{Broker: 2}, lineOf(later), start).Short)
	assert.False(t, b.Plan(defaults, leaving(mib), Request{Broker: 2}, lineOf(later), start+claimFor).Short)
}

func TestARequestTakesOnlyItsBrokersPartOfTheMemory(t *testing.T) {
	var accounts []*Account
	for range 100 {
		accounts = append(accounts, behind(batch/10, 10))
	}
	for brokers, want := range map[int]int{1: 27, 3: 9, 100: 1} {
		line := lineOf(accounts...)
		assert.True(t, new(Budget).Plan(defaults, Usage{}, Request{Brokers: brokers}, line, start).Crowded)
		assert.Len(t, chosen(line), want)
		assert.True(t, accounts[99].Waiting())
	}
}

func TestWhoMayFetchWhileTheMainLaneIsFull(t *testing.T) {
	tiny := slow()
	tiny.Sizes.Dropped(100)
	for name, c := range map[string]struct {
		want Want
		ok   bool
	}{
		"a quick partition":               {Want{Account: behind(batch, 1), Empty: true}, true},
		"one that still holds its batch":  {Want{Account: behind(batch, 1), Empty: true, Held: batch}, false},
		"one that has a queue":            {Want{Account: behind(batch, 1)}, false},
		"a slow one":                      {Want{Account: slow(), Empty: true}, false},
		"a slow one with a small message": {Want{Account: tiny, Empty: true}, true},
	} {
		line := []Want{c.want}
		new(Budget).Plan(defaults, leaving(0), Request{}, line, start)
		assert.Equal(t, c.ok, line[0].Bytes > 0 && line[0].Lane == Express, name)
	}
}

func TestAnEmptyLaneTakesOneBatchOfAnySize(t *testing.T) {
	line := lineOf(slow(), slow())
	new(Budget).Plan(Limits{Memory: 1 << 10, Response: 1 << 10, Partitions: 2}, Usage{Held: mib}, Request{}, line, start)
	assert.Equal(t, []int{0}, chosen(line))
}

func TestAnEmptyLaneKeepsABatchThatExceedsItsReservation(t *testing.T) {
	var b Budget
	u := Usage{Queued: [Lanes]int{Main: 64 * mib}, Reserved: [Lanes]int{Express: batch}}
	for lane, kept := range map[Lane]bool{Main: false, Express: true} {
		_, ok := b.Admit(defaults, u, behind(batch, 1), Arrival{Excess: 1000, Reserved: batch, Lane: lane}, start)
		assert.Equal(t, kept, ok, "lane %d", lane)
	}
}

func TestBrokersShareTheMemoryForResponsesWithoutAReservation(t *testing.T) {
	var b Budget
	r := Request{Brokers: 8, PollGrowth: 1}
	assert.Equal(t, 6*mib, b.Plan(defaults, Usage{}, r, nil, start).MaxBytes)
	assert.Equal(t, mib, b.Plan(defaults, leaving(0), r, nil, start).MaxBytes, "while the main lane is full")
}

func TestTurnsHoldAcrossBrokersForBatchesThatExceedTheLimit(t *testing.T) {
	var b Budget
	first, second := slow(), slow()
	b.endTurn(second)
	small := Limits{Memory: batch / 2, Response: batch / 2, Partitions: 2}
	b.Plan(small, Usage{Queued: [Lanes]int{Main: batch}}, Request{Broker: 1}, lineOf(first), start)

	line := lineOf(second)
	b.Plan(small, Usage{}, Request{Broker: 2}, line, start)
	assert.Empty(t, chosen(line))
	line = lineOf(first)
	b.Plan(small, Usage{}, Request{Broker: 1}, line, start)
	assert.Len(t, chosen(line), 1)
}

func TestAStalledPartitionIsFetchedOnlyIfItCanTakeAMessage(t *testing.T) {
	for held, fetched := range map[int]int{50 * mib: 1, 52*mib - batch/2: 0} {
		var b Budget
		line := lineOf(slow())
		line[0].Account.stalled, line[0].Held = true, defaults.floor()
		b.Plan(defaults, Usage{Held: held}, Request{}, line, start)
		assert.Len(t, chosen(line), fetched, "%d bytes are held", held)
	}
}

func TestQueuedBatchesCountTowardsTheLimitOfPins(t *testing.T) {
	u := Usage{Queued: [Lanes]int{Main: 17 * mib}, Shared: 16 * mib}
	assert.False(t, defaults.MayPin(u, batch, batch))
	brisk := defaults
	brisk.Pace = Brisk
	assert.True(t, brisk.MayPin(u, batch, batch))
}

func TestHeldMessagesStayWithinTheLimit(t *testing.T) {
	assert.Equal(t, 32*mib, defaults.Room(Usage{}, 0), "it may borrow every share")
	crowded := defaults
	crowded.Waiting = 119
	assert.InDelta(t, defaults.Share(), crowded.Room(Usage{}, 0), 200, "but not those of waiting partitions")
	assert.Equal(t, 4*mib, defaults.Room(leaving(0), 0))
	assert.Equal(t, defaults.Share()/8, defaults.Room(leaving(-4*mib), 0))
	assert.True(t, defaults.MayPin(leaving(0), batch, 0))
	assert.False(t, defaults.MayPin(leaving(-8*mib), batch, 0))
	assert.True(t, defaults.MayPin(leaving(-8*mib), batch, batch))
	assert.False(t, defaults.MayPin(Usage{Pinned: 16 * mib}, batch, batch))
}

func TestBatchesLeaveRoomForTheNextWaveOfHeldMessages(t *testing.T) {
	u := leaving(10 * mib)
	u.HeldPeak = 8 * mib
	assert.Equal(t, 2*mib, defaults.free(u, Main))
	s := newShortage(Queue{})
	for began := s.now; s.now < began+time.Minute; s.now += maxReviewPause {
		u.HeldPeak = s.Review(defaults, u, s.queues, s.now).HeldPeak
	}
	assert.Equal(t, 10*mib, defaults.free(u, Main), "no wave has come")
}

// shortage is a full main lane with one queue, and a slow partition that waits for it.
type shortage struct {
	Budget
	queues []Queue
	now    time.Duration
}

func newShortage(q Queue) *shortage {
	s := &shortage{now: start}
	q.Account, q.Queued[Main] = slow(), batch
	s.Arrived(q.Account, batch, true, start)
	s.queues = []Queue{q, {Account: slow()}}
	s.Plan(defaults, leaving(0), Request{}, lineOf(s.queues[1].Account), start)
	return s
}

// discardedAfter reviews the queue for up to an hour. It finishes a message at the given interval, unless that is 0.
func (s *shortage) discardedAfter(finishEvery time.Duration) time.Duration {
	began, q := s.now, &s.queues[0]
	for ; s.now < began+time.Hour; s.now += time.Second / 2 {
		if finishEvery > 0 && s.now > began && (s.now-began)%finishEvery == 0 {
			q.Progress.Taken++
		}
		q.Verdict = Keep
		if s.Review(defaults, leaving(0), s.queues, s.now); q.Verdict >= Discard {
			break
		}
	}
	return s.now - began
}

func TestOnlyAStalledQueueIsDiscarded(t *testing.T) {
	blocked := Queue{Blocked: true, Independent: true, Progress: Progress{Taken: 5, Unfinished: 5}}
	assert.Equal(t, firstFinishWithin, newShortage(blocked).discardedAfter(0))
	assert.Equal(t, firstFinishWithin, newShortage(Queue{Independent: true}).discardedAfter(0), "it is not read")
	assert.Equal(t, time.Hour, newShortage(Queue{}).discardedAfter(0), "its reader would not read the other one either")
	assert.Equal(t, quickFor, newShortage(Queue{Blocked: true}).discardedAfter(0), "its reader has filled the window")
	for call, patience := range map[time.Duration]time.Duration{time.Second / 2: time.Second, 8 * time.Second: 30 * time.Second} {
		s := newShortage(blocked)
		assert.Equal(t, time.Hour, s.discardedAfter(call), "it is only slow")
		assert.InDelta(t, patience.Seconds(), s.discardedAfter(0).Seconds(), call.Seconds(), "now it is blocked")
	}

	s := newShortage(Queue{Paused: true})
	for _, want := range []time.Duration{time.Second, 2 * time.Second, 4 * time.Second} {
		assert.Equal(t, want, s.discardedAfter(0))
		s.Arrived(s.queues[0].Account, batch, true, s.now)
	}

	s = newShortage(blocked)
	s.queues[1].Account.LeaveLine()
	assert.Equal(t, time.Hour, s.discardedAfter(0), "nobody waits")
}

func TestAQuickPartitionDoesNotShortenThePatienceWithSlowOnes(t *testing.T) {
	s := newShortage(Queue{Blocked: true, Independent: true, Progress: Progress{Taken: 5, Unfinished: 5}})
	s.queues = append(s.queues, Queue{Account: behind(100, 1)})
	s.Review(defaults, leaving(0), s.queues, s.now)
	s.queues[2].Progress.Taken++
	assert.Equal(t, firstFinishWithin, s.discardedAfter(0))
}

// The only message of a batch is taken at once, so no review finds that batch in a queue.
func TestASlowCallLengthensThePatienceWheneverTheNextBatchArrives(t *testing.T) {
	const call = 8 * time.Second
	for name, arrives := range map[string]bool{"before the next review": true, "later": false} {
		s := newShortage(Queue{Independent: true})
		s.queues = append(s.queues, Queue{Account: slow(), Independent: true, Progress: Progress{Taken: 1, Unfinished: 1}})
		for ; s.now <= start+call; s.now += maxReviewPause {
			s.Review(defaults, leaving(0), s.queues, s.now)
		}
		finished := &s.queues[2]
		finished.Progress.Unfinished = 0
		if arrives {
			finished.Queued[Main] = batch
			s.Arrived(finished.Account, batch, true, s.now)
		}
		assert.Equal(t, stallFactor*call, s.discardedAfter(0), name)
	}
}

func TestQueuesStayWhileOneReaderWorksThroughThemInTurn(t *testing.T) {
	s := newShortage(Queue{Independent: true}) // as with the Claim of a whole topic
	for range 100 {
		s.queues = append(s.queues, Queue{Account: slow(), Queued: [Lanes]int{Main: 1000}})
	}
	for i := range s.queues[2:] {
		s.Review(defaults, leaving(0), s.queues, s.now)
		require.Less(t, s.queues[0].Verdict, Discard)
		s.now += maxReviewPause
		s.queues[2+i].Queued[Main], s.queues[2+i].Progress.Taken = 0, 1 // all of it at once
	}
}

func TestOnlyASluggishApplicationHasItsBatchesTrimmed(t *testing.T) {
	for perSecond, want := range map[int64]Findings{100: {Pace: Sluggish, HeldBack: 1}, 100_000: {Pace: Brisk}} {
		s := newShortage(Queue{})
		var found Findings
		for range 6 {
			s.now += time.Second / 2
			s.queues[0].Verdict = Keep
			s.queues[0].Progress.Taken += perSecond / 2
			found = s.Review(defaults, leaving(0), s.queues, s.now)
		}
		want.Next = maxReviewPause
		assert.Equal(t, want, found)
		assert.Equal(t, want.Pace == Sluggish, s.queues[0].Verdict == Trim)
	}
}

func TestAPartitionIsANewcomerIfOthersHaveFilledTheMemory(t *testing.T) {
	var b Budget
	b.Arrived(slow(), batch, true, start)
	assert.Equal(t, untried, b.Open(defaults, leaving(mib), new(Sizes), start).origin, "it starts with the others")
	assert.Equal(t, untried, b.Open(defaults, Usage{}, new(Sizes), start+time.Minute).origin)
	assert.Equal(t, newcomer, b.Open(defaults, leaving(mib), new(Sizes), start+time.Minute).origin)
	b.Plan(defaults, leaving(0), Request{}, lineOf(slow()), start)
	assert.Equal(t, newcomer, b.Open(defaults, leaving(0), new(Sizes), start).origin)
}

func TestOnlyAFewPartitionsOfABurstTryTheExpressLane(t *testing.T) {
	var b Budget
	u := leaving(0)
	u.Queued[Express] = 8 * mib
	occupant := Queue{Account: behind(batch, 1), Queued: [Lanes]int{Express: 8 * mib}}
	occupant.Account.arrivedAt = start
	queues, accounts := []Queue{occupant}, []*Account(nil)
	for range 50 {
		accounts = append(accounts, behind(batch, 1))
		queues = append(queues, Queue{Account: accounts[len(accounts)-1]})
	}
	require.True(t, b.Plan(defaults, u, Request{}, lineOf(accounts...), start).Urgent)

	b.Review(defaults, u, queues, start)
	assert.Equal(t, Keep, queues[0].Verdict, "it may still prove quick")
	b.Review(defaults, u, queues, start+quickFor)
	assert.Equal(t, Discard, queues[0].Verdict)
	entitled := 0
	for _, a := range accounts {
		if defaults.mayHurry(a, batch, 0) {
			entitled++
		}
	}
	assert.Equal(t, maxTrials, entitled)
}

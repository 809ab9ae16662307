package budget

import (
	"slices"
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

// defaults are the limits of most tests, which use the terms of the package comment. A "lane" is a part
// of MaxBufferedBytes. Most record batches count towards the main lane, and the small express lane is
// for partitions that need little memory. A "held" message is one that Run has taken from its batch and
// has not finished.
var defaults = Limits{Memory: 64 * mib, Response: 8 * mib, Partitions: 120}

// behind returns a partition with a backlog. Its batches have the given size, and grow by the given
// factor when they are decompressed.
func behind(size, growth int) *Account {
	a := &Account{Topic: &Topic{}, got: size * growth}
	a.Sizes.Saw(Batches{Smallest: size, Largest: size, Cut: size})
	a.Sizes.Grew(1, growth)
	return a
}

// slow returns a partition with a backlog, whose application needs at least a second for a fetch response.
func slow() *Account {
	a := behind(batch, 1)
	a.dwell = quickFor
	return a
}

func fetchCandidates(accounts ...*Account) (line []Want) {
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

// leaving returns a Usage that leaves the given number of bytes free in the main part of the memory budget.
func leaving(bytes int) Usage { return Usage{Queued: [Lanes]int{Main: 48*mib - bytes}} }

func TestFetchSizeIsAWholeNumberOfBatches(t *testing.T) {
	for name, c := range map[string]struct {
		account       *Account
		bytes, memory int
	}{
		"larger than the share": {behind(batch, 1), batch + peekBytes, batch + peekBytes},
		"two fit in the share":  {behind(100_000, 1), 200_000 + peekBytes, 200_000 + peekBytes},
		"compressed":            {behind(10_000, 10), 20_000 + peekBytes, 200_000 + 10*peekBytes},
		"larger than MaxBytes":  {behind(20*mib, 1), 20*mib + peekBytes, 20*mib + peekBytes},
	} {
		line := fetchCandidates(c.account)
		new(Budget).Plan(defaults, Usage{}, Request{}, line, start)
		assert.Equal(t, c.bytes, line[0].Bytes, name)
		assert.Equal(t, c.memory, line[0].Reserved, name)
	}
}

func TestFetchSizeGrowsIfThePartitionWaitsForFetches(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		latency, usedUpIn     time.Duration
		others, left, batches int
	}{
		"quick handler":                    {100 * ms, ms, 0, 1000, 83},
		"quick handler, small backlog":     {100 * ms, ms, 0, 3, 3},
		"quick handler, others are behind": {100 * ms, ms, 20, 1000, 10},
		"quick handler, near broker":       {ms, ms / 10, 0, 1000, 10},
		"handler as slow as a fetch":       {100 * ms, 100 * ms, 0, 1000, 7},
		"slow handler":                     {100 * ms, time.Second, 0, 1000, 2},
	} {
		var b Budget
		line := fetchCandidates(behind(100_000, 1))
		b.Arrived(line[0].Account, 100_000, false, start)
		line[0].Idle, line[0].Backlog = true, float64(c.left*100_000)
		for range c.others {
			line = append(line, Want{Account: slow(), Index: len(line), Empty: true})
		}
		b.Plan(defaults, Usage{}, Request{Latency: c.latency}, line, start+c.usedUpIn)
		assert.Equal(t, c.batches*100_000+peekBytes, line[0].Bytes, name)
		assert.Equal(t, c.batches > 2, defaults.Wants(line[0].Account, defaults.Share(), 32*mib), name)
	}
}

func TestFetchLargerThanTheFreeMemoryReservesAllThatIsFree(t *testing.T) {
	line := fetchCandidates(behind(10_000, 50))
	new(Budget).Plan(Limits{Memory: 64 * mib, Response: 8 * mib, Partitions: 1}, Usage{HeldPeak: 32 * mib}, Request{}, line, start)
	assert.InEpsilon(t, 16*mib, line[0].Reserved, 0.05)
}

func TestBatchesOfUnevenSizeAreFetchedSinglyUnlessThatIsTooSlow(t *testing.T) {
	a := behind(200_000, 1)
	a.Sizes.Saw(Batches{Smallest: 200_000, Largest: 200_000, Cut: 50_000})
	assert.InDelta(t, 50_000, defaults.wholeBatches(a, defaults.usual(1)), 10_000)
	a.demand = 100_000
	assert.InDelta(t, 250_000, defaults.wholeBatches(a, defaults.usual(1)), 10_000)
}

func TestUnknownBatchSizeIsEstimatedFromTheTopic(t *testing.T) {
	a := &Account{Topic: &Topic{Sizes: behind(batch, 1).Sizes}}
	a.Sizes.Missed(firstPartBytes)
	assert.InEpsilon(t, batch, defaults.nextBatch(a), 0.1)
	a.Sizes.Missed(mib)
	assert.Equal(t, 2*mib, defaults.nextBatch(a))
	a.Sizes.Dropped(123)
	assert.Equal(t, 123+peekBytes, defaults.wholeBatches(a, mib))
}

func TestPartitionsTakeTurnsWhenMemoryIsShort(t *testing.T) {
	var b Budget
	accounts := []*Account{slow(), slow(), slow()}
	var order []int
	for range 6 {
		line := fetchCandidates(accounts...)
		require.True(t, b.Plan(defaults, leaving(mib), Request{}, line, start).Short)
		order = append(order, chosen(line)...)
		a := accounts[order[len(order)-1]]
		b.Arrived(a, batch, true, start)
		a.dwell = quickFor
	}
	assert.Equal(t, []int{0, 1, 2, 0, 1, 2}, order)
}

func TestTopicWithTheLeastMemoryIsFetchedFirst(t *testing.T) {
	rich, poor := &Topic{Used: 2 * mib}, &Topic{}
	var line []Want
	for i, topic := range []*Topic{rich, rich, rich, poor, poor, poor, poor} {
		line = append(line, Want{Account: &Account{Topic: topic, need: batch}, Index: i, Empty: true, Bytes: 1})
	}
	fresh := slices.Clone(line)
	arrange(line, false, start)
	assert.Equal(t, []int{3, 4, 5, 0, 6, 1, 2}, chosen(line))

	fresh[0].Account.refusedAt = start - time.Minute
	arrange(fresh, false, start)
	assert.Equal(t, []int{0, 3, 4, 5, 6, 1, 2}, chosen(fresh), "a topic that has had no batch for a minute gets one")
}

func TestTopicsShareFetchRequestsIfRequestsAreTheBottleneck(t *testing.T) {
	for name, c := range map[string]struct {
		usage   Usage
		crowded bool
		ofRich  int // how many of 20 batches go to the topic that uses more memory
	}{
		"requests are full":                {Usage{Queued: [Lanes]int{Main: 30 * mib}}, true, 10},
		"requests have most of the memory": {Usage{Held: 30 * mib, Reserved: [Lanes]int{Main: 17 * mib}}, false, 10},
		"the main lane is empty":           {Usage{Held: 30 * mib}, false, 10},
		"queues have most of the memory":   {leaving(mib), false, 0},
	} {
		var b Budget
		rich, poor := &Topic{Used: 30 * mib}, &Topic{}
		var accounts []*Account
		for i := range 25 {
			accounts = append(accounts, slow())
			if accounts[i].Topic = poor; i < 5 {
				accounts[i].Topic = rich
			}
		}
		got := map[*Topic]int{}
		for range 20 {
			line := fetchCandidates(accounts...)
			b.Plan(Limits{Memory: 64 * mib, Response: mib, Partitions: 120}, c.usage, Request{Crowded: c.crowded}, line, start)
			require.Len(t, chosen(line), 1, name)
			a := accounts[chosen(line)[0]]
			b.Arrived(a, batch, true, start)
			a.dwell = quickFor
			got[a.Topic]++
		}
		assert.InDelta(t, c.ofRich, got[rich], 1, name)
	}
}

func TestStalledPartitionIsFetchedLastUntilItFinishesAMessage(t *testing.T) {
	stalled, other := slow(), slow()
	stalled.stalled, stalled.progress = true, Progress{Taken: 5, Unfinished: 5}
	first := func(p Progress) *Account {
		stalled.NoteProgress(p)
		line := fetchCandidates(stalled, other)
		arrange(line, true, start)
		return line[0].Account
	}
	assert.Same(t, other, first(Progress{Taken: 6, Unfinished: 6}))
	assert.Same(t, stalled, first(Progress{Taken: 6, Unfinished: 5}))
}

func TestPartitionsGetMemoryInTurnAcrossBrokersUnlessABrokerIsDown(t *testing.T) {
	var b Budget
	earlier, later := slow(), slow()
	later.Topic = earlier.Topic
	later.turn = 1
	b.Plan(defaults, leaving(0), Request{Broker: 1}, fetchCandidates(earlier), start)
	assert.False(t, b.MayProceed(defaults, leaving(0)))
	assert.True(t, b.MayProceed(defaults, leaving(mib)))
	assert.True(t, b.Plan(defaults, leaving(mib), Request{Broker: 2}, fetchCandidates(later), start).Short)
	assert.False(t, b.Plan(defaults, leaving(mib), Request{Broker: 2}, fetchCandidates(later), start+claimFor).Short)
}

func TestFetchReservesOnlyItsBrokersShareOfTheMemory(t *testing.T) {
	var accounts []*Account
	for range 100 {
		accounts = append(accounts, behind(batch/10, 10))
	}
	for brokers, want := range map[int]int{1: 27, 3: 9, 100: 1} {
		line := fetchCandidates(accounts...)
		assert.True(t, new(Budget).Plan(defaults, Usage{}, Request{Brokers: brokers}, line, start).Crowded)
		assert.Len(t, chosen(line), want)
		assert.True(t, accounts[99].Waiting())
	}
}

func TestOnlyPartitionsThatNeedLittleMemoryFetchWhileMemoryIsFull(t *testing.T) {
	tiny := slow()
	tiny.Sizes.Dropped(100)
	rich := func(a *Account) *Account {
		a.Topic.Used = 40 * mib
		return a
	}
	limits := defaults
	limits.TopicShare = 24 * mib
	for name, c := range map[string]struct {
		want Want
		ok   bool
	}{
		"a quick partition":               {Want{Account: rich(behind(batch, 1)), Empty: true}, true},
		"one that still holds its batch":  {Want{Account: rich(behind(batch, 1)), Empty: true, Held: batch}, false},
		"a slow one of another topic":     {Want{Account: slow(), Empty: true}, true},
		"one that has a queue":            {Want{Account: behind(batch, 1)}, false},
		"a slow one":                      {Want{Account: rich(slow()), Empty: true}, false},
		"a slow one with a small message": {Want{Account: rich(tiny), Empty: true}, true},
	} {
		line := []Want{c.want}
		new(Budget).Plan(limits, leaving(0), Request{}, line, start)
		assert.Equal(t, c.ok, line[0].Bytes > 0 && line[0].Lane == Express, name)
	}
}

func TestOneBatchOfAnySizeIsFetchedIfNoBatchIsBuffered(t *testing.T) {
	line := fetchCandidates(slow(), slow())
	new(Budget).Plan(Limits{Memory: 1 << 10, Response: 1 << 10, Partitions: 2}, Usage{Held: mib}, Request{}, line, start)
	assert.Equal(t, []int{0}, chosen(line))
}

func TestBatchLargerThanItsReservedMemoryIsKeptIfNoOtherIsBuffered(t *testing.T) {
	var b Budget
	u := Usage{Queued: [Lanes]int{Main: 64 * mib}, Reserved: [Lanes]int{Express: batch}}
	for lane, kept := range map[Lane]bool{Main: false, Express: true} {
		_, ok := b.Admit(defaults, u, behind(batch, 1), Arrival{Excess: 1000, Reserved: batch, Lane: lane}, start)
		assert.Equal(t, kept, ok, "lane %d", lane)
	}
}

func TestFetchResponseLimitDividesTheFreeMemoryAmongBrokers(t *testing.T) {
	var b Budget
	r := Request{Brokers: 8, PollGrowth: 1}
	assert.Equal(t, 6*mib, b.Plan(defaults, Usage{}, r, nil, start).MaxBytes)
	assert.Equal(t, mib, b.Plan(defaults, leaving(0), r, nil, start).MaxBytes, "while the main lane is full")
}

func TestBatchesAboveTheMemoryLimitAreFetchedInTurnAcrossBrokers(t *testing.T) {
	var b Budget
	first, second := slow(), slow()
	second.Topic = first.Topic
	second.turn = 1
	small := Limits{Memory: batch / 2, Response: batch / 2, Partitions: 2}
	b.Plan(small, Usage{Queued: [Lanes]int{Main: batch}}, Request{Broker: 1}, fetchCandidates(first), start)

	line := fetchCandidates(second)
	b.Plan(small, Usage{}, Request{Broker: 2}, line, start)
	assert.Empty(t, chosen(line))
	line = fetchCandidates(first)
	b.Plan(small, Usage{}, Request{Broker: 1}, line, start)
	assert.Len(t, chosen(line), 1)
}

func TestStalledPartitionIsFetchedOnlyIfMemoryAllowsAnotherMessage(t *testing.T) {
	for held, fetched := range map[int]int{50 * mib: 1, 52*mib - batch/2: 0} {
		var b Budget
		line := fetchCandidates(slow())
		line[0].Account.stalled, line[0].Held = true, defaults.floor()
		b.Plan(defaults, Usage{Held: held}, Request{}, line, start)
		assert.Len(t, chosen(line), fetched, "%d bytes are held", held)
	}
}

// A batch is pinned while unfinished messages point into it, which keeps all of it in memory.
func TestQueuedBatchesCountTowardsTheLimitOnMemoryThatMessagesRetain(t *testing.T) {
	u := Usage{Queued: [Lanes]int{Main: 17 * mib}, Shared: 16 * mib}
	assert.False(t, defaults.MayPin(u, batch, batch))
	brisk := defaults
	brisk.Pace = Brisk
	assert.True(t, brisk.MayPin(u, batch, batch))
}

func TestUnfinishedMessagesStayWithinTheMemoryLimit(t *testing.T) {
	assert.Equal(t, 32*mib, defaults.Room(Usage{}, Holder{}), "a partition may borrow the shares of all others")
	crowded := defaults
	crowded.Waiting = 119
	assert.InDelta(t, defaults.Share(), crowded.Room(Usage{}, Holder{}), 200, "a partition may not borrow the shares of waiting partitions")
	assert.Equal(t, 4*mib, defaults.Room(leaving(0), Holder{}))
	assert.Equal(t, defaults.Share()/8, defaults.Room(leaving(-4*mib), Holder{}))
	crowded.TopicShare = 24 * mib
	assert.Equal(t, 4*mib, crowded.Room(leaving(-4*mib), Holder{TopicSize: 2}), "a topic that uses less than its share may hold more")
	assert.Equal(t, defaults.Share()/8, crowded.Room(leaving(-4*mib), Holder{TopicSize: 2, TopicUsed: 24 * mib}))
	assert.True(t, defaults.MayPin(leaving(0), batch, 0))
	assert.False(t, defaults.MayPin(leaving(-8*mib), batch, 0))
	assert.True(t, defaults.MayPin(leaving(-8*mib), batch, batch))
	assert.False(t, defaults.MayPin(Usage{Pinned: 16 * mib}, batch, batch))
}

func TestBatchesLeaveRoomForTheRecentPeakOfUnfinishedMessages(t *testing.T) {
	u := leaving(10 * mib)
	u.HeldPeak = 8 * mib
	assert.Equal(t, 2*mib, defaults.free(u, Main))
	s := newShortage(1, Queue{})
	for began := s.now; s.now < began+time.Minute; s.now += maxReviewPause {
		u.HeldPeak = s.Review(defaults, u, s.queues, s.now).HeldPeak
	}
	assert.Equal(t, 10*mib, defaults.free(u, Main), "the room must be returned if the peak does not recur")
}

package budget

import (
	"cmp"
	"math"
	"slices"
	"time"
)

const (
	quickFor    = time.Second     // a partition is quick if it uses up a response within this time
	newcomerFor = 2 * time.Second // a partition that a running worker is handed counts as quick for this long
)

// Topic is what the partitions of a topic share.
type Topic struct {
	Sizes
	Used int // its part of the Usage; the caller sets it before each decision

	arrivedAt      time.Duration // of its newest batch
	pause          time.Duration // see usualPause
	pauseAt        time.Duration
	shortenedUntil time.Duration // see shortenedFor

	wanted, served, granted int // scratch space of arrange and Plan
}

// Account is the state of the decisions for one partition. Budget.Open makes one.
type Account struct {
	Sizes Sizes
	Topic *Topic

	turn int64 // Budget.turns when it last used a reservation; the lowest of a topic goes first

	waiting   bool          // it is behind, and was left out of the last request
	refusedAt time.Duration // when it was first refused memory, or 0 if it only waits for a request
	need      int           // the memory for its next request
	served    int           // a moving average of its topic's bytes in the requests to its broker
	newUntil  time.Duration // see newcomerFor; 0 once it has had a batch

	got       int           // the memory that its newest response took
	queuedAt  time.Duration // of that response
	arrivedAt time.Duration // likewise, or of one that is being queued
	dwell     time.Duration // for how long reviews have found that response in memory
	demand    int           // see NoteDemand
	usedUp    bool          // demand is that for the newest response

	progress  Progress      // at the last review
	held      int           // Queue.Held then
	movedAt   time.Duration // when a review last found a change
	abandoned bool          // its queue was discarded because it did not move, and it has not asked for it since
	stalled   bool          // it was blocked then too, and has not finished a message since
}

// Open returns the account of a partition that is being added.
func (b *Budget) Open(topic *Topic, now time.Duration) Account {
	if b.firstArrival != 0 && now-b.firstArrival >= quickFor {
		return Account{Topic: topic, newUntil: now + newcomerFor}
	}
	return Account{Topic: topic, dwell: quickFor} // or the first backlog would fill the express lane
}

// Waiting reports whether the partition is behind, and waits for its turn to be fetched.
func (a *Account) Waiting() bool { return a.waiting }

// LeaveLine notes that the partition no longer waits to be fetched.
func (a *Account) LeaveLine() { a.waiting, a.refusedAt = false, 0 }

// CaughtUp notes that the partition is at its end. empty says that it also has nothing in memory.
func (a *Account) CaughtUp(empty bool) {
	a.served = 0 // Plan updates it only while the partition is behind
	if empty {
		a.dwell = 0
	}
}

// NoteProgress ends a stall once the partition has finished a message. Reviews alone would miss that, because
// they stop when no partition waits for memory.
func (a *Account) NoteProgress(p Progress) {
	a.stalled = a.stalled && p.finished() <= a.progress.finished()
}

// waited returns for how long the partition has been refused memory.
func (a *Account) waited(now time.Duration) time.Duration { return now - cmp.Or(a.refusedAt, now) }

// Want is a partition that is behind, and whose queue has room.
type Want struct {
	Account *Account
	Index   int     // for the caller
	Empty   bool    // it has no batch, queued or about to be
	Idle    bool    // it has no queued batch and holds no message
	Held    int     // its part of Usage.Held
	Backlog float64 // an estimate of the bytes that the broker has for it

	// set by Plan
	Bytes    int // to request, or 0 if it must wait
	Reserved int // the memory to reserve for them
	Lane     Lane
	Retry    bool // it may be chosen as soon as it has finished some messages

	topicUse int // the memory that its topic has once the partitions before it are served
	place    int // in the line
}

// arrange sorts partitions into the order in which they get memory. The topic that has least goes
// first, and so does one that has had no batch for a minute. The partitions of a topic take turns.
//
// If requests are what partitions wait for, the topic that has had least of those goes first instead. A backlog
// that the network limits never has much memory, and would fill every request.
func arrange(line []Want, forRequests bool, now time.Duration) {
	byTurn := func(x, y Want) int {
		return cmp.Or(x.class()-y.class(), cmp.Compare(x.place, y.place), cmp.Compare(x.Account.turn, y.Account.turn), x.Index-y.Index)
	}
	slices.SortFunc(line, byTurn)
	for i := range line {
		line[i].Account.Topic.wanted, line[i].Account.Topic.granted = 0, 0
	}
	for i := range line {
		w, topic := &line[i], line[i].Account.Topic
		w.topicUse = topic.Used + topic.wanted
		if topic.wanted == 0 && !w.Account.stalled && min(w.Account.waited(now), now-topic.arrivedAt) >= time.Minute {
			w.topicUse = 0 // blocked messages can make a topic the richest for good
		}
		if topic.wanted == 0 {
			topic.served = w.Account.served
		}
		if w.place = w.topicUse; forRequests {
			w.place = topic.served
			topic.served += min(int(float64(w.Account.need)/w.Account.Growth()), 2*maxEstimate-topic.served)
		}
		topic.wanted += min(w.Account.need, 2*maxEstimate-topic.wanted)
	}
	slices.SortFunc(line, byTurn)
}

// class puts the partitions first that can do most with a batch.
func (w *Want) class() int {
	switch {
	case w.Account.stalled:
		return 2
	case !w.Empty:
		return 1
	}
	return 0
}

// withinShare reports whether the partition's topic stays within its fair share if it gets that much memory.
func (l Limits) withinShare(w *Want, memory int) bool { return memory <= l.TopicShare-w.topicUse }

// isLight reports whether a partition asks for so little, in bytes or in time, that it should not wait
// behind the others. Only such partitions use the express lane.
func (l Limits) isLight(w *Want, memory int, now time.Duration) bool {
	a := w.Account
	// A far smaller response says little about the next one. Such a partition gets a try, but a crowd of them does not.
	quick := a.dwell < quickFor && w.Held <= l.floor() && (memory <= 2*a.got || a.waited(now) < quickFor)
	return !a.stalled && (l.withinShare(w, memory) || memory+w.Held <= l.Share() || quick || now < a.newUntil)
}

// topicShare returns the new value of Limits.TopicShare: an equal part of the main lane for each topic that
// uses memory or waits for some. It has no bound if everything fits.
func (l Limits) topicShare(u Usage, queues []Queue) int {
	busy, wanted := map[*Topic]bool{}, int64(u.total())
	for i := range queues {
		q, a := &queues[i], queues[i].Account
		if wanted -= int64(q.Surplus); a.Waiting() && q.bytes() == 0 {
			wanted += int64(a.need)
		}
		if a.Waiting() || a.Topic.Used > 0 {
			busy[a.Topic] = true
		}
	}
	if main := l.capacity(Main) - l.wave(u); wanted > int64(main+l.capacity(Express)) {
		return main / max(len(busy), 1)
	}
	return math.MaxInt
}

package budget

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// While partitions wait for memory, reviews are at least MinReviewPause apart, and at most maxReviewPause.
const (
	MinReviewPause = 100 * time.Millisecond
	maxReviewPause = 500 * time.Millisecond
)

const (
	// quickFor is how long a batch may stay in the express lane while others wait for it. A partition
	// that needs half as long for a response is slow, which leaves a margin.
	quickFor = time.Second
	// A slow partition must take slowDoubt responses quickly before it may use the express lane. After
	// a discard there it needs evictedDoubt, which limits the share of its batches that are fetched twice.
	slowDoubt, evictedDoubt = 4, 16
	// maxTrials is how many partitions may wait for the express lane, other than newcomers. Each of them
	// may cost a discard, and many come at once when a whole topic has a backlog.
	maxTrials = 8
	// Once discards there exceed twice the lane, that many bytes must arrive for each further one. That holds
	// back only partitions with a backlog.
	bytesPerDiscard = 12

	// A queue has stalled once it has not moved for stallFactor times the longest recent gap between two
	// messages of a partition. Longer gaps than maxGap count as that, and a gap is recent for gapMemory.
	stallFactor = 4
	maxGap      = time.Minute
	gapMemory   = 5 * time.Minute
	// firstFinishWithin is how long to wait for a first finished message. Until then nothing tells slow
	// handlers from blocked ones.
	firstFinishWithin = 10 * time.Second
	maxPauseDiscards  = 5 // each one doubles the time for which a paused partition keeps its queue

	// An application is brisk if it finishes this many messages in a second, or half of the limit in bytes. That
	// is remembered for briskFor, because memory may be short on and off.
	briskMessages = 30_000
	briskFor      = 3 * time.Second

	peakFades = 4 * time.Second // Usage.HeldPeak falls to about a third in this time

	// heldBackAfter is how long a partition must wait with nothing to do before that is worth reporting.
	heldBackAfter = 2 * time.Second
)

// Progress changes whenever a message of a partition is taken or finished.
type Progress struct {
	Taken      int64 // messages so far
	Unfinished int   // of those
	Bytes      int64 // of the batches whose messages have all been taken
}

func (p Progress) finished() int64 { return p.Taken - int64(p.Unfinished) }

// Queue is the state of a partition at a review.
type Queue struct {
	Account  *Account
	Queued   [Lanes]int
	Progress Progress
	Paused   bool
	Blocked  bool // no message can be taken until others are finished, or memory is freed
	// Independent says that it has a reader or calls of its own, so it can stall while others move.
	Independent bool

	// set by Review
	Verdict Verdict
}

// Verdict is what to do with a queue.
type Verdict uint8

// The verdicts.
const (
	Keep    Verdict = iota
	Trim            // free the part of its first batch that has been taken
	Discard         // fetch it again
	Suspend         // fetch it again, but only when the application asks for its messages
)

// watch is what reviews remember.
type watch struct {
	began      time.Duration // the first review since memory was last plentiful, or 0
	last       time.Duration // the previous review
	held       int           // Usage.Held then
	readAt     time.Duration // when a partition of the main lane last moved
	briskUntil time.Duration
	gap        time.Duration // see stallFactor
	gapUntil   time.Duration // when that is forgotten
}

// Findings is the result of Budget.Review.
type Findings struct {
	Pace     Pace          // reviews must continue unless it is Unhindered
	Next     time.Duration // until the next one, unless a Plan is Urgent
	HeldPeak int           // the new value of Usage.HeldPeak
	HeldBack int           // partitions that have had nothing to do for a while, although a sluggish application reads
}

// Review decides what to free for the partitions that wait for memory. The first call follows a Plan
// that is Short. It sets the verdicts in queues.
func (b *Budget) Review(l Limits, u Usage, queues []Queue, now time.Duration) (found Findings) {
	var waiting []*Account
	reads, brisk := false, b.watch.isBrisk(l, u, queues, now)
	for i := range queues {
		q, a := &queues[i], queues[i].Account
		b.watch.observe(q, now)
		reads = reads || q.Progress.Taken > 0
		if (q.Queued != [Lanes]int{} || q.Progress.Unfinished > 0) && now-a.arrivedAt >= quickFor/2 {
			a.lingered, a.doubt = true, max(a.doubt, slowDoubt)
		}
		if q.Queued != [Lanes]int{} && now-a.arrivedAt >= quickFor && !brisk {
			q.Verdict = Trim
		}
		if a.waits == forMemory && !q.Paused {
			waiting = append(waiting, a)
			if q.Progress.Unfinished == 0 && now-a.waitingFrom >= heldBackAfter {
				found.HeldBack++
			}
		}
	}
	fading := math.Exp(-min(now-b.watch.last, maxReviewPause).Seconds() / peakFades.Seconds())
	found.HeldPeak = max(int(float64(u.HeldPeak)*fading), u.Held)
	b.watch.last, b.watch.held = now, u.Held
	if len(waiting) == 0 {
		b.watch.began = 0
		return Findings{HeldPeak: found.HeldPeak}
	}
	if found.Next = maxReviewPause; b.watch.began == 0 { // the second review tells the pace
		b.watch.began, found.Next = now, MinReviewPause
	}
	if found.Pace = Sluggish; brisk {
		found.Pace = Brisk
	}
	if brisk || !reads {
		found.HeldBack = 0
	}
	b.clearExpress(l, u, queues, waiting, now)
	b.watch.clearMain(l, u, queues, waiting, now)
	return found
}

// isBrisk judges the application by what it has finished since the previous review.
func (w *watch) isBrisk(l Limits, u Usage, queues []Queue, now time.Duration) bool {
	messages, bytes := int64(0), int64(w.held-u.Held)
	for i := range queues {
		is, was := queues[i].Progress, queues[i].Account.progress
		messages, bytes = messages+is.finished()-was.finished(), bytes+is.Bytes-was.Bytes
	}
	seconds := max(now-w.last, MinReviewPause).Seconds()
	if messages > 0 && (float64(messages) >= briskMessages*seconds || float64(bytes) >= float64(l.Memory/2)*seconds) {
		w.briskUntil = now + briskFor
	}
	return now < w.briskUntil
}

// observe notes whether a partition has moved, and how long its handlers took for that.
func (w *watch) observe(q *Queue, now time.Duration) {
	a := q.Account
	var gap time.Duration // for which its unfinished messages had not moved at the previous review
	if a.progress.Unfinished > 0 {
		gap = w.last - a.movedAt
	}
	// Messages that are held for long use the main lane too, even if no review has found their batch there.
	usedMain := a.inMain || q.Queued[Main] > 0 || gap >= quickFor
	if usedMain && q.Progress != a.progress {
		w.readAt = now
	}
	a.inMain = q.Queued[Main] > 0 || a.inMain && q.Progress.Unfinished > 0 && q.Queued[Express] == 0
	if w.began != 0 && q.Progress == a.progress && !(q.Paused && q.Queued == [Lanes]int{}) {
		return
	}
	if q.Progress.finished() > a.progress.finished() {
		switch {
		case a.stalledFrom != 0 && now-a.stalledFrom <= maxGap: // it was only slow
			w.noteGap(now-a.stalledFrom, now)
		case w.began == 0 || q.Paused:
		case usedMain: // a quick partition says nothing about those that fill the memory
			w.noteGap(min(gap, maxGap), now)
		}
		a.stalled, a.stalledFrom = false, 0
	}
	a.progress, a.movedAt = q.Progress, now
}

// stillSince returns when the partition's queue last moved or received a batch.
func (a *Account) stillSince() time.Duration { return max(a.movedAt, a.arrivedAt) }

func (w *watch) noteGap(gap, now time.Duration) {
	if now >= w.gapUntil {
		w.gap = 0
	}
	if gap >= w.gap/2 {
		w.gap, w.gapUntil = max(w.gap, gap), now+gapMemory
	}
}

// clearExpress discards slow queues from the express lane, as far as others are entitled to it.
func (b *Budget) clearExpress(l Limits, u Usage, queues []Queue, waiting []*Account, now time.Duration) {
	slices.SortFunc(waiting, func(x, y *Account) int {
		return cmp.Or(cmp.Compare(y.origin, x.origin), cmp.Compare(y.waitingFrom, x.waitingFrom))
	})
	need, trials, newcomers := 0, 0, false
	for _, a := range waiting {
		switch {
		case !l.mayHurry(a, a.need, a.held):
			continue
		case a.origin == newcomer:
			newcomers = true
		case a.need <= l.floor():
		case a.origin == untried, trials == maxTrials: // it waits for its turn like the others
			a.doubt = 1
			continue
		case a.origin == backlog && b.debt > 2*l.capacity(Express):
			continue
		default:
			trials++
		}
		need = min(need+a.need, l.capacity(Express))
	}
	if need == 0 {
		return
	}
	need -= min(l.free(u, Express), l.Memory-u.total())
	for _, q := range largestFirst(queues, Express) {
		if need <= 0 {
			return
		}
		// A newcomer has had its first messages once it is blocked, so it makes way for the next.
		if now-q.Account.arrivedAt >= quickFor || q.Paused || newcomers && q.Blocked {
			q.Verdict, q.Account.doubt = Discard, evictedDoubt
			need -= q.Queued[Express]
			if !newcomers {
				b.debt += q.Queued[Express]
			}
		}
	}
}

// clearMain discards stalled queues from the main lane, as far as others wait for it.
func (w *watch) clearMain(l Limits, u Usage, queues []Queue, waiting []*Account, now time.Duration) {
	need := 0
	for _, a := range waiting {
		if need += min(a.need, l.Memory-need); a.stalled {
			need = max(need, l.capacity(Main)/2+a.need)
		}
	}
	need -= l.free(u, Main)
	patience, allowed := max(quickFor, stallFactor*w.gap), l.Memory
	oneReader := !slices.ContainsFunc(queues, func(q Queue) bool { return q.Independent })
	if oneReader { // only a full window blocks a queue then, and slow handlers rarely fill one
		patience = max(quickFor, patience/2)
	} else if now >= w.gapUntil { // the handlers may just be very slow, so little is discarded at a time
		allowed = l.Memory / 128
		if now-w.began < firstFinishWithin {
			allowed = 0
		}
	}
	lane := Main
	if u.Queued[Main] == 0 && l.expressIsExcess(u) {
		lane = Express
	}
	occupants := largestFirst(queues, lane)
	// While the application takes messages at its own pace, it would not get to those of a further partition sooner.
	// Nor would one reader that visits all partitions in turn, however long it takes.
	reading := oneReader || now-w.readAt < patience || slices.ContainsFunc(occupants, func(q *Queue) bool { return now-q.Account.stillSince() < patience })
	for _, q := range occupants {
		a, unmoved := q.Account, now-q.Account.stillSince()
		switch {
		case need <= 0:
			return
		case q.Paused && unmoved >= quickFor<<a.pauseDiscards:
			q.Verdict, a.pauseDiscards = Discard, min(a.pauseDiscards+1, maxPauseDiscards)
		case q.Paused || unmoved < patience || allowed <= 0 || reading && !q.Blocked:
			continue
		default:
			q.Verdict, a.stalled, a.stalledFrom = Suspend, q.Blocked, a.stillSince()
			allowed -= q.Queued[lane]
		}
		need -= q.Queued[lane]
	}
}

// largestFirst returns the queues that use a lane. Discarding the largest frees the most for one download.
func largestFirst(queues []Queue, lane Lane) (occupants []*Queue) {
	for i := range queues {
		if queues[i].Queued[lane] > 0 {
			occupants = append(occupants, &queues[i])
		}
	}
	slices.SortFunc(occupants, func(x, y *Queue) int { return cmp.Compare(y.Queued[lane], x.Queued[lane]) })
	return occupants
}

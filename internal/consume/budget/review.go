package budget

import (
	"math"
	"time"
)

// While partitions wait for memory, reviews are at least MinReviewPause apart, and at most maxReviewPause.
const (
	MinReviewPause = 100 * time.Millisecond
	maxReviewPause = 500 * time.Millisecond
)

const (
	// An application is brisk if it finishes this many messages in a second, or half of the limit in bytes. That
	// is remembered for briskFor, because memory may be short on and off.
	briskMessages = 30_000
	briskFor      = 3 * time.Second

	peakFades = 4 * time.Second // Usage.HeldPeak falls to about a third in this time

	// heldBackAfter is how long a partition must wait with nothing to do before that is worth reporting.
	heldBackAfter = 2 * time.Second
	// StarvedAfter is how long an application must finish almost nothing before that is a problem.
	StarvedAfter = time.Minute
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
	Surplus  int // the part of that in batches that begin beyond the partition's Share
	Held     int // its part of Usage.Held
	Progress Progress
	Paused   bool
	Blocked  bool // no message can be taken until others are finished, or memory is freed

	// set by Review
	Verdict Verdict
}

func (q *Queue) bytes() int { return q.Queued[Main] + q.Queued[Express] }

// Verdict is what to do with a queue.
type Verdict uint8

// The verdicts.
const (
	Keep    Verdict = iota
	Trim            // free the part of its first batch that has been taken
	Shorten         // fetch its Surplus again
	Suspend         // fetch it again, but only when the application asks for its messages
)

// watch is what reviews remember.
type watch struct {
	last       time.Duration // the previous review
	short      bool          // partitions waited then
	briskUntil time.Duration
	discards   int // that no progress has followed yet
	starvedFor time.Duration
}

// Findings is the result of Budget.Review.
type Findings struct {
	Pace       Pace          // reviews must continue unless it is Unhindered
	Next       time.Duration // until the next one, unless a Plan is Urgent
	HeldPeak   int           // the new value of Usage.HeldPeak
	TopicShare int           // and of Limits.TopicShare
	HeldBack   int           // partitions that have had nothing to do for a while, although a sluggish application reads
	Enough     int64         // if the application is starved, a limit that has room for all partitions; otherwise 0
}

// Review decides what to free for the partitions that wait for memory. The first call follows a Plan
// that is Short. It sets the verdicts in queues.
func (b *Budget) Review(l Limits, u Usage, queues []Queue, now time.Duration) (found Findings) {
	var line []Want
	reads, needed := false, int64(0)
	brisk, starved := b.watch.isBrisk(l, queues, now), b.watch.isStarved(queues, now)
	for i := range queues {
		q, a := &queues[i], queues[i].Account
		b.watch.observe(q, now)
		reads, needed = reads || q.Progress.Taken > 0, needed+int64(max(a.need, a.got))
		if q.bytes() > 0 && now-a.arrivedAt >= quickFor && !brisk {
			q.Verdict = Trim
		}
		if a.refusedAt != 0 && !q.Paused {
			line = append(line, Want{Account: a, Index: i, Empty: true, Held: q.Held})
			if q.Progress.Unfinished == 0 && a.waited(now) >= heldBackAfter {
				found.HeldBack++
			}
		}
	}
	fading := math.Exp(-min(now-b.watch.last, maxReviewPause).Seconds() / peakFades.Seconds())
	found.HeldPeak, found.TopicShare = max(int(float64(u.HeldPeak)*fading), u.Held), l.topicShare(u, queues)
	if found.Next = maxReviewPause; !b.watch.short { // the second review tells the pace
		found.Next = MinReviewPause
	}
	b.watch.last, b.watch.short = now, len(line) > 0
	if len(line) == 0 {
		return found
	}
	if found.Pace = Sluggish; brisk {
		found.Pace = Brisk
	}
	if brisk || !reads {
		found.HeldBack = 0
	}
	if starved && reads {
		found.Enough = 2 * max(needed, int64(l.Memory))
	}
	l.TopicShare = found.TopicShare
	b.makeRoom(l, u, queues, line, now)
	return found
}

// isBrisk judges the application by what it has finished since the previous review.
func (w *watch) isBrisk(l Limits, queues []Queue, now time.Duration) bool {
	var messages, bytes int64
	for i := range queues {
		q, a := &queues[i], queues[i].Account
		if is, was := q.Progress, a.progress; was.Unfinished == 0 || now-a.movedAt < quickFor { // slow calls may end together
			messages, bytes = messages+is.finished()-was.finished(), bytes+is.Bytes-was.Bytes-int64(q.Held-a.held)
		}
	}
	seconds := max(now-w.last, MinReviewPause).Seconds()
	if messages > 0 && (float64(messages) >= briskMessages*seconds || float64(bytes) >= float64(l.Memory/2)*seconds) {
		w.briskUntil = now + briskFor
	}
	return now < w.briskUntil
}

// isStarved reports whether the topics whose partitions wait for memory have finished almost nothing for a
// minute. An application that needs all partitions at once moves only as far as discards let it.
func (w *watch) isStarved(queues []Queue, now time.Duration) bool {
	waits, finishing := map[*Topic]bool{}, 0
	for i := range queues {
		if a := queues[i].Account; a.refusedAt != 0 && !a.stalled {
			waits[a.Topic] = true
		}
	}
	for i := range queues {
		if queues[i].hasFinished() && waits[queues[i].Account.Topic] {
			finishing++
		}
	}
	switch {
	case !w.short || finishing > 0 && w.discards == 0 && w.starvedFor < StarvedAfter:
		w.starvedFor = 0
	case finishing > w.discards || len(waits) == 0: // one burst does not end it
		w.starvedFor = max(w.starvedFor-StarvedAfter/8, 0)
	default:
		w.starvedFor = min(w.starvedFor+now-w.last, 2*StarvedAfter)
	}
	w.discards = max(w.discards-finishing, 0)
	return w.starvedFor >= StarvedAfter
}

// hasFinished reports whether a message of the partition has been finished since the previous review.
func (q *Queue) hasFinished() bool { return q.Progress.finished() > q.Account.progress.finished() }

// observe notes whether a partition has moved, and how long it keeps its newest response.
func (w *watch) observe(q *Queue, now time.Duration) {
	a := q.Account
	if a.held = q.Held; q.bytes()+q.Progress.Unfinished > 0 {
		a.dwell = max(a.dwell, now-a.arrivedAt)
	}
	if q.Progress == a.progress {
		return
	}
	// A partition that Run only fills up with further messages may still be blocked.
	if w.short && (q.hasFinished() || q.Held == 0) {
		a.endPause(w.last, now)
	}
	a.NoteProgress(q.Progress)
	a.progress, a.movedAt = q.Progress, now
}

package budget

import (
	"cmp"
	"math"
	"slices"
	"time"
)

const (
	stillFor = 1500 * time.Millisecond // a queue is still if it has not moved for at least this long
	// A queue that moves has had its turn after twice the Account.dwell of the partition that waits, within these bounds.
	turnFor, maxTurn = 30 * time.Second, 30 * time.Minute
	// discardedDwell is assumed for a response that was discarded. Its partition then waits for twice as
	// long before it ends another's turn, so discards become rare once each has had one.
	discardedDwell = 3 * time.Minute
	// shortenedFor is how long the partitions of a topic ask only for their shares after one had to give up its Surplus.
	shortenedFor = 30 * time.Second

	// Discards may cost the whole limit for each such time in which partitions wait. A quarter of that is
	// available in advance, and a further quarter to light partitions and to topics that have less than others.
	discardAllIn = 64 * time.Second
)

// makeRoom frees memory for the partitions in line, in their order. It sets the verdicts in queues.
func (b *Budget) makeRoom(l Limits, u Usage, queues []Queue, line []Want, now time.Duration) {
	arrange(line, false, now)
	occupants := [Lanes][]*Queue{Main: occupantsOf(queues, Main), Express: occupantsOf(queues, Express)}
	for i := range line {
		w, need := &line[i], line[i].Account.need
		if w.Account.stalled { // see chooseLane
			need += l.capacity(Main) / 2
		}
		for _, lane := range [...]Lane{Express, Main} {
			if lane == Express && !l.isLight(w, need, now) {
				continue
			}
			fits := func() bool { return need <= l.free(u, lane) && (lane == Main || l.fitsExpress(u, need)) }
			for _, q := range occupants[lane] {
				if fits() {
					break
				}
				if q.Verdict < Shorten {
					b.discard(l, &u, q, lane, w, now)
				}
			}
			if fits() {
				u.Reserved[lane] += need
				break
			}
			occupants[lane] = nil // what it frees next is for w
		}
	}
}

// occupantsOf returns the queues that use a lane, in the order in which they make way: first those of the
// topic that has most, and of these the one that has not moved for longest.
func occupantsOf(queues []Queue, lane Lane) (occupants []*Queue) {
	for i := range queues {
		if queues[i].Queued[lane] > 0 {
			occupants = append(occupants, &queues[i])
		}
	}
	slices.SortFunc(occupants, func(x, y *Queue) int {
		return cmp.Or(y.Account.Topic.Used-x.Account.Topic.Used, y.Surplus-x.Surplus, cmp.Compare(x.Account.stillSince(), y.Account.stillSince()))
	})
	return occupants
}

// stillSince returns when the partition's queue last moved or received a batch.
func (a *Account) stillSince() time.Duration { return max(a.movedAt, a.arrivedAt) }

// usualPause returns the longest time after which a partition of the topic has moved again. It fades
// to about a third in a minute.
func (t *Topic) usualPause(now time.Duration) time.Duration {
	return time.Duration(float64(t.pause) * math.Exp(-(now - t.pauseAt).Minutes()))
}

// endPause notes that the partition's queue has moved, or is wanted again after it was discarded for not moving.
func (a *Account) endPause(until, now time.Duration) {
	if t, pause := a.Topic, until-a.stillSince(); pause > t.usualPause(now) {
		t.pause, t.pauseAt = pause, now
	}
	a.abandoned = false
}

// isStill reports whether the partition's queue has not moved for far longer than is usual for its topic.
func (a *Account) isStill(now time.Duration) bool {
	still := now - a.stillSince()
	return still >= stillFor && still >= 4*a.Topic.usualPause(now)
}

// verdict returns what a queue in a lane must give up for w.
func (l Limits) verdict(q *Queue, lane Lane, w *Want, now time.Duration) Verdict {
	a, waiter := q.Account, w.Account
	age := now - a.arrivedAt
	switch {
	case q.Surplus > 0 && l.withinShare(w, waiter.need) && now-a.stillSince() >= MinReviewPause:
		return Shorten
	// Its topic has more than the waiting partition's would have.
	case a.Topic.Used > w.topicUse+waiter.need && age >= quickFor/2:
	// It is in the express lane, and has proved not to be light.
	case lane == Express && a.Topic.Used > l.TopicShare && q.bytes() > min(l.Share(), 2*waiter.need) &&
		(age >= quickFor || q.Paused || q.Blocked && now < waiter.newUntil):
	// It is not being read. A stalled partition would not read its batch either.
	case a.isStill(now) && !waiter.stalled:
	// It has had its turn.
	case min(age, waiter.waited(now)) >= min(max(2*waiter.dwell, turnFor), maxTurn) && a.Topic.Used >= waiter.Topic.Used:
	default:
		return Keep
	}
	return Suspend
}

// discard sets the verdict of a queue for the sake of w, if the allowance covers it.
func (b *Budget) discard(l Limits, u *Usage, q *Queue, lane Lane, w *Want, now time.Duration) {
	a, waiter, verdict := q.Account, w.Account, l.verdict(q, lane, w, now)
	if verdict == Keep {
		return
	}
	freed, cost, still := q.Surplus, q.Surplus, a.isStill(now)
	if verdict == Suspend {
		freed, cost = q.bytes(), max(q.bytes(), a.got) // a batch is fetched whole, however little is left of it
	}
	if still || verdict == Shorten { // these do not recur soon, because of usualPause and shortenedFor
		cost /= 8
	}
	advance := discardAllIn / 4
	if lane == Express || a.Topic.Used > w.topicUse {
		advance *= 2
	}
	if now >= waiter.newUntil { // making way for a newcomer is free, because each partition is that only once
		paidAt := max(b.paidAt, waiter.refusedAt) + time.Duration(float64(discardAllIn)*float64(cost)/float64(l.Memory))
		if paidAt > now+advance {
			return
		}
		b.paidAt = paidAt
	}
	if verdict == Suspend {
		a.dwell, a.abandoned = max(a.dwell, discardedDwell), still
		a.stalled = still && (q.Blocked || q.Held > 0) && !q.Paused
	} else {
		a.Topic.shortenedUntil = now + shortenedFor
	}
	express := min(freed, q.Queued[Express])
	u.Queued[Express], u.Queued[Main] = u.Queued[Express]-express, u.Queued[Main]-(freed-express)
	q.Verdict, a.Topic.Used = verdict, a.Topic.Used-freed
	b.watch.discards++
}

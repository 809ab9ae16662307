package budget

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// Budget is the state of the decisions for one consumer. The zero value is ready to use. It is not safe
// for concurrent use. All times are readings of one monotonic clock.
type Budget struct {
	turns  int64   // counts the reservations that have been used
	claims []claim // at most one for each broker
	debt   int     // bytes discarded from the express lane, less a part of those that have arrived since
	watch  watch

	firstArrival time.Duration // of any batch, or 0
}

// Account is the state of the decisions for one partition. Budget.Open makes one.
type Account struct {
	Sizes Sizes
	Topic *Sizes // shared by the partitions of a topic

	turn   int64 // Budget.turns when it last used a reservation; the lowest goes first
	misses int   // reservations since then that brought nothing

	unhurriedUntil time.Duration // see hurried

	waits       waitReason
	waitingFrom time.Duration // when it was first refused memory
	need, held  int           // the memory that it was refused, and what it held then

	origin    origin
	doubt     int           // it may use the express lane after taking this many responses quickly
	arrivedAt time.Duration // of its newest batch
	lingered  bool          // it has been slow since then

	progress      Progress      // at the last review
	movedAt       time.Duration // when a review last found a change
	stalledFrom   time.Duration // stillSince when its queue was last suspended, until it finishes a message; or 0
	inMain        bool          // it has had a batch in the main lane, and messages ever since
	pauseDiscards int
	stalled       bool // its queue was discarded while none of its messages finished, and none has since
}

// origin says how a partition has come to want its next batch. A higher one has a better claim on the express lane.
type origin uint8

const (
	untried  origin = iota // it has been behind from the start
	backlog                // it has had a batch, and is still behind
	idle                   // it has been at its end
	newcomer               // it was added while others filled the memory, and has had no batch yet
)

// waitReason says why a partition that is behind is in no request.
type waitReason uint8

const (
	notWaiting waitReason = iota
	forRequest            // the request was full
	forMemory
)

// Open returns the account of a partition that is being added.
func (b *Budget) Open(l Limits, u Usage, topic *Sizes, now time.Duration) Account {
	short := slices.ContainsFunc(b.claims, func(c claim) bool { return now < c.until })
	if running := b.firstArrival != 0 && now-b.firstArrival >= quickFor; short || running && !l.Ample(u) {
		return Account{Topic: topic, origin: newcomer}
	}
	return Account{Topic: topic}
}

// Waiting reports whether the partition is behind, and waits for its turn to be fetched.
func (a *Account) Waiting() bool { return a.waits != notWaiting }

// LeaveLine notes that the partition no longer waits to be fetched.
func (a *Account) LeaveLine() { a.waits = notWaiting }

// AtEnd notes that the partition is no longer behind.
func (a *Account) AtEnd() {
	if a.origin == untried { // it was only presumed to be behind
		a.doubt = 0
	}
	a.origin = idle
}

// hurried reports whether further round trips would slow the partition down. That is so while one request
// follows another, except for an eighth of the time for which it has last managed without any.
func (a *Account) hurried(streaming bool, now time.Duration) bool {
	if !streaming && a.arrivedAt != 0 {
		a.unhurriedUntil = now + min((now-a.arrivedAt)/8, quickFor)
	}
	return streaming && now >= a.unhurriedUntil
}

// claim sets memory aside for the first partition that a broker had to leave out. Partitions with later
// turns cannot use it, so the turns hold across brokers, and small batches cannot starve a large one.
type claim struct {
	broker int32
	turn   int64
	bytes  int
	until  time.Duration
}

// claimFor is how long a claim lasts unless it is repeated. A broker that is down makes no request.
const claimFor = 2 * time.Second

// claimed returns the memory that is set aside for turns before the given one.
func (b *Budget) claimed(turn int64, now time.Duration) (bytes int) {
	for _, c := range b.claims {
		if c.turn < turn && now < c.until {
			bytes += c.bytes
		}
	}
	return bytes
}

// Want is a partition that is behind, and whose queue has room.
type Want struct {
	Account   *Account
	Index     int  // for the caller
	Empty     bool // it has no batch, queued or about to be
	Held      int  // its part of Usage.Held
	Streaming bool // it was in the request that has just been answered

	// set by Plan
	Bytes    int // to request, or 0 if it must wait
	Reserved int // the memory to reserve for them
	Lane     Lane
	Retry    bool // it may be chosen as soon as it has finished some messages
}

// Request is a request to one broker that is being put together.
type Request struct {
	Broker   int32
	Brokers  int        // that the consumer fetches from
	Reserved [Lanes]int // by the other requests to this broker
	// PollGrowth is the highest Growth of the partitions in it that are not behind, or 0 if there are none.
	PollGrowth float64
}

// Plan is the result of Budget.Plan.
type Plan struct {
	MaxBytes int  // of the response
	Waiting  int  // the broker's part of Limits.Waiting
	Crowded  bool // partitions were left for another request
	Short    bool // a partition without batches was refused memory
	Urgent   bool // and it is entitled to the express lane, so a review should follow soon
}

// Plan chooses the partitions of line that join a request, and sets their results. It sorts line into
// the order in which they are considered.
func (b *Budget) Plan(l Limits, u Usage, r Request, line []Want, now time.Duration) (plan Plan) {
	b.claims = slices.DeleteFunc(b.claims, func(c claim) bool { return c.broker == r.Broker })
	slices.SortFunc(line, compareTurns)
	wire, reserved := 0, [Lanes]int{}
	for i := range line {
		w, a := &line[i], line[i].Account
		if plan.Crowded {
			a.waits = max(a.waits, forRequest)
			continue
		}
		w.Streaming = a.hurried(w.Streaming, now)
		bytes, memory := l.request(w, l.usual(l.queueShare(), a.Growth()))
		lane, ok := b.chooseLane(l, u, w, memory, plan.Short, now)
		if !ok && w.Empty {
			if lane, ok = l.unusedLane(u, r, w, memory, plan.Short || b.claimed(a.turn, now) > 0); ok {
				bytes, memory = l.request(w, l.reduced(u, lane, a.Growth()))
			}
		}
		switch {
		case !ok && w.Empty:
			if !plan.Short && !a.stalled {
				b.claims = append(b.claims, claim{r.Broker, a.turn, memory, now + claimFor})
			}
			if a.waits != forMemory {
				a.waits, a.waitingFrom = forMemory, now
			}
			a.need, a.held = memory, w.Held
			w.Retry = a.doubt == 0 && !a.stalled && w.Held > l.floor()
			plan.Short, plan.Urgent = true, plan.Urgent || l.mayHurry(a, memory, w.Held)
		case !ok:
			a.waits = forRequest
		// A slow broker's two requests can take only its part of a lane.
		case wire > 0 && bytes > l.Response-wire, reserved[lane] > 0 && memory > l.capacity(lane)/2/max(r.Brokers, 1)-reserved[lane]:
			a.waits, plan.Crowded = max(a.waits, forRequest), true
		default:
			w.Bytes, w.Reserved, w.Lane, a.waits = bytes, memory, lane, notWaiting
			wire += bytes
			reserved[lane] += memory
			u.Reserved[lane] += memory
			r.Reserved[lane] += memory
		}
	}
	for i := range line {
		if w := &line[i]; w.Bytes == 0 && w.Empty && w.Held == 0 {
			plan.Waiting++
		}
	}
	plan.MaxBytes = l.Response
	if r.PollGrowth > 0 { // what arrives for those partitions has no reservation
		memory := max(l.free(u, Main), l.capacity(Express)) / max(r.Brokers, 1)
		plan.MaxBytes = int(min(float64(wire)+max(float64(memory)/r.PollGrowth, 1), float64(l.Response)))
	}
	return plan
}

func compareTurns(x, y Want) int {
	return cmp.Or(x.class()-y.class(), cmp.Compare(x.Account.turn, y.Account.turn), x.Index-y.Index)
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

// chooseLane returns the lane that has room for w. queued says that a partition before it has been refused.
func (b *Budget) chooseLane(l Limits, u Usage, w *Want, memory int, queued bool, now time.Duration) (Lane, bool) {
	free := l.free(u, Main)
	switch {
	case w.Account.stalled: // it needs room to take its whole share, or it would be discarded and fetched many times
		return Main, !queued && l.Ample(u) && memory <= free
	case !w.Empty: // fetching ahead only saves time, so it leaves room for others
		return Main, !queued && u.Queued[Main]+u.Reserved[Main] < l.Memory/2 && memory <= free-b.claimed(math.MaxInt64, now)
	case !queued && memory <= free-b.claimed(w.Account.turn, now):
		return Main, true
	}
	return Express, l.mayHurry(w.Account, memory, w.Held) && l.fitsExpress(u, memory)
}

// unusedLane returns a lane without batches, which takes one of any size. Another broker's reservations do
// not count, because it may never answer. queued says that a partition with an earlier turn has been refused.
func (l Limits) unusedLane(u Usage, r Request, w *Want, memory int, queued bool) (Lane, bool) {
	unused := func(lane Lane) bool { return u.Queued[lane] == 0 && r.Reserved[lane] == 0 }
	// A stalled partition that could take no message from the batch would only have it discarded again.
	useless := w.Account.stalled && w.Held >= l.floor() && memory >= l.freeToHold(u)
	if !queued && !useless && unused(Main) && !l.expressIsExcess(u) {
		return Main, true
	}
	return Express, l.mayHurry(w.Account, memory, w.Held) && unused(Express)
}

// expressIsExcess reports whether the limit is reached while the express lane has batches. Those must
// leave before the main lane exceeds its part any further.
func (l Limits) expressIsExcess(u Usage) bool { return u.Queued[Express] > 0 && u.total() >= l.Memory }

// mayHurry reports whether a partition is entitled to that much of the express lane. One that still holds
// its last batch as unfinished messages has not shown that it is quick.
func (l Limits) mayHurry(a *Account, memory, held int) bool {
	return !a.stalled && (a.doubt == 0 && held <= l.floor() || memory <= l.floor())
}

// fitsExpress reports whether the express lane has room. Large messages may hold more than the main
// lane, and the rest of the limit is then kept for small batches.
func (l Limits) fitsExpress(u Usage, memory int) bool {
	return memory <= l.free(u, Express) && (memory <= l.floor() || memory <= l.Memory-u.total())
}

// MayProceed reports whether memory has been freed for a partition that was refused some.
func (b *Budget) MayProceed(l Limits, u Usage) bool {
	return slices.ContainsFunc(b.claims, func(c claim) bool { return u.Queued[Main] == 0 && !l.expressIsExcess(u) || c.bytes <= l.free(u, Main) })
}

// Arrival is a batch that has arrived, and that no reservation covers in full.
type Arrival struct {
	Excess   int  // the memory that it needs beyond what is left of the reservation
	Reserved int  // for its partition's part of the response, or 0
	Lane     Lane // of that reservation
	First    bool // it is the first batch of the response, which the broker sends whatever its size
	// Oversized says that it exceeds the request. The next request has waited, so one batch is all that this fetch can exceed by.
	Oversized bool
}

// Admit returns the lane in which to keep a batch. If there is none, the batch must be fetched again.
func (b *Budget) Admit(l Limits, u Usage, a *Account, in Arrival, now time.Duration) (Lane, bool) {
	if in.Reserved > 0 { // the estimate was too low, and it is the partition's turn
		fits := u.Queued[in.Lane] == 0 || in.Excess <= l.Memory-l.sixteenths(1)-u.total()
		return in.Lane, fits || in.First && (in.Oversized || u.total() <= l.Memory || in.Excess <= in.Reserved)
	}
	unused := func(lane Lane) bool { return u.Queued[lane]+u.Reserved[lane] == 0 }
	if claimed := b.claimed(math.MaxInt64, now); in.Excess <= l.free(u, Main)-claimed || unused(Main) && claimed == 0 && !l.expressIsExcess(u) {
		return Main, true
	}
	return Express, l.mayHurry(a, in.Excess, 0) && (unused(Express) || l.fitsExpress(u, in.Excess))
}

// Arrived notes that bytes have been queued for a partition. reserved says that it has used its turn for them.
func (b *Budget) Arrived(a *Account, bytes int, reserved bool, now time.Duration) {
	b.firstArrival = cmp.Or(b.firstArrival, now)
	b.debt = max(b.debt-bytes/bytesPerDiscard, 0)
	if !a.lingered {
		a.doubt = max(a.doubt-1, 0)
	}
	a.origin, a.lingered, a.arrivedAt = backlog, false, now
	if reserved {
		b.endTurn(a)
	}
}

// maxMisses is how often a partition may keep its turn. It then need not wait for all others again
// because a guess was wrong, and cannot hold them up while the broker has nothing for it.
const maxMisses = 3

// Missed notes that a partition has received nothing for its reservation.
func (b *Budget) Missed(a *Account) {
	if a.misses++; a.misses > maxMisses {
		b.endTurn(a)
	}
}

func (b *Budget) endTurn(a *Account) {
	b.turns++
	a.turn, a.misses = b.turns, 0
}

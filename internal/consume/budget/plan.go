package budget

import (
	"cmp"
	"slices"
	"time"
)

// Budget is the state of the decisions for one consumer. The zero value is ready to use. It is not safe
// for concurrent use. All times are readings of one monotonic clock.
type Budget struct {
	turns  int64   // counts the reservations that have been used
	claims []claim // at most one for each broker
	watch  watch

	firstArrival time.Duration // of any batch, or 0
	paidAt       time.Duration // when the discards so far are paid for; see discardAllIn
}

// claim sets memory aside for the first partition that a broker had to leave out. Partitions that come
// after it cannot use that, so the order holds across brokers, and small batches cannot starve a large one.
type claim struct {
	Want
	broker int32
	until  time.Duration
}

// claimFor is how long a claim lasts unless it is repeated. A broker that is down makes no request.
const claimFor = 2 * time.Second

// claimed returns the memory that is set aside for the partitions before w, or for all if w is nil.
func (b *Budget) claimed(w *Want, now time.Duration) (bytes int) {
	for _, c := range b.claims {
		before := w == nil || c.topicUse < w.topicUse
		if w != nil && c.Account.Topic == w.Account.Topic {
			before = c.Account.turn < w.Account.turn
		}
		if before && now < c.until {
			bytes += c.Account.need
		}
	}
	return bytes
}

// Request is a request to one broker that is being put together.
type Request struct {
	Broker   int32
	Brokers  int        // that the consumer fetches from
	Reserved [Lanes]int // by the other requests to this broker
	// PollGrowth is the highest Growth of the partitions in it that are not behind, or 0 if there are none.
	PollGrowth float64
	Latency    time.Duration // until the broker's last response with records began
	Crowded    bool          // the broker's last long poll left partitions for another request
}

// Plan is the result of Budget.Plan.
type Plan struct {
	MaxBytes int  // of the response
	Waiting  int  // the broker's part of Limits.Waiting
	Crowded  bool // partitions were left for another request
	Short    bool // a partition without batches was refused memory
	Urgent   bool // and it is light, so a review should follow soon
}

// Plan chooses the partitions of line that join a request, and sets their results. It sorts line into
// the order in which they are considered.
func (b *Budget) Plan(l Limits, u Usage, r Request, line []Want, now time.Duration) (plan Plan) {
	b.claims = slices.DeleteFunc(b.claims, func(c claim) bool { return c.broker == r.Broker })
	for i := range line {
		a := line[i].Account
		if a.abandoned && !a.stalled {
			a.endPause(now, now)
		}
		l.NoteDemand(a, line[i].Idle, r.Latency, now)
		_, a.need = l.request(a, l.usual(a.Growth()))
	}
	arrange(line, r.Crowded || u.Reserved[Main] >= u.Queued[Main], now) // requests are full, or little waits for the application
	wire, reserved := 0, [Lanes]int{}
	for i := range line {
		w, a := &line[i], line[i].Account
		if a.waiting = true; plan.Crowded {
			continue
		}
		light := l.isLight(w, a.need, now)
		lane, room := b.chooseLane(l, u, r, w, light, plan.Short, now)
		size := l.size(w, min(room, l.requestShare(lane, r)), len(line))
		bytes, memory := l.request(a, size)
		switch {
		case room == 0 && w.Empty:
			if !plan.Short && !a.stalled {
				b.claims = append(b.claims, claim{*w, r.Broker, now + claimFor})
			}
			a.refusedAt = cmp.Or(a.refusedAt, now)
			w.Retry = a.dwell < quickFor && !a.stalled && w.Held > l.floor()
			plan.Short, plan.Urgent = true, plan.Urgent || light
		case room == 0:
			a.refusedAt = 0 // it has a batch to work on
		// A partition may cost the broker a read whatever it asks for, so it does not join for a remnant.
		case wire > 0 && (bytes > l.Response-wire || size < l.size(w, l.requestShare(Main, r), len(line))/2),
			reserved[lane] > 0 && memory > l.requestShare(lane, r)-reserved[lane]:
			plan.Crowded = true
		default:
			a.LeaveLine()
			w.Bytes, w.Reserved, w.Lane = bytes, memory, lane
			wire += bytes
			a.Topic.granted += bytes
			reserved[lane] += memory
			u.Reserved[lane] += memory
			r.Reserved[lane] += memory
		}
	}
	for i := range line {
		w, a := &line[i], line[i].Account
		a.served += (a.Topic.granted - a.served) / 4
		if w.Bytes == 0 && w.Empty && w.Held == 0 {
			plan.Waiting++
		}
	}
	if plan.MaxBytes = l.Response; wire > l.Response { // only the first batch may exceed it, and a second would be cut short
		plan.MaxBytes = 1
	} else if r.PollGrowth > 0 { // what arrives for those partitions has no reservation
		memory := max(l.free(u, Main), l.capacity(Express)) / max(r.Brokers, 1)
		plan.MaxBytes = int(min(float64(wire)+max(float64(memory)/r.PollGrowth, 1), float64(l.Response)))
	}
	return plan
}

// requestShare returns how much of a lane one request may reserve. A slow broker's two can take only its part.
func (l Limits) requestShare(lane Lane, r Request) int {
	return l.capacity(lane) / 2 / max(r.Brokers, 1)
}

// chooseLane returns a lane for w, and the room that it has there, which is 0 if it must wait. queued says
// that a partition before it has been refused.
func (b *Budget) chooseLane(l Limits, u Usage, r Request, w *Want, light, queued bool, now time.Duration) (lane Lane, room int) {
	a, free, claimed := w.Account, l.free(u, Main), b.claimed(w, now)
	// Another broker's reservations do not count here, because it may never answer.
	unused := func(lane Lane) bool { return w.Empty && u.Queued[lane] == 0 && r.Reserved[lane] == 0 }
	// A stalled partition that could take no message from the batch would only have it discarded again.
	useless := a.stalled && w.Held >= l.floor() && a.need >= l.freeToHold(u)
	switch {
	case !w.Empty: // fetching ahead only saves time, so it leaves room for others
		if room = free - b.claimed(nil, now); !queued && u.Queued[Main]+u.Reserved[Main] < l.Memory/2 && a.need <= room {
			return Main, room
		}
	case !queued && a.need <= free-claimed && (!a.stalled || l.Ample(u)): // with less room it would stall again and again
		return Main, free - claimed
	case light && l.fitsExpress(u, a.need):
		return Express, l.free(u, Express)
	case !queued && claimed == 0 && !useless && unused(Main):
		return Main, max(free, l.floor())
	case light && unused(Express) && float64(l.nextBatch(a))*a.Growth() <= float64(l.capacity(Express)):
		return Express, l.floor()
	}
	return Main, 0
}

// fitsExpress reports whether the express lane has room. Large messages may hold more than the main
// lane, and the rest of the limit is then kept for small batches.
func (l Limits) fitsExpress(u Usage, memory int) bool {
	return memory <= l.free(u, Express) && (memory <= l.floor() || memory <= l.Memory-u.total() || u.in(Express) == 0)
}

// MayProceed reports whether memory has been freed for a partition that was refused some.
func (b *Budget) MayProceed(l Limits, u Usage) bool {
	return slices.ContainsFunc(b.claims, func(c claim) bool { return u.Queued[Main] == 0 || c.Account.need <= l.free(u, Main) })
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
	if claimed := b.claimed(nil, now); in.Excess <= l.free(u, Main)-claimed || u.Queued[Main]+u.Reserved[Main]+claimed == 0 {
		return Main, true
	}
	light := a.got == 0 || l.isLight(&Want{Account: a, topicUse: a.Topic.Used}, in.Excess, now) // nothing speaks against a first batch
	return Express, light && l.fitsExpress(u, in.Excess)
}

// Arrived notes that bytes have been queued for a partition. reserved says that it has used its turn for them.
func (b *Budget) Arrived(a *Account, bytes int, reserved bool, now time.Duration) {
	b.firstArrival, a.Topic.arrivedAt = cmp.Or(b.firstArrival, now), now
	a.got, a.queuedAt, a.arrivedAt, a.dwell, a.newUntil, a.usedUp = bytes, now, now, 0, 0, false
	if reserved {
		b.turns++
		a.turn = b.turns
	}
}

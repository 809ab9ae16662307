package flow

import "time"

// A forwarder whose service is down hands its partitions over, and what it knows of their messages is lost. If one
// of them has crashed the service, it would crash the next one too, and so on for ever. This file recognizes a
// message that may have done so twice. Its partition then stays where it is, until the message is finished.

const (
	// firstPeriod is how long the requests of an inherited partition count as early, once the service has outlived one.
	// Those that were in flight at the crash are its oldest, so they are sent first. If a crashing message gets its turn
	// later all the same, it moves once more, and then has fewer messages before it.
	firstPeriod = 10 * time.Second
	// aftermath is how long after an error or a timeout the service may still die of that request.
	aftermath = 5 * time.Second
)

// Partition identifies a partition.
type Partition struct {
	Topic  string
	Number int32
}

// Origin says where a message comes from.
type Origin struct {
	Partition
	Offset    int64
	Token     int64 // of the claim
	Inherited bool  // the partition has come from a forwarder that had lost its service
}

// Travels finds the messages that may have crashed the service of an earlier owner, as well as this one.
type Travels struct {
	arrivals map[Partition]*arrival

	// The messages whose connections have broken, with the token at that time. They identify a message whose
	// partition comes back without being inherited, as from a forwarder that has died with its service. When recent
	// is full, it replaces earlier.
	recent, earlier map[position]int64
	remembered      int
}

type position struct {
	Partition
	offset int64
}

// arrival describes the start of an inherited claim.
type arrival struct {
	token    int64
	at       time.Duration // of its first request
	outlived bool          // a request has ended with a response or a timeout
}

// NewTravels returns the Travels of a forwarder with at most so many requests in flight.
func NewTravels(concurrency int) *Travels {
	return &Travels{arrivals: map[Partition]*arrival{}, recent: map[position]int64{}, remembered: 4 * concurrency}
}

// Start reports whether a request is among the first of an inherited partition. Pass the result to End.
func (t *Travels) Start(o Origin, now time.Duration) (early bool) {
	if !o.Inherited {
		return false
	}
	a := t.arrivals[o.Partition]
	if a == nil || a.token < o.Token {
		a = &arrival{token: o.Token, at: now}
		t.arrivals[o.Partition] = a
	}
	return !a.outlived || now-a.at < firstPeriod
}

// End takes the result of a request, the verdict on it and the Reach after it. It returns the verdict to carry out.
func (t *Travels) End(o Origin, early bool, r Result, v Verdict, reach Reach, now time.Duration) Verdict {
	h := &v.History
	switch {
	case r.Outcome == Abandoned:
	case r.Outcome == Broken:
		h.travelled = t.hasReturned(o) || h.travelled || early || now < h.blamedUntil
	case r.foundNoService():
		h.travelled = h.travelled || reach.Since < h.blamedUntil
	default:
		var earlyUntil time.Duration
		if early {
			a := t.arrivals[o.Partition]
			a.outlived, earlyUntil = true, a.at+firstPeriod
		}
		h.survived(r.Outcome, earlyUntil, reach, now)
	}
	return v
}

// survived records a request that has ended with a response or a timeout. earlyUntil is 0 unless it was early.
func (h *History) survived(outcome Outcome, earlyUntil time.Duration, reach Reach, now time.Duration) {
	failed := outcome == Failed || outcome == TimedOut
	if failed && h.blamedUntil <= reach.Since { // its first failure since the service came up
		if earlyUntil > 0 || h.travelled {
			h.blamedUntil = max(earlyUntil, now+aftermath)
		}
	} else if outcome == Failed && now > h.blamedUntil || !failed && h.breaks == 0 { // it does not crash the service
		h.journey = journey{}
	}
}

// hasReturned records a break, and reports whether the message had one under an earlier claim.
func (t *Travels) hasReturned(o Origin) bool {
	at := position{o.Partition, o.Offset}
	token, known := t.recent[at]
	if !known {
		token, known = t.earlier[at]
	}
	if len(t.recent) >= t.remembered {
		t.recent, t.earlier = map[position]int64{}, t.recent
	}
	t.recent[at] = o.Token
	return known && token != o.Token
}

// journey is what Travels has found out about a message.
type journey struct {
	blamedUntil time.Duration // it has had an error or a timeout, which may be the cause of a crash before this time
	travelled   bool          // it may have crashed this service and that of an earlier owner
}

// IsSuspect reports whether the message must keep its partition on this forwarder. It implements run.SuspectNote.
func (h History) IsSuspect() bool { return h.travelled }

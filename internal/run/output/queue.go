package output

import (
	"container/heap"
	"sync/atomic"
	"time"
)

// Owner is the runner's side of an Input. A Queue calls it, so it must not call the Queue.
type Owner interface {
	// Open reports whether the partition is neither paused nor draining.
	Open() bool
	// Removed says that an entry has left the queue. Unless it is finished, it was dropped. The Owner must
	// not keep it.
	Removed(e *Entry, finished bool)
	// Failed reports a failed attempt to write an entry.
	Failed(f Failure)
	// Drained says that Input.Awaited has dropped to 0.
	Drained()
}

// Queue holds entries from the end of their calls until they are finished. It has no clock, lock or
// goroutine. Except for HasMore, it is not safe for concurrent use.
//
// The entries of one key form a sequence, and these rules keep it in order:
//   - A sequence is not taken again while a Sink has any of its entries, except into the same transaction.
//   - An entry that has failed is retried alone, once the earlier ones are finished.
//   - An entry is finished only after the earlier ones, even if it has no outputs. The next owner would
//     otherwise repeat a message and leave out a later one of its key.
//
// The keys of an input share one sequence until something goes wrong; see split. A key then costs nothing,
// and consecutive messages can form bundles. Without TakeAll they share only while the input is busy and
// no write is slow, because they then wait for the slowest leader.
type Queue struct {
	// TakeAll is for a Sink that writes one transaction at a time. Take then returns entries without
	// records too, and may return no more of an input until those that it has returned are settled. TakeMore
	// does return those, for the same transaction.
	TakeAll bool
	// CoordinationTopic may not be written to.
	CoordinationTopic string
	// Backoff returns the delay after an entry has been refused that often.
	Backoff func(refusals int) time.Duration
	// Share returns the bytes that each input may use.
	Share func() int

	ready   []*sequence
	delayed delays
	lastID  uint64
	outputs int
	awaited int
	failing int // sequences

	added  int         // bytes, since a Sink last took entries
	plenty atomic.Bool // added has reached minMoreBytes

	sharing   map[*Input]struct{} // those whose shared sequence has entries
	shareFrom time.Duration       // see Separate
}

type sequence struct {
	input       *Input
	id          uint64 // the Sequence of its entries, unless it is Input.shared
	first, last *Entry
	length      int // messages
	streak      int // the latest messages that would suit a bundle; see pack
	bytes       int
	held        int // its part of Input.held
	taken       int
	lastTaken   *Entry        // valid only in Input.shared, while first is taken
	awaited     int           // its part of Input.awaited
	takenAt     time.Duration // when a Sink last took it
	retryAt     time.Duration // 0 unless it must wait
	ready       bool          // it is in Queue.ready
	failing     bool          // it is in Input.failing
}

const (
	// Each failing sequence delays retries by backlogDelay, up to maxBacklogDelay, so that a large backlog
	// does not keep a CPU busy.
	backlogDelay    = 20 * time.Microsecond
	maxBacklogDelay = 5 * time.Second
	// recheckClosed is how often a refused entry of a closed partition looks whether it has reopened.
	recheckClosed = time.Second
	// Without TakeAll, an input is busy with busyMessages, and Separate lasts for separateFor.
	busyMessages = 64
	separateFor  = 5 * time.Second
	// minMoreBytes must have been added for TakeMore to take anything. A worker that adds this much during one
	// request is near its limits. For others, a longer transaction would only delay their outputs.
	minMoreBytes = 1 << 20
)

// Outputs returns the number of outputs in the queue.
func (q *Queue) Outputs() int { return q.outputs }

// Awaited is the sum of Input.Awaited.
func (q *Queue) Awaited() int { return q.awaited }

// Ready reports whether Take may return something.
func (q *Queue) Ready() bool { return len(q.ready) > 0 }

// Awaited returns the number of messages that a drain waits for: all but those behind a refusal.
func (in *Input) Awaited() int { return in.awaited }

// Bytes returns the memory of the input's entries.
func (in *Input) Bytes() int { return in.bytes }

// HeldBytes returns the part of Bytes that waits for earlier messages; see ErrNoRoom.
func (in *Input) HeldBytes() int { return in.held }

// Holds reports whether a key may have entries.
func (in *Input) Holds(key uint64) bool {
	return in.shared != nil && in.shared.first != nil || in.sequences[key^in.salt] != nil
}

// Outputs returns the number of records that e had when it was added.
func (e *Entry) Outputs() int { return e.outputs }

// Add appends an entry to the sequence of its key. key is odd or has its highest bit set, or it is 0 for
// an entry that need not wait for any other. The caller must not use e afterwards.
func (q *Queue) Add(e *Entry, key uint64, now time.Duration) {
	in := e.Input
	if in.sequences == nil {
		q.lastID++
		in.salt = q.lastID * 0x9e3779b97f4a7c15 // spreads the IDs over all bits
		in.sequences, in.failing, in.shared = map[uint64]*sequence{}, map[*sequence]struct{}{}, &sequence{input: in}
	}
	if q.sharing == nil {
		q.sharing = map[*Input]struct{}{}
	}
	e.Sequence = q.sequenceOf(in, key)
	e.outputs, e.bytes, e.written = len(e.Records), e.Size(), len(e.Records) == 0 && !q.TakeAll
	q.outputs += e.outputs
	q.setAdded(q.added + e.bytes)
	if e.writesTo(q.CoordinationTopic) {
		q.split(in)
		e.failure = &Failure{Offset: e.Offset, Topic: q.CoordinationTopic, Err: errCoordination, Refused: true, Since: now, Attempts: 1}
		in.Owner.Failed(*e.failure)
	}
	s := in.shared
	shares := s.first != nil || q.TakeAll || in.awaited >= busyMessages && now >= q.shareFrom
	if !shares || e.failure != nil || in.sequences[e.Sequence] != nil {
		s = in.ownSequence(e.Sequence)
		s.push(e)
	} else {
		if s.first == nil {
			q.sharing[in] = struct{}{}
		}
		q.pack(s, e)
		if s.length > 1 && (s.ready || s.taken > 0) { // a shortcut for update: its first entry is as it was
			s.awaited, in.awaited, q.awaited = s.awaited+1, in.awaited+1, q.awaited+1
			return
		}
	}
	q.update(s)
}

func (e *Entry) writesTo(topic string) bool {
	for i := range e.Records {
		if e.Records[i].Topic == topic {
			return true
		}
	}
	return false
}

// sequenceOf returns the Sequence for a message with this key.
func (q *Queue) sequenceOf(in *Input, key uint64) uint64 {
	if key == 0 {
		q.lastID++
		key = q.lastID << 1
	}
	return key ^ in.salt
}

// Separate carries out Outbox.Separate.
func (q *Queue) Separate(now time.Duration) {
	q.shareFrom = now + separateFor
	for in := range q.sharing {
		q.split(in)
	}
}

// ownSequence returns the sequence of a single key, and makes it if there is none.
func (in *Input) ownSequence(id uint64) *sequence {
	s := in.sequences[id]
	if s == nil {
		s = &sequence{input: in, id: id}
		in.sequences[id] = s
	}
	return s
}

func (s *sequence) push(e *Entry) {
	if s.first == nil {
		s.first = e
	} else {
		s.last.next = e
	}
	s.last, e.sequence = e, s
	s.length += e.messages()
	s.grow(e.bytes)
}

func (s *sequence) grow(bytes int) {
	s.bytes += bytes
	s.input.bytes += bytes
}

// split moves the entries of the shared sequence to sequences of their own keys, so that trouble with one
// does not hold back the others. A key shares again once its own sequence is empty, so its entries are
// never in both.
func (q *Queue) split(in *Input) {
	shared := in.shared
	if shared == nil || shared.first == nil {
		return
	}
	var made []*sequence
	move := func(e *Entry) {
		s := in.ownSequence(e.Sequence)
		if s.first == nil {
			s.takenAt, made = shared.takenAt, append(made, s)
		}
		s.push(e)
		if e.taken {
			s.taken++
		}
	}
	shared.grow(-shared.bytes)
	for shared.first != nil {
		e := shared.first
		if shared.first, e.next = e.next, nil; e.bundle == nil {
			move(e)
			continue
		}
		for _, m := range e.bundle.unpack() {
			move(m)
		}
	}
	shared.length, shared.taken = 0, 0
	for _, s := range made {
		q.update(s)
	}
	q.update(shared) // last, or the input would seem to be drained
}

// hopeless reports whether only a skip can free e.
func (e *Entry) hopeless() bool { return e.failure != nil && e.failure.Err == errCoordination }

// sendable reports whether Take may start on s.
func (s *sequence) sendable() bool {
	return s.first != nil && s.taken == 0 && s.retryAt == 0 && !s.first.hopeless()
}

// update removes the entries of s that are done, and brings all that depends on s up to date.
func (q *Queue) update(s *sequence) {
	in, hadFailed := s.input, false
	for e := s.first; e != nil && !e.taken && (e.written || e.dropped.Load()); e = s.first {
		s.first, e.next = e.next, nil
		s.length -= e.messages()
		q.outputs -= e.outputs
		s.grow(-e.bytes)
		hadFailed = hadFailed || e.failure != nil
		in.Owner.Removed(e, !e.dropped.Load())
		e.recycle()
	}
	if hadFailed {
		s.forgive()
	}
	var failure *Failure
	if s.first != nil {
		failure = s.first.failure
	} else if s.last != nil {
		if s.last, s.streak = nil, 0; s != in.shared {
			delete(in.sequences, s.id)
		} else {
			delete(q.sharing, in)
		}
	}
	if s.failing && failure == nil {
		delete(in.failing, s)
		q.failing--
	} else if !s.failing && failure != nil {
		in.failing[s] = struct{}{}
		q.failing++
	}
	s.failing = failure != nil
	in.held, s.held = in.held-s.held, 0
	if s.failing && failure.Err == ErrNoRoom {
		in.held, s.held = in.held+s.bytes, s.bytes
	}
	if !s.ready && s.sendable() {
		s.ready, q.ready = true, append(q.ready, s)
	}
	change := -s.awaited
	if s.taken > 0 || failure == nil || !failure.Refused {
		change += s.length
	}
	s.awaited += change
	q.awaited += change
	if in.awaited += change; change < 0 && in.awaited == 0 {
		in.Owner.Drained()
	}
}

// forgive lets the entries of s go together again, after the one that had failed has left. They have
// probably failed for the same reason.
func (s *sequence) forgive() {
	s.retryAt = 0
	for e := s.first; e != nil; e = e.next {
		if !e.taken && !e.hopeless() {
			e.failure, e.Refusals = nil, 0
		}
	}
}

// Take carries out Outbox.Take, except for the check of the lease. It may postpone a retry; see Advance.
func (q *Queue) Take(maxBytes int, accept func(*Input) bool, now time.Duration) (entries []*Entry) {
	var passed []*sequence
	q.setAdded(0)
	for bytes := 0; len(q.ready) > 0 && bytes < maxBytes; {
		s := q.ready[0]
		q.ready[0], q.ready = nil, q.ready[1:]
		if !s.sendable() || s.input.Ctx.Err() != nil {
			s.ready = false
			continue
		}
		if q.postponeIfClosed(s, now) {
			s.ready = false
			continue
		}
		if accept != nil && !accept(s.input) {
			passed = append(passed, s)
			continue
		}
		for e := s.first; e != nil && bytes < maxBytes; e = e.next {
			if e.written || e.dropped.Load() {
				continue
			}
			if e.failure != nil && e != s.first {
				break
			}
			e.take(now)
			entries, bytes = append(entries, e), bytes+e.bytes
			if e.failure != nil {
				break
			}
		}
		s.ready = false
		q.update(s)
	}
	if len(passed) > 0 {
		q.ready = append(passed, q.ready...)
	}
	return entries
}

// HasMore reports whether TakeMore may return something. It is safe for concurrent use.
func (q *Queue) HasMore() bool { return q.plenty.Load() }

func (q *Queue) setAdded(bytes int) {
	if q.added = bytes; q.plenty.Load() != (bytes >= minMoreBytes) { // a store for each message would be costly
		q.plenty.Store(bytes >= minMoreBytes)
	}
}

// TakeMore carries out Outbox.TakeMore, except for the check of the lease. It needs TakeAll.
//
// It takes only from shared sequences. An entry that is handed back leaves those with the later ones of its key,
// so none can overtake it.
func (q *Queue) TakeMore(maxBytes int, accept func(*Input) bool, now time.Duration) (entries []*Entry) {
	if !q.HasMore() {
		return nil
	}
	q.setAdded(0)
	for in := range q.sharing {
		if in.Ctx.Err() != nil || !accept(in) {
			continue
		}
		e := in.shared.first
		if e.taken {
			e = in.shared.lastTaken.next
		}
		for ; e != nil && maxBytes > 0; e = e.next {
			e.take(now)
			entries, maxBytes = append(entries, e), maxBytes-e.bytes
		}
	}
	return entries
}

func (e *Entry) take(now time.Duration) {
	e.taken, e.Outcome, e.Err, e.RetryIn = true, Again, nil, 0
	e.sequence.taken++
	e.sequence.lastTaken, e.sequence.takenAt = e, now
}

// Settle applies the outcome of a taken entry.
func (q *Queue) Settle(e *Entry, now time.Duration) {
	if s := e.sequence; s == e.Input.shared && !e.Unpacked() && (e.Outcome != Finished || q.TakeAll && e != s.first) {
		q.split(e.Input)
	}
	if e.Unpacked() {
		for _, m := range q.Unpack([]*Entry{e}) {
			q.Settle(m, now)
		}
		return
	}
	s, delay := e.sequence, e.RetryIn
	e.taken = false
	s.taken--
	switch {
	case e.dropped.Load():
	case e.Outcome == Finished:
		e.written = true
	default:
		if e.Outcome == Refused {
			e.Refusals++
			if delay == 0 {
				delay = q.Backoff(e.Refusals)
			}
		}
		if e.Err != nil {
			e.fail(s.takenAt)
			s.input.Owner.Failed(*e.failure)
		}
		if delay > 0 {
			s.retryAt = max(s.retryAt, now+delay+min(time.Duration(q.failing)*backlogDelay, maxBacklogDelay))
		}
	}
	if s.taken == 0 && s.retryAt != 0 {
		heap.Push(&q.delayed, retry{s.retryAt, s})
	}
	q.update(s)
}

// Advance makes the retries ready that are due, and returns the time of the next one, if any.
func (q *Queue) Advance(now time.Duration) (next time.Duration, ok bool) {
	for len(q.delayed) > 0 {
		if at := q.delayed[0].at; at > now {
			return at, true
		}
		r := heap.Pop(&q.delayed).(retry)
		switch s := r.sequence; {
		case s.retryAt != r.at, s.first == nil, q.postponeIfClosed(s, now):
		default:
			s.retryAt = 0
			q.update(s)
		}
	}
	return 0, false
}

// postponeIfClosed makes a refused entry wait while its partition is closed, because no drain would wait
// for the result. It reports whether it has.
func (q *Queue) postponeIfClosed(s *sequence, now time.Duration) bool {
	if !s.failing || !s.first.failure.Refused || s.input.Owner.Open() {
		return false
	}
	s.retryAt = now + recheckClosed
	heap.Push(&q.delayed, retry{s.retryAt, s})
	return true
}

// Drop gives up the entries of an input that match. One that is taken stays until it is settled.
func (q *Queue) Drop(in *Input, match func(*Entry) bool) {
	q.split(in)
	for _, s := range in.sequences {
		for e := s.first; e != nil; e = e.next {
			if match(e) {
				e.dropped.Store(true)
			}
		}
		q.update(s)
	}
}

// WorstFailure returns the lowest offset among the refusals, or else among the failures that began by
// the given time. It also returns the number of failing keys, which is 0 if it has found nothing.
func (in *Input) WorstFailure(beganBy time.Duration) (worst Failure, failing int) {
	for s := range in.failing {
		f := s.first.failure
		if !f.Refused && f.Since > beganBy || s.first.dropped.Load() {
			continue
		}
		if failing == 0 || f.Refused && !worst.Refused || f.Refused == worst.Refused && f.Offset < worst.Offset {
			worst, failing = *f, len(in.failing)
		}
	}
	return worst, failing
}

// retry is outdated if the sequence has another retryAt.
type retry struct {
	at       time.Duration
	sequence *sequence
}

// delays is a heap with the earliest retry first.
type delays []retry

func (d delays) Len() int           { return len(d) }
func (d delays) Less(i, j int) bool { return d[i].at < d[j].at }
func (d delays) Swap(i, j int)      { d[i], d[j] = d[j], d[i] }
func (d *delays) Push(r any)        { *d = append(*d, r.(retry)) }

func (d *delays) Pop() any {
	n := len(*d) - 1
	r := (*d)[n]
	(*d)[n], *d = retry{}, (*d)[:n]
	return r
}

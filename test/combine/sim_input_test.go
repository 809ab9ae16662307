package combine

import (
	"bytes"
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// fate is what the handler does with a message.
type fate string

const (
	fateGood fate = "good"
	fateSlow fate = "slow" // its calls take slowCall

	// Messages with these fates fail a few times, too few for a dead letter, and then succeed.
	fateError       fate = "error"
	fatePanic       fate = "panic"
	fateGoexit      fate = "goexit"
	fateTimeout     fate = "timeout"
	fateRetryAfter  fate = "RetryAfter"
	fateUnavailable fate = "Unavailable"

	fateThrottled fate = "throttled" // returns RetryAfter until the events end
	fateFailing   fate = "failing"   // returns an error until the events end

	// These are bad messages, which must become dead letters. The handler keeps returning an error for
	// fatePoison, returns Permanent for fatePermanent, and kills the process for fateKiller.
	fatePoison    fate = "poison"
	fatePermanent fate = "Permanent"
	fateKiller    fate = "killer"
)

const busyKey = "busy"

// input is a produced message, its fate, and what has happened to it.
type input struct {
	place
	id          int
	offset      int64
	key, value  []byte
	keySequence *keySequence // nil if it is unordered
	previous    *input       // the previous message of its keySequence
	outputs     int          // how many outputs a call emits for it

	fate          fate
	failuresLeft  int
	postponesLeft int // how many more times it is postponed; a call does so with probability 1/2, so that some postponements follow a failure or happen in a replay

	deleted   bool      // its topic was deleted
	expiry    *expiry   // not nil if retention may have removed it while it was unfinished
	skipAsked bool      // an operator may have skipped it
	dropAsked bool      // with Skip
	keepAsked bool      // with SkipToDeadLetter
	skippedAt time.Time // when the skip was known to be in effect

	copies       int // how many of its records were in refused Produce batches that a proxy later sent again
	calls        int
	postponed    int // how many of those calls postponed it
	firstCall    time.Time
	lastCall     *call
	failedAt     time.Time // the time of its latest failure
	failingSince time.Time // the time of its first failure under the claim of lastCall, after any postponement
	successes    []*call
	deadLetters  []*call // successful calls of OnDeadLetter
	kills        []*call
	delayedBy    *call // the last call that returned Postpone, RetryAfter or Unavailable for it
	notBefore    time.Time
}

// keySequence is a sequence of messages that must be handled in order.
type keySequence struct {
	name    string
	newest  *input
	running []*call
}

type keySequenceID struct {
	place
	key string
}

func (in *input) String() string {
	return fmt.Sprintf("%v@%d(%s %s)", in.place, in.offset, in.key, in.fate)
}

func (in *input) bad() bool {
	return in.fate == fatePoison || in.fate == fatePermanent || in.fate == fateKiller
}

func (in *input) hasFailed() bool { return !in.failedAt.IsZero() }

// mayBeDropped reports whether the message needs no result.
func (in *input) mayBeDropped() bool { return in.dropAsked || in.deleted }

// inputOf returns the input with the given value, or nil.
func (s *simulation) inputOf(value []byte) *input {
	number, _, _ := bytes.Cut(value, []byte(" "))
	id, err := strconv.Atoi(string(number))
	if err != nil || id < 0 || id >= len(s.inputs) || !bytes.Equal(value, s.inputs[id].value) {
		return nil
	}
	return s.inputs[id]
}

// produce appends n messages to a partition.
func (s *simulation) produce(p place, n int) {
	records := make([]testutil.Message, n)
	s.locked(func() {
		for i := range records {
			in := s.addInput(p)
			records[i] = testutil.Message{Key: in.key, Value: in.value}
		}
	})
	for batch := range slices.Chunk(records, 2000) {
		_, err := s.broker.Produce(p.Topic, p.Partition, batch...)
		must(s.t, err)
	}
}

func (s *simulation) addInput(p place) *input {
	in := &input{place: p, id: len(s.inputs), offset: int64(len(s.logs[p]))}
	r := s.rng(decideInput, in.id, 0)
	in.value = append(fmt.Appendf(nil, "%d ", in.id), make([]byte, r.IntN(s.Padding+1))...)
	in.key = s.chooseKey(r, in.offset)
	in.outputs = s.chooseOutputs(r)
	in.fate = cmp.Or(s.nextFate, s.chooseFate(r, in))
	s.nextFate = ""
	switch in.fate {
	case fateError, fatePanic, fateGoexit, fateTimeout: // fail at most MaxAttempts-2 times, which leaves one attempt for an outage and one to succeed
		in.failuresLeft = 1 + r.IntN(cmp.Or(s.Run.MaxAttempts, 4)-2)
	case fateRetryAfter, fateUnavailable: // these results do not count as attempts
		in.failuresLeft = 1 + r.IntN(5)
	}
	if s.PostponeOneIn > 0 && oneIn(r, s.PostponeOneIn) {
		in.postponesLeft = 1 + r.IntN(6)
	}
	in.keySequence = s.keySequenceOf(in)
	if in.keySequence != nil {
		in.previous = in.keySequence.newest
		in.keySequence.newest = in
	}
	s.inputs = append(s.inputs, in)
	s.logs[p] = append(s.logs[p], in)
	return in
}

func (s *simulation) chooseKey(r *rand.Rand, offset int64) []byte {
	switch {
	case s.BusyKey && offset%4 < 2: // alternating pairs of finished and unfinished messages make the encoded finished ranges largest
		return []byte(busyKey)
	case s.LongPostponed > 0 && offset <= int64(s.LongPostponed):
		return nil
	case s.Blocker && offset == 0, oneIn(r, 12):
		return nil
	}
	return fmt.Append(nil, "k", r.IntN(s.Keys))
}

func (s *simulation) chooseOutputs(r *rand.Rand) int {
	if !s.Emit || s.BusyKey && !oneIn(r, 10) { // a large backlog emits little, to save time
		return 0
	}
	return pick(r, 1, 1, 1, 0, 2)
}

func (s *simulation) chooseFate(r *rand.Rand, in *input) fate {
	switch {
	case s.KillerAt > 0 && in.id == s.KillerAt:
		return fateKiller
	case s.Theme == themeReplayWhenFull && in.offset == 0:
		return fatePermanent
	case s.isFailingMessage(in) && s.Run.MaxAttempts > 0:
		return fatePoison
	case s.isFailingMessage(in):
		return fateFailing
	case s.Blocker && in.offset == 0:
		return fateThrottled
	case s.BusyKey && s.Batches && in.offset == 0: // a batch would take the key's messages all at once
		return fateThrottled
	case s.killers < s.Killers && oneIn(r, 60):
		s.killers++
		return fateKiller
	case s.TroubleOneIn == 0 || !oneIn(r, s.TroubleOneIn):
		return fateGood
	}
	f := pick(r, fateSlow, fateError, fateError, fatePanic, fateGoexit, fateTimeout, fateRetryAfter, fateUnavailable,
		fatePoison, fatePermanent, fatePermanent)
	if f == fateTimeout && s.Run.Timeout == 0 || f == fatePoison && s.Run.MaxAttempts == 0 {
		return fateError
	}
	return f
}

func (s *simulation) keySequenceOf(in *input) *keySequence {
	id := keySequenceID{place: in.place}
	switch {
	case s.Run.Order == marshal.OrderByPartition:
	case s.Run.Order == marshal.OrderNone || in.key == nil:
		return nil
	case s.KeyFunc:
		id.key = string(mergedKey(in.key))
	default:
		id.key = string(in.key)
	}
	if s.keySequences[id] == nil {
		s.keySequences[id] = &keySequence{name: fmt.Sprint(id.place, " ", id.key)}
	}
	return s.keySequences[id]
}

// mergedKey is the result of RunOptions.Key. It maps all record keys to one of four keys.
func mergedKey(key []byte) []byte {
	if key == nil {
		return nil
	}
	return []byte{'0' + key[len(key)-1]%4}
}

// forgetTopic notes that a topic's messages are gone, and that its offsets start again.
func (s *simulation) forgetTopic(topic string) {
	for p, inputs := range s.logs {
		if p.Topic != topic {
			continue
		}
		for _, in := range inputs {
			in.deleted = true
		}
		delete(s.logs, p)
	}
	for id := range s.keySequences {
		if id.Topic == topic {
			delete(s.keySequences, id)
		}
	}
}

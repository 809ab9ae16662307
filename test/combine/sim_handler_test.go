package combine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal"
)

// No handler call takes as long as Timeout, StallTimeout or the default DrainTimeout, unless its
// message was chosen to time out.
const (
	slowCall         = 1500 * ms
	busyKeyCall      = 20 * ms
	retryAfterDelay  = 700 * ms
	unavailableDelay = 400 * ms
)

var errBehindFailure = errors.New("an earlier message of the key has failed")

// notDue is in the text of every postponement, which no worker may report.
const notDue = "is not due"

// call is one call of the handler or of OnDeadLetter.
type call struct {
	id         int
	worker     *worker
	began      time.Time
	deadLetter bool // it is a call of OnDeadLetter
	replay     bool
	inputs     []*input
	parts      []part
	rng        *rand.Rand

	unavailable bool // it has returned Unavailable
	postponed   bool // it has returned Postpone for all its messages
	abandoned   bool // a Seek has ended the drain that was waiting for it
	cancelled   bool // its context was cancelled before it returned
}

// part describes the messages that a call has of one partition.
type part struct {
	place
	token int64
	state *claimState // nil without hooks
}

func (c *call) String() string { return fmt.Sprintf("call %d on %v", c.id, c.worker) }

// copiesOf returns how many results the call may have for a message. That is one, except in a replay: a
// message that was redelivered can have several dead letters, and one batch can replay them all.
func (c *call) copiesOf(in *input) int {
	if !c.replay {
		return 1
	}
	return len(slices.DeleteFunc(slices.Clone(c.inputs), func(other *input) bool { return other != in }))
}

func (c *call) partOf(p place) part {
	for _, part := range c.parts {
		if part.place == p {
			return part
		}
	}
	return part{}
}

// begin checks and records the start of a call. It returns nil if the call must have no effect.
func (s *simulation) begin(ctx context.Context, w *worker, msgs []*marshal.Message, deadLetter bool) *call {
	s.mu.Lock()
	defer s.mu.Unlock()
	if w.dead {
		return nil
	}
	c := &call{id: len(s.calls), worker: w, began: time.Now(), deadLetter: deadLetter, replay: marshal.IsReplay(ctx)}
	if !s.identify(c, msgs) {
		return nil
	}
	c.rng = s.rng(decideCall, c.inputs[0].id, c.inputs[0].calls)
	if s.isNoteworthy(c) {
		s.history.Printf("%v: attempt %d, replay %t, dead letter %t, %d messages %v",
			c, marshal.Attempt(ctx), c.replay, deadLetter, len(msgs), c.inputs[:min(len(msgs), 20)])
	}
	for _, in := range c.inputs {
		in.firstCall = cmp.Or(in.firstCall, c.began)
	}
	s.checkCall(ctx, c)

	s.calls = append(s.calls, c)
	w.running[c] = true
	for _, in := range c.inputs {
		in.calls++
		if in.lastCall != nil && in.lastCall.partOf(in.place).token != c.partOf(in.place).token {
			in.failingSince = time.Time{}
		}
		in.lastCall = c
		if in.keySequence != nil && !slices.Contains(in.keySequence.running, c) {
			in.keySequence.running = append(in.keySequence.running, c)
		}
	}
	return c
}

// identify fills in the call's inputs and parts, and reports whether the messages are as produced.
func (s *simulation) identify(c *call, msgs []*marshal.Message) bool {
	if len(msgs) == 0 {
		s.violate("batch limits", fmt.Sprintf("%v has no messages", c))
		return false
	}
	for _, msg := range msgs {
		p := place{Topic: msg.Topic, Partition: msg.Partition}
		in := s.inputOf(msg.Value)
		if in == nil || in.place != p || in.offset != msg.Offset || !slices.Equal(in.key, msg.Key) {
			s.violate("intact messages", fmt.Sprintf("%v gets %v@%d with key %q and value %.20q", c, p, msg.Offset, msg.Key, msg.Value))
			return false
		}
		c.inputs = append(c.inputs, in)
		if c.partOf(p).place != p {
			c.parts = append(c.parts, part{place: p, token: msg.Token(), state: c.worker.claims[s.claimOf(p)]})
		}
	}
	return true
}

// isNoteworthy reports whether a call belongs in the history. The calls of a large backlog would bury
// everything else.
func (s *simulation) isNoteworthy(c *call) bool {
	return !s.BusyKey || len(c.inputs) > 1 || c.inputs[0].fate != fateGood || c.id%500 == 0
}

// end records that a call has returned.
func (s *simulation) end(c *call) {
	s.mu.Lock()
	defer s.mu.Unlock()
	w := c.worker
	delete(w.running, c)
	w.busyUntil = time.Now()
	switch {
	case c.postponed:
		w.pause.noteWithdrawal()
	case !c.unavailable:
		w.pause.noteResult()
	}
	for _, in := range c.inputs {
		if in.keySequence != nil {
			in.keySequence.running = slices.DeleteFunc(in.keySequence.running, func(other *call) bool { return other == c })
		}
	}
	c.rng = nil
}

// hang blocks until ctx ends, like a call that never finishes its work.
func hang(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

// handle is the handler of both Run and RunBatch.
func (s *simulation) handle(ctx context.Context, w *worker, given []*marshal.Message) error {
	c := s.begin(ctx, w, given, false)
	if c == nil {
		return hang(ctx)
	}
	defer s.end(c)
	msgs := slices.Clone(given)
	for i, msg := range msgs {
		s.emit(c, msg, c.inputs[i])
		msg.Value[0], msg.Key, msg.Offset = 'X', nil, -1 // a handler may change its messages
	}
	slices.Reverse(given)

	if err := s.work(ctx, c); err != nil {
		s.history.Printf("%v is cancelled: %v", c, context.Cause(ctx))
		return err
	}
	if !s.survives(c) {
		return hang(ctx)
	}
	return s.finish(ctx, c, msgs)
}

// emit adds the outputs of a message. Each says which input and which call it is from.
func (s *simulation) emit(c *call, msg *marshal.Message, in *input) {
	for i := range in.outputs {
		output := marshal.Output{Topic: "out", Value: fmt.Appendf(nil, "%d %d %d ", in.id, c.id, i), Timestamp: s.timestampOf(in)}
		if in.keySequence != nil {
			output.Key = []byte(in.keySequence.name)
		}
		if in.id%2 == 1 {
			output.Value = append(output.Value, make([]byte, s.OutputPadding)...)
		}
		if err := msg.Emit(output); err != nil {
			s.locked(func() { s.violate("Emit", fmt.Sprintf("%v: %v", c, err)) })
		}
	}
}

// work sleeps for the duration of a call. It returns an error if the call ends early because its context has ended.
func (s *simulation) work(ctx context.Context, c *call) error {
	d := s.MinWork + c.rng.N(s.MaxWork-s.MinWork+1)
	ignoresContext := s.IgnoresContext && oneIn(c.rng, 2) && d < time.Second // Run waits a second for such calls
	hangs := false
	s.locked(func() {
		for _, in := range c.inputs {
			switch {
			case s.FailsAtOnce && s.isFailingMessage(in):
				d = uniqueDelay(c.rng)
			case in.fate == fateSlow:
				d, ignoresContext = slowCall, false
			case in.fate == fateTimeout && in.failuresLeft > 0:
				in.failuresLeft--
				s.noteFailure(in)
				hangs = true
			case string(in.key) == busyKey && s.phase == phaseEvents:
				d = max(d, busyKeyCall)
			case d == 0 && (s.down || in.fate != fateGood || in.postponesLeft > 0):
				d = uniqueDelay(c.rng)
			}
		}
	})
	switch {
	case hangs:
		return hang(ctx)
	case ignoresContext:
		time.Sleep(d)
		return nil
	}
	return sleep(ctx, d)
}

// uniqueDelay returns a short random delay, so that nothing else happens at the instant when it ends. A
// call that fails then knows whether its context has ended first, in which case its error does not
// count.
func uniqueDelay(r *rand.Rand) time.Duration { return time.Duration(1 + r.Int64N(int64(ms))) }

// survives kills the simulated process if the call has a message that was chosen to do that
// (fateKiller). It reports whether the process is still alive.
func (s *simulation) survives(c *call) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, in := range c.inputs {
		if in.fate != fateKiller || c.worker.dead || s.isFixed(c, in) {
			continue
		}
		s.history.Printf("%v: %v kills the process", c, in)
		s.happened[eventKill]++
		s.noteFailure(in)
		s.lastProgress = time.Now()
		in.kills = append(in.kills, c)
		s.checkCrashLoop(in)
		s.crash(c.worker)
		s.restartSoon()
	}
	return !c.worker.dead
}

// isFixed reports whether the handler accepts a bad message by now. It accepts one only in a replay.
func (s *simulation) isFixed(c *call, in *input) bool {
	return c.replay && (s.phase >= phaseFixed || in.fate != fateKiller && in.id%2 == 0)
}

func (s *simulation) noteFailure(in *input) {
	if !in.hasFailed() {
		s.lastProgress = time.Now()
	}
	in.failedAt = time.Now()
	in.failingSince = cmp.Or(in.failingSince, in.failedAt)
}

// finish returns the result of a call, and applies the messages that succeed to the application's
// state. Half of the batches report their failures with BatchErrors. The others fail as a whole at
// their first failure.
func (s *simulation) finish(ctx context.Context, c *call, msgs []*marshal.Message) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	c.cancelled = errors.Is(ctx.Err(), context.Canceled)
	namesFailures := s.Batches && oneIn(c.rng, 2)
	failed := marshal.BatchErrors{}
	failedSequences := map[*keySequence]bool{}
	var succeeded []*input
	for i, in := range c.inputs {
		if failedSequences[in.keySequence] {
			failed[msgs[i]] = s.resultBehindFailure(c, in)
			continue
		}
		err := s.resultOf(c, in)
		if err == nil {
			succeeded = append(succeeded, in)
			continue
		}
		s.history.Printf("%v: %v fails (named: %t): %v", c, in, namesFailures, err)
		if !namesFailures {
			if i > 0 { // the worker cannot know which message has failed
				in.failingSince = time.Time{}
			}
			s.noteDelay(ctx, c, in, err)
			s.noteWholePostponement(ctx, c, in, err)
			return err
		}
		failed[msgs[i]] = err
		failedSequences[in.keySequence] = in.keySequence != nil
	}
	for i, in := range c.inputs {
		s.noteDelay(ctx, c, in, failed[msgs[i]])
	}
	s.succeed(c, succeeded)
	if err := failed.Err(); err != nil && oneIn(c.rng, 2) {
		return fmt.Errorf("middleware: %w", err)
	}
	return failed.Err()
}

// resultOf returns the handler's result for one message, according to the behaviour that was chosen for
// that message. It may also panic or call Goexit.
func (s *simulation) resultOf(c *call, in *input) error {
	if err := cmp.Or(s.longPostponement(in), postponement(c, in)); err != nil {
		s.lastProgress = time.Now()
		return err
	}
	f := s.currentFate(c, in)
	if f == fateGood {
		return nil
	}
	s.noteFailure(in)
	cause := failureOf(c, in)
	switch f {
	case fatePermanent:
		return marshal.Permanent(cause)
	case fateRetryAfter, fateThrottled:
		return marshal.RetryAfter(cause, retryAfterDelay)
	case fateUnavailable:
		return marshal.Unavailable(cause, unavailableDelay)
	case fatePanic:
		s.history.Printf("%v: %v panics", c, in)
		panic(cause)
	case fateGoexit:
		s.history.Printf("%v: %v calls Goexit", c, in)
		runtime.Goexit()
	}
	return cause
}

// postponement returns the result of Postpone if the call postpones a message, and otherwise nil.
func postponement(c *call, in *input) error {
	if in.postponesLeft == 0 || oneIn(c.rng, 2) {
		return nil
	}
	in.postponesLeft--
	return fmt.Errorf("%v %s: %w", in, notDue, marshal.Postpone(pick(c.rng, -time.Second, 0, 40*ms, 300*ms, 2500*ms)))
}

// noteWholePostponement records a postponement for the call's other messages too, if err postpones the whole call.
func (s *simulation) noteWholePostponement(ctx context.Context, c *call, noted *input, err error) {
	if _, ok := marshal.IsPostponed(err); !ok {
		return
	}
	c.postponed = true
	for _, in := range c.inputs {
		if in != noted {
			s.noteDelay(ctx, c, in, err)
		}
	}
}

// currentFate returns what the handler does with a message in this call. If the message is to fail a
// set number of times, it counts one of those failures.
func (s *simulation) currentFate(c *call, in *input) fate {
	switch {
	case s.down && (s.Run.MaxOutage > 0 || s.Run.MaxAttempts == 0):
		return fateError
	case s.down: // with these options, ordinary errors during an outage would make dead letters
		return pick(c.rng, fateRetryAfter, fateUnavailable)
	case in.bad() && !s.isFixed(c, in), (in.fate == fateThrottled || in.fate == fateFailing) && s.phase == phaseEvents:
		return in.fate
	case in.failuresLeft > 0:
		in.failuresLeft--
		return in.fate
	}
	return fateGood
}

// resultBehindFailure returns what a bulk API reports for a message after a failed one of its key.
func (s *simulation) resultBehindFailure(c *call, in *input) error {
	switch {
	case in.fate == fatePermanent && !s.isFixed(c, in) && oneIn(c.rng, 2):
		s.history.Printf("%v: %v fails behind a failure", c, in)
		s.noteFailure(in)
		return marshal.Permanent(failureOf(c, in))
	case in.id%2 == 0:
		return errBehindFailure
	}
	return postponement(c, in)
}

// failureFormat lets the checks trace a dead letter to its call.
const failureFormat = "failure of call %d for input %d"

func failureOf(c *call, in *input) error { return fmt.Errorf(failureFormat, c.id, in.id) }

// noteDelay records the wait that a message's error asks for, if any.
func (s *simulation) noteDelay(ctx context.Context, c *call, in *input, err error) {
	if err == nil || ctx.Err() != nil {
		return
	}
	if d, ok := marshal.IsUnavailable(err); ok {
		c.unavailable = true
		c.worker.pause.begin(d)
		in.delayedBy, in.notBefore = c, time.Now().Add(d)
	} else if d, ok := marshal.IsRetryAfter(err); ok {
		in.delayedBy, in.notBefore = c, time.Now().Add(d)
	} else if d, ok := marshal.IsPostponed(err); ok {
		in.postponed++
		in.failingSince = time.Time{}
		in.delayedBy, in.notBefore = c, time.Now().Add(max(d, ms))
	}
}

func (s *simulation) succeed(c *call, inputs []*input) {
	if s.isNoteworthy(c) {
		s.history.Printf("%v: %d succeed", c, len(inputs))
	}
	for _, in := range inputs {
		in.successes = append(in.successes, c)
		s.lastProgress = time.Now()
		if state := c.partOf(in.place).state; state != nil && !c.replay {
			s.apply(state, in)
		}
	}
}

// onDeadLetter is RunOptions.OnDeadLetter. Its store fails now and then.
func (s *simulation) onDeadLetter(ctx context.Context, w *worker, msg *marshal.Message, cause error) error {
	c := s.begin(ctx, w, []*marshal.Message{msg}, true)
	if c == nil {
		return hang(ctx)
	}
	defer s.end(c)
	in := c.inputs[0]
	s.emit(c, msg, in)
	if err := sleep(ctx, s.MaxWork/2+uniqueDelay(c.rng)); err != nil {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	var err error
	switch {
	case s.storeDown, oneIn(c.rng, 8):
		err = marshal.Unavailable(errDown, unavailableDelay)
	case w.dead, oneIn(c.rng, 6):
		err = errDown
	default:
		s.checkDeadLetterCause(in, cause.Error())
		in.deadLetters = append(in.deadLetters, c)
		s.lastProgress = time.Now()
	}
	s.history.Printf("%v returns %v (store down: %t)", c, err, s.storeDown)
	s.noteDelay(ctx, c, in, err)
	return err
}

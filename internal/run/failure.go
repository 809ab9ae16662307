package run

import (
	"cmp"
	"fmt"
	"iter"
	"time"

	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/run/deadletter"
	"github.com/kafka-marshal/marshal/internal/run/outage"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// failureState says what happens next to a message that has failed. Later states are more serious.
type failureState int

const (
	retrying         failureState = iota // the handler is called again
	deadLettering                        // the message goes to the topic or the callback
	deadLetterFailed                     // that has failed, and is retried
	blocked                              // there is no topic or callback, or the message is in a loop
)

// failure is the history of a message that has failed at least once.
type failure struct {
	state     failureState
	since     time.Duration // Mono of the first failure
	triedAt   time.Duration // Mono when the call of the first failure started
	notBefore time.Duration // Mono; see failBehind
	attempts  int           // of the handler
	uncounted bool          // the last failure may be due to an outage, and was no attempt
	slow      bool          // the last call failed slowly; see turns.Slow
	delays    int           // results of RetryAfter and Unavailable
	rejects   int           // failed attempts to dead-letter it
	cause     *callError    // the handler's last error
	last      *callError    // the last error of either kind
	retry     *retry        // nil until it fails under MaxOutage
	streak    *streak       // in which it last failed, if any
	letters   int           // recent dead letters with the error of cause; see diagnosis.sameLetters
	note      Note          // see WithNote
	loop      error         // why it is blocked despite a DeadLetterTopic

	delivery *deadletter.Delivery // nil until its dead letter is first written
}

// size returns the memory that the failure's errors occupy. They may quote the whole message.
func (f *failure) size() int {
	switch {
	case f.cause == nil:
		return 0
	case f.last == f.cause:
		return f.cause.size()
	}
	return f.cause.size() + f.last.size()
}

// record adds a failed call and moves to the next state.
func (f *failure) record(err *callError, v outage.Verdict, o *Options) {
	f.last = err
	if f.state == retrying {
		f.cause = err
	}
	if err.delay != nil {
		f.delays++
		return
	}
	if f.state != retrying {
		f.state = deadLetterFailed
		f.rejects++
		return
	}
	f.uncounted = !v.Counts
	if v.Counts {
		f.attempts++
	}
	switch {
	case !err.permanent && (!v.MayBeBad || o.MaxAttempts == 0 || f.attempts < o.MaxAttempts):
	case !o.makesLetters():
		f.state = blocked
	default:
		f.state = deadLettering
	}
}

// describe returns the text that precedes f.last in a report.
func (f *failure) describe(o *Options) string {
	to := "OnDeadLetter"
	if o.DeadLetterTopic != "" {
		to = "dead-letter topic " + o.DeadLetterTopic
	}
	if f.last.delay != nil {
		return "retrying because the handler " + f.last.delay.request()
	}
	switch f.state {
	case retrying:
		if f.letters > 0 {
			return fmt.Sprintf("%s (%s)", f.describeRetry(), extension.SameLetters(f.letters))
		}
		return f.describeRetry()
	case deadLettering:
		return fmt.Sprintf("sending it to %s after attempt %d", to, f.attempts)
	case deadLetterFailed:
		return fmt.Sprintf("its key is blocked until %s accepts it", to)
	}
	if f.loop != nil {
		return fmt.Sprintf("its key is blocked after attempt %d because %v (%s)", f.attempts, f.loop, loopAdvice)
	}
	return fmt.Sprintf("its key is blocked after attempt %d because neither DeadLetterTopic nor OnDeadLetter is set", f.attempts)
}

func (f *failure) describeRetry() string {
	switch {
	case f.last.batch != nil:
		return fmt.Sprintf("retrying its batch of %d messages, in which any may be at fault", f.last.batch.size)
	case f.uncounted:
		return fmt.Sprintf("retrying after attempt %d, without counting attempts while this may be an outage", f.attempts)
	}
	return fmt.Sprintf("retrying after attempt %d", f.attempts)
}

const loopAdvice = "if TopicPattern matches dead-letter topics, set ExcludePattern; then skip the message"

// obstacle adds to a published description of the handler's failure why the message is not a dead
// letter yet. Longer explanations come first, because the end may be cut off.
func (f *failure) obstacle(cause string) string {
	switch {
	case f.loop != nil:
		return fmt.Sprintf("%v (%s); %s", f.loop, loopAdvice, cause)
	case f.state == blocked:
		return cause + "; " + extension.NoLetterTopic + " is set"
	case f.last.reason != "":
		return f.last.reason + "; " + cause
	}
	return cause + "; dead-lettering failed with " + f.last.class
}

// report returns the error for Healthy and Events.
func (f *failure) report(o *Options) error {
	return fmt.Errorf("%w, %s: %w", sentinel.ErrHandlerFailed, f.describe(o), f.last)
}

func (f *failure) isBlocked() bool { return f.state == blocked }

// waitsAsAsked reports whether RetryAfter holds the message back.
func (f *failure) waitsAsAsked() bool { return f.last.delay != nil && !f.last.delay.worker }

// failures yields the selected histories of the messages of s that have failed.
func (s *source[M]) failures(selected func(*failure) bool) iter.Seq[*failure] {
	return func(yield func(*failure) bool) {
		for t := range s.failing {
			if f := t.Value.failure; selected(f) && !yield(f) {
				return
			}
		}
	}
}

// worstFailure returns the first message in the most serious state among the selected lasting failures,
// or nil. If delaysAreUsual, a message that RetryAfter holds back must have failed for much longer.
func (s *source[M]) worstFailure(now time.Duration, delaysAreUsual bool, selected func(*failure) bool) (worst *job[M]) {
	for t := range s.failing {
		j, f := &t.Value, t.Value.failure
		lastsAfter := problems.LastsAfter
		if delaysAreUsual && f.waitsAsAsked() {
			lastsAfter = extension.MaxStall
		}
		if !selected(f) || f.state < deadLetterFailed && now-f.since < lastsAfter {
			continue
		}
		if worst == nil || cmp.Or(cmp.Compare(worst.failure.state, f.state), cmp.Compare(j.offset, worst.offset)) < 0 {
			worst = j
		}
	}
	return worst
}

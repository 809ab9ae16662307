package combine

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// This file checks the outcome of each message, after the last worker has stopped.

// written is what a read_committed reader finds in Kafka.
type written struct {
	outputs     map[origin]int
	deadLetters map[*input][]deadLetter
}

// origin identifies the message and the call that have emitted an output.
type origin struct {
	input *input
	call  *call
}

// deadLetter is a record of the dead-letter topic.
type deadLetter struct {
	call   *call // the call whose error it records; nil after a timeout, a Goexit or crashes
	at     time.Time
	bySkip bool // an operator has written it, whatever a worker did with the message meanwhile
}

// checkResults checks all outputs and dead letters. complete says whether the workers have caught up.
// If they have not, it does not look for lost messages.
func (s *simulation) checkResults(complete bool) {
	outputs, outputsErr := readCommitted(s.broker.Cluster, "out", s.outputPartitions())
	deadLetters, deadLettersErr := readCommitted(s.broker.Cluster, "dlq", 1)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := errors.Join(outputsErr, deadLettersErr); err != nil {
		s.violate("outputs are readable", err.Error())
		return
	}
	w := written{outputs: s.checkOutputs(outputs), deadLetters: s.checkDeadLetters(deadLetters)}
	s.checkWrittenOnce(outputs, w.deadLetters)
	for _, in := range s.inputs {
		s.checkRepeats(in, w)
		s.checkCrashes(in, w)
		if complete && !in.mayBeDropped() && !s.checkExpired(in, w) {
			s.checkNotLost(in, w)
			s.checkEndsOnNewest(in, w)
		}
	}
	if complete {
		s.checkSavedState(w)
	}
	s.checkRate()
}

// originOf returns where an output comes from, and its index among the outputs of that message.
func (s *simulation) originOf(output *kgo.Record) (_ origin, index int) {
	var inputID, callID int
	_, err := fmt.Fscan(bytes.NewReader(output.Value), &inputID, &callID, &index)
	must(s.t, err)
	return origin{s.inputs[inputID], s.calls[callID]}, index
}

// checkOutputs checks that outputs come from successful calls, and first appear in the order of their key.
func (s *simulation) checkOutputs(records []*kgo.Record) map[origin]int {
	type position struct{ input, index int }
	counts := map[origin]int{}
	seen := map[position]bool{}
	newest := map[*keySequence]position{}
	for _, record := range records {
		from, index := s.originOf(record)
		in, c, at := from.input, from.call, position{from.input.id, index}
		counts[from]++
		s.checkOutputOptions(record, in, c)
		if !slices.Contains(in.successes, c) && !slices.Contains(in.deadLetters, c) {
			s.violate("failed calls have no outputs", fmt.Sprintf("%v has an output of %v", in, c))
		}
		// After a seek, a bad message can have outputs that it did not have the first time.
		if c.replay || seen[at] || in.keySequence == nil || in.skipAsked || in.bad() && s.count(eventSeek) > 0 {
			continue
		}
		last := newest[in.keySequence]
		if cmp.Or(cmp.Compare(at.input, last.input), cmp.Compare(at.index, last.index)) < 0 {
			s.violate("output order", fmt.Sprintf("output %d of %v follows output %d of %v", at.index, in, last.index, s.inputs[last.input]))
		}
		seen[at] = true
		newest[in.keySequence] = at
	}
	return counts
}

// checkDeadLetters checks that each dead letter is an intact copy of a bad message, and records that
// message's own error.
func (s *simulation) checkDeadLetters(records []*kgo.Record) map[*input][]deadLetter {
	deadLetters := map[*input][]deadLetter{}
	for _, record := range records {
		in := s.inputOf(record.Value)
		if in == nil || !bytes.Equal(record.Key, in.key) {
			s.violate("intact messages", fmt.Sprintf("a dead letter has key %q and value %.20q", record.Key, record.Value))
			continue
		}
		var cause string
		for _, header := range record.Headers {
			if header.Key == "marshal-error" {
				cause = string(header.Value)
			}
		}
		deadLetters[in] = append(deadLetters[in], deadLetter{call: s.checkDeadLetterCause(in, cause), at: record.Timestamp, bySkip: cause == skippedCause})
	}
	return deadLetters
}

// checkDeadLetterCause checks that a message was allowed to become a dead letter. It returns the call
// that the cause names, if any.
func (s *simulation) checkDeadLetterCause(in *input, cause string) *call {
	switch {
	case strings.HasPrefix(cause, expiredCause):
		if s.happened[eventExpiredSaved]++; in.expiry == nil {
			s.violate("only expired messages are saved", fmt.Sprintf("%v: %.200s", in, cause))
		}
	case cause == skippedCause && in.keepAsked:
		s.happened[eventSetAside]++
	case !in.bad() && !(strings.Contains(cause, "crashed") && s.mayBlameGoodMessages()):
		s.violate("only bad messages are dead letters", fmt.Sprintf("%v: %.200s", in, cause))
	}
	prefix, _, _ := strings.Cut(failureFormat, "%")
	start := strings.Index(cause, prefix)
	if start < 0 {
		return nil
	}
	var callID, inputID int
	_, err := fmt.Sscanf(cause[start:], failureFormat, &callID, &inputID)
	if err != nil || inputID != in.id {
		s.violate("dead letters have their own error", fmt.Sprintf("%v: %.200s", in, cause))
		return nil
	}
	return s.calls[callID]
}

// originals returns the calls that are not replays.
func originals(calls []*call) []*call {
	return slices.DeleteFunc(slices.Clone(calls), func(c *call) bool { return c.replay })
}

// visible returns the successful calls of a message whose outputs, if it has any, are in Kafka.
func (w written) visible(in *input) []*call {
	return slices.DeleteFunc(slices.Concat(in.successes, in.deadLetters), func(c *call) bool {
		return in.outputs > 0 && w.outputs[origin{in, c}] == 0
	})
}

// originalDeadLetters counts the dead letters of a message that cannot be from a replay.
func (s *simulation) originalDeadLetters(in *input, w written) (n int) {
	for _, l := range w.deadLetters[in] {
		if l.call != nil && !l.call.replay || l.call == nil && !l.bySkip && s.count(eventReplay) == 0 {
			n++
		}
	}
	return n
}

// seeksOver returns how many seeks may have redelivered a message, and when the last successful one began.
func (s *simulation) seeksOver(in *input) (n int, last time.Time) {
	for _, seek := range s.seeks {
		if seek.place != in.place || seek.offset > in.offset {
			continue
		}
		n++
		if seek.done {
			last = seek.began
		}
	}
	return n, last
}

func (s *simulation) checkNotLost(in *input, w written) {
	_, since := s.seeksOver(in)
	visible := w.visible(in)
	handled := slices.ContainsFunc(visible, func(c *call) bool { return !c.replay && !c.began.Before(since) })
	deadLettered := slices.ContainsFunc(w.deadLetters[in], func(l deadLetter) bool { return !l.at.Before(since.Truncate(ms)) })
	if !handled && !deadLettered {
		s.violate("at least once", fmt.Sprintf("%v has no result after %d calls and %d successes", in, in.calls, len(in.successes)))
	}
	replayed := slices.ContainsFunc(visible, func(c *call) bool { return c.replay })
	if len(w.deadLetters[in]) > 0 && !replayed && !s.mayBeDiscarded(in) {
		s.violate("replay", fmt.Sprintf("the dead letter of %v was not replayed", in))
	}
}

func (s *simulation) checkRepeats(in *input, w written) {
	finished := slices.Concat(in.successes, in.deadLetters)
	deadLetters := s.originalDeadLetters(in, w)
	for _, c := range finished {
		n := w.outputs[origin{in, c}]
		if s.Consumer.ExactlyOnce && n != 0 && (n%in.outputs != 0 || n > in.outputs*c.copiesOf(in)) {
			s.violate("exactly once", fmt.Sprintf("%v has %d of the %d outputs of %v", in, n, in.outputs, c))
		}
	}
	if s.Consumer.ExactlyOnce {
		results := deadLetters
		if in.outputs > 0 {
			results += len(originals(w.visible(in)))
		}
		if seeks, _ := s.seeksOver(in); results > 1+seeks {
			s.violate("exactly once", fmt.Sprintf("%v has %d results in Kafka", in, results))
		}
	}
	if n := len(originals(finished)); n > 1 && s.repeatsRuledOut() {
		s.violate("no repeats", fmt.Sprintf("%v was finished %d times", in, n))
	}
	if deadLetters > 1 && s.repeatsRuledOut() {
		s.violate("no repeats", fmt.Sprintf("%v has %d dead letters", in, deadLetters))
	}
	if n := s.countReplays(in); n > 1 && s.repeatsRuledOut() && !s.Callback {
		s.violate("no repeats", fmt.Sprintf("%v was replayed %d times", in, n))
	}
}

// checkEndsOnNewest checks that a message was redelivered if the previous message of its key was.
func (s *simulation) checkEndsOnNewest(in *input, w written) {
	if in.previous == nil || in.bad() || len(w.deadLetters[in])+len(in.deadLetters) > 0 {
		return
	}
	// A store that checks tokens rejects the writes of an earlier claim, even if they come later.
	byClaim := func(a, b *call) int {
		return cmp.Or(cmp.Compare(a.partOf(in.place).token, b.partOf(in.place).token), cmp.Compare(a.id, b.id))
	}
	older, newer := originals(in.previous.successes), originals(in.successes)
	if len(older) == 0 || len(newer) == 0 {
		return
	}
	lastOlder, lastNewer := slices.MaxFunc(older, byClaim), slices.MaxFunc(newer, byClaim)
	if byClaim(lastOlder, lastNewer) > 0 && !lastOlder.worker.disconnected {
		s.violate("a key ends on its newest message", fmt.Sprintf("%v ran in %v, after %v ran in %v", in.previous, lastOlder, in, lastNewer))
	}
}

// checkCrashes checks how many crashes it took to find the message that kills the process. It applies
// only to plans in which nothing else disturbs the search.
func (s *simulation) checkCrashes(in *input, w written) {
	if s.KillerAt == 0 || in.fate != fateKiller {
		return
	}
	// A seek to a stored offset can bring the message back after its dead letter.
	found := time.Now()
	if len(in.deadLetters) > 0 {
		found = in.deadLetters[0].began
	} else if len(w.deadLetters[in]) > 0 {
		found = w.deadLetters[in][0].at
	}
	crashes := 0
	for _, c := range in.kills {
		if s.Hooks != hooksWithOffset || c.began.Before(found) {
			crashes++
		}
	}
	if crashes > s.Run.MaxCrashes+2 {
		s.violate("MaxCrashes + 2", fmt.Sprintf("%v has killed %d workers", in, crashes))
	}
}

// checkSavedState checks that the application's state has each good message exactly once.
func (s *simulation) checkSavedState(w written) {
	if s.Hooks == noHooks || s.Hooks == hooksAtHandover && !s.repeatsRuledOut() {
		return
	}
	if s.SaveEvery > 1 && !s.drainsComplete() { // the last OnRevoked may have had no time
		return
	}
	counts := map[*input]int{}
	for _, stored := range s.store {
		for _, in := range stored.applied {
			counts[in]++
		}
	}
	for _, in := range s.inputs {
		due := !in.mayBeDropped() && !in.bad() && len(w.deadLetters[in])+len(in.deadLetters) == 0
		due = due && (in.expiry == nil || len(in.successes) > 0) // checkExpired checks the others
		if n := counts[in]; n > 1 || n == 0 && due {
			s.violate("exact state", fmt.Sprintf("the saved state has %v %d times", in, n))
		}
	}
}

// checkRate checks RateLimit over every period of 5 s. It allows for bursts after idle time, and for
// the workers' shares of the limit to overlap while partitions move.
func (s *simulation) checkRate() {
	if s.Run.RateLimit == 0 || s.count(eventRate, eventDisconnect, eventCrash, eventKill, eventQuota) > 0 {
		return
	}
	const period = 5 * time.Second
	limit := int(1.25*period.Seconds()*s.Run.RateLimit) + 2*maxWorkers
	calls := slices.DeleteFunc(slices.Clone(s.calls), func(c *call) bool { return c.deadLetter })
	messages, first := 0, 0
	for _, c := range calls {
		messages += len(c.inputs)
		for c.began.Sub(calls[first].began) >= period {
			messages -= len(calls[first].inputs)
			first++
		}
		if messages > limit {
			s.violate("RateLimit", fmt.Sprintf("%d messages in the %v up to %v", messages, period, c))
		}
	}
}

package diagnose

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// No result tells a dependency that is down from messages that are bad. So this file says what the workers
// have seen, and names both causes unless many messages fail and hardly any succeeds.

// blamelessMessages is how many must fail before it is unlikely that they are a run of bad ones.
const blamelessMessages = 40

const partlyDown = "may be partly down"

const checkDependencies = " Read the error in the workers' logs, and check what the handler calls and the latest deploy."

// looksDown reports whether the owner has seen hardly any call succeed while the messages failed.
func (r *report) looksDown() bool {
	suspect := r.Cause == extension.CauseOutage || r.Cause == extension.CauseUnproven
	return r.Cause == extension.CauseUnavailable || suspect && r.Successes != extension.SuccessesAmong
}

// isKnownBad reports whether the handler has rejected the message, or the message kills the process.
func (r *report) isKnownBad() bool {
	return r.Detail == extension.DetailPermanent || r.Detail == extension.DetailCrashes
}

// hangs reports whether the message is stalled, or its last call has timed out.
func (r *report) hangs() bool { return r.Kind == "stalled" || strings.Contains(r.Reason, "timeout") }

// findOutages finds a total and a partial outage among the messages that fail or hang. Either also accounts for
// the partitions that its workers are too busy to read. No message is blamed while many fail, even if the handler
// has returned RetryAfter for the others. heldBack holds the partitions that wait for a forwarder's limits.
func (g *Group) findOutages(failing, postponed, unread, heldBack sharing) {
	slow, failing := failing.split(func(r *report) bool { return r.Cause == extension.CauseUsual })
	if failing.has((*report).hangs) { // then other slow calls probably hang too
		calls, others := slow.split(func(r *report) bool { return r.Reason != extension.ReasonUncommitted && !r.Batch })
		if failing.messages()+calls.messages() >= extension.ManyMessages {
			failing, slow = append(failing, calls...), others
		}
	}
	many := failing.messages()+postponed.messages() >= extension.ManyMessages
	for _, r := range failing {
		r.blameless = many
	}
	down, rest := failing.split((*report).looksDown)
	_, rest = rest.split((*report).isKnownBad)
	// With little traffic, a few failures in a row look like an outage even while most calls succeed.
	isTail := down.messages() < blamelessMessages && rest.hasSuccesses(extension.SuccessesAmong) &&
		!down.hasCause(extension.CauseUnavailable) && !down.hasSuccesses(extension.SuccessesNone)
	if !isTail && g.isOutage(down) {
		p := g.outage(down)
		owners := down.owners()
		hanging, others := rest.split(func(r *report) bool { return r.Kind == "stalled" && owners[r.owner.ID] })
		waiting, _ := heldBack.split(func(r *report) bool { return owners[r.owner.ID] })
		slices.Concat(down, hanging, waiting).share(p)
		down, rest = nil, others
	}
	partial := slices.Concat(rest, down)
	if partial.messages() < extension.ManyMessages {
		return
	}
	p, example := g.partialOutage(partial)
	owners := partial.owners()
	busy, _ := slices.Concat(slow, unread).split(func(r *report) bool { return owners[r.owner.ID] })
	slices.Concat(partial, busy).merge(p, example)
}

func (s sharing) owners() map[lease.InstanceID]bool {
	owners := map[lease.InstanceID]bool{}
	for _, r := range s {
		owners[r.owner.ID] = true
	}
	return owners
}

// isOutage reports whether there are too many failures to blame the messages.
func (g *Group) isOutage(s sharing) bool {
	messages, partitions := s.messages(), 0
	for topic := range g.topics {
		partitions += int(g.w.Partitions(topic))
	}
	return s.hasCause(extension.CauseUnavailable) || messages >= extension.ManyMessages || messages > 1 && s.partitions() == partitions
}

// outage describes workers on which hardly any call succeeds.
func (g *Group) outage(s sharing) Problem {
	const eitherCause = "the messages are bad, or a dependency is down"
	verdict, what, example, n := "a dependency is probably down", "nearly every call has failed", s.typical(), s.messages()
	p, successes := Problem{Code: "dependency_down", Severity: Error}, ""
	p.Advice = "The messages are probably not at fault." + checkDependencies
	if n < blamelessMessages {
		p.Advice = fmt.Sprintf("The messages may not be at fault, but only %d are failing, and bad ones with no other traffic look the same.", n) + checkDependencies
		if s.has(func(r *report) bool { return r.Successes != extension.SuccessesNone }) {
			verdict, what = eitherCause, fmt.Sprintf("%d messages have been failing", n)
		}
		if s.hasSuccesses(extension.SuccessesBefore) {
			successes = "; others succeeded before that, but hardly any since"
		}
	}
	repeating, letters := s.repeatingLetters()
	if letters > 0 {
		verdict, example = eitherCause, repeating[0]
		p.Advice = "The workers cannot tell which until other calls succeed. Those dead letters may show what these messages have in common." + checkDependencies
		if repeating.has(func(r *report) bool { return !r.LettersToCallback }) {
			p.Command = "marshal deadletters" + Flag("group", g.name)
		}
	}
	reason := example.Reason
	switch {
	case !s.has(func(r *report) bool { return r.Successes != extension.SuccessesAgain || r.Kind == "blocked" }):
		p.Severity, verdict, what = Warning, "a dependency was probably down, and some calls succeed again", fmt.Sprintf("%d messages have been unfinished", n)
		if n == 1 {
			what = "1 message has been unfinished"
		}
		p.Advice = "If the cause has been repaired, wait for those messages to be retried. Otherwise, the workers' logs have the errors."
		if s.hasCause(extension.CauseUnavailable) { // its reason says that the worker is paused
			reason = ""
		}
	case s.hasCause(extension.CauseUnavailable):
		verdict, what, reason, successes = "a dependency is probably down", "the handler has returned Unavailable", "", ""
		p.Advice = "The workers' logs have the error. They try again after the delay that the handler asked for, and count no attempts."
	case len(s.ofKind("stalled")) == len(s):
		if what = "no message has been finished"; example.Reason == extension.ReasonUncommitted {
			verdict = "the application hangs, or does not commit"
		}
		p.Advice = example.stalledAdvice() + " If a message may take this long, StallTimeout must be longer still."
		if example.inDoubt() {
			p.Advice, p.Command = inDoubtAdvice+" "+p.Advice, peek(example.key, example.Offset)
		}
	case s.hasCause(extension.CauseUnproven):
		p.Advice += " Until MaxOutage has passed, these failures do not count as attempts."
	}
	if blocked := s.ofKind("blocked"); len(blocked) > 0 {
		reason = blocked[0].Reason
		p.Advice += givenUpAdvice
	}
	p.Text = fmt.Sprintf("%s: %s for %v in %s", verdict, what, g.age(s), s.where())
	if reason != "" {
		p.Text += ": " + reason
	}
	p.Text += successes
	if letters > 0 {
		p.Text += "; " + extension.SameLetters(letters)
		if len(repeating) < len(s) || reason == "" {
			p.Text += " as a message of " + repeating.where()
		}
	}
	g.addRemarks(&p, s)
	return p
}

const givenUpAdvice = " Run has given up on some messages. Unless they can become dead letters, restart the workers after the repair."

// repeatingLetters returns the conditions whose message fails with the error of recent dead letters, and how
// many of those there are at least. Each owner counts its own, and repeats the count for each partition.
func (s sharing) repeatingLetters() (repeating sharing, letters int) {
	repeating, _ = s.split(func(r *report) bool { return r.Letters > 0 })
	byOwner := map[lease.InstanceID]int{}
	for _, r := range repeating {
		byOwner[r.owner.ID] = max(byOwner[r.owner.ID], r.Letters)
	}
	for _, n := range byOwner {
		letters += n
	}
	return repeating, letters
}

// partialOutage describes several messages that fail or hang while the workers may handle others. It also
// returns the condition that it quotes.
func (g *Group) partialOutage(s sharing) (Problem, *report) {
	blocked, retrying, stalled := s.ofKind("blocked"), s.ofKind("retrying"), s.ofKind("stalled")
	quoted, what := retrying, "fail or hang"
	switch {
	case len(blocked) > 0:
		quoted = blocked
	case len(retrying) == 0:
		quoted, what = stalled, "hang"
	}
	if len(stalled) == 0 {
		what = "fail"
	}
	example := quoted.typical()
	p := Problem{Code: example.Kind, Severity: Warning, Command: peek(example.key, example.Offset)}
	if s.has(func(r *report) bool { return r.Cause != extension.CausePassed && r.Cause != extension.CauseUsual }) {
		p.Severity = Error
	}
	p.Text = "a dependency " + partlyDown + ", or some messages are bad: " + g.count(s, what) + example.details() + s.whetherFull()
	p.Advice = "Check each shard or service that the handler calls, and the latest deploy."
	if len(stalled) < len(s) {
		p.Advice += " The workers' logs have the errors."
	}
	if len(stalled) > 0 {
		p.Advice += " " + stalled.typical().stalledAdvice()
	}
	switch {
	case len(blocked) > 0:
		p.Advice += givenUpAdvice
	case len(retrying) > 0:
		p.Advice += " The messages are retried meanwhile. Look at one: if it is bad, the handler should return Permanent for it."
	}
	g.addRemarks(&p, s)
	return p, example
}

// count says how many messages do something, for how long and where, and whether others have succeeded.
func (g *Group) count(s sharing, what string) string {
	text := fmt.Sprintf("%d messages %s, the oldest for %v, in %s", s.messages(), what, g.age(s), s.where())
	if s.has(func(r *report) bool { return r.Batch }) {
		text = "at least " + text
	}
	switch {
	case s.hasSuccesses(extension.SuccessesAmong), s.hasCause(extension.CausePassed):
		text += ", but others have succeeded"
	case s.hasSuccesses(extension.SuccessesBefore):
		text += ", although others succeeded before that"
	}
	return text
}

func (s sharing) whetherFull() string {
	if full, _ := s.split(func(r *report) bool { return r.Full }); len(full) > 0 {
		return "; no later message is delivered in " + full.where()
	}
	return ""
}

// findPostponed makes one problem of the partitions whose messages RetryAfter holds back, unless those
// are few and may each have a cause of their own.
func (g *Group) findPostponed(s sharing) {
	if s.partitions() < 2 {
		return
	}
	example, partly := s.typical(), s.hasSuccesses(extension.SuccessesAmong)
	if s.messages() < extension.ManyMessages && (partly || s.has(func(r *report) bool { return r.Reason != example.Reason })) {
		return
	}
	p := Problem{
		Code: "postponed", Severity: Warning, Text: g.count(s, "are postponed") + example.details() + s.whetherFull(),
		Advice:  "The workers' logs have the errors. Each message is retried when the handler asked, and no attempt is counted.",
		Command: peek(example.key, example.Offset),
	}
	if partly {
		p.Text = "a dependency " + partlyDown + ": " + p.Text
	}
	s.merge(p, example)
}

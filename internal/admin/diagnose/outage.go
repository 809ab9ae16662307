package diagnose

import (
	"cmp"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
)

// No result tells a dependency that is down from messages that are bad. So the findings of this file hold what the
// workers have seen, and leave both causes open unless many messages fail and hardly any succeeds.

// BlamelessMessages is how many must fail before it is unlikely that they are a run of bad ones.
const BlamelessMessages = 40

// looksDown reports whether the owner has seen hardly any call succeed while the messages failed.
func (c *Condition) looksDown() bool {
	suspect := c.Cause == extension.CauseOutage || c.Cause == extension.CauseUnproven
	return c.Cause == extension.CauseUnavailable || suspect && c.Successes != extension.SuccessesAmong
}

// isKnownBad reports whether the handler has rejected the message, or the message kills the process.
func (c *Condition) isKnownBad() bool {
	return c.Detail == extension.DetailPermanent || c.Detail == extension.DetailCrashes
}

// Hangs reports whether the message is stalled, or its last call has timed out.
func (c *Condition) Hangs() bool { return c.Kind == extension.ConditionStalled || c.TimedOut }

// findOutages finds a total and a partial outage among the messages that fail or hang. Either also accounts for
// the partitions that its workers are too busy to read. No message is blamed while many fail, even if the handler
// has returned RetryAfter for the others. heldBack holds the partitions that wait for a forwarder's limits.
func (g *Group) findOutages(failing, postponed, unread, heldBack Conditions) {
	slow, failing := failing.split(func(c *Condition) bool { return c.Cause == extension.CauseUsual })
	if failing.Has((*Condition).Hangs) { // then other slow calls probably hang too
		calls, others := slow.split(func(c *Condition) bool { return !c.Uncommitted && !c.Batch })
		if failing.Messages()+calls.Messages() >= extension.ManyMessages {
			failing, slow = append(failing, calls...), others
		}
	}
	many := failing.Messages()+postponed.Messages() >= extension.ManyMessages
	for _, c := range failing {
		c.blameless = many
	}
	down, rest := failing.split((*Condition).looksDown)
	_, rest = rest.split((*Condition).isKnownBad)
	// With little traffic, a few failures in a row look like an outage even while most calls succeed.
	isTail := down.Messages() < BlamelessMessages && rest.HasSuccesses(extension.SuccessesAmong) &&
		!down.HasCause(extension.CauseUnavailable) && !down.HasSuccesses(extension.SuccessesNone)
	if !isTail && g.isOutage(down) {
		isDown := down.hasOwner()
		hanging, others := rest.split(func(c *Condition) bool { return c.Kind == extension.ConditionStalled && isDown(c) })
		share(outage(down), hanging, heldBack.Select(isDown))
		down, rest = nil, others
	}
	if partial := slices.Concat(rest, down); partial.Messages() >= extension.ManyMessages {
		share(partialOutage(partial), slices.Concat(slow, unread).Select(partial.hasOwner()))
	}
}

// hasOwner returns a test for whether a condition's owner also has one of s.
func (s Conditions) hasOwner() func(*Condition) bool {
	owners := map[*Member]bool{}
	for _, c := range s {
		owners[c.Owner] = true
	}
	return func(c *Condition) bool { return owners[c.Owner] }
}

// isOutage reports whether there are too many failures to blame the messages.
func (g *Group) isOutage(s Conditions) bool {
	messages, partitions := s.Messages(), 0
	for _, t := range g.topics {
		partitions += int(t.Partitions)
	}
	return s.HasCause(extension.CauseUnavailable) || messages >= extension.ManyMessages || messages > 1 && s.Partitions() == partitions
}

// outage judges workers on which hardly any call succeeds.
func outage(s Conditions) *Finding {
	f := &Finding{Code: DependencyDown, Severity: Error, Conditions: s, Example: s.Typical()}
	if repeating, letters := s.RepeatingLetters(); letters > 0 {
		if f.Example = repeating[0]; repeating.Has(func(c *Condition) bool { return !c.LettersToCallback }) {
			f.Action.Verb = ListDeadLetters
		}
	}
	switch {
	case !s.Has(func(c *Condition) bool {
		return c.Successes != extension.SuccessesAgain || c.Kind == extension.ConditionBlocked
	}):
		f.Case, f.Severity = Recovering, Warning
	case s.HasCause(extension.CauseUnavailable):
		f.Case = Unavailable
	case len(s.OfKind(extension.ConditionStalled)) == len(s):
		if f.Case = AllHang; f.Example.InDoubt() {
			f.Action = f.Example.peek()
		}
	}
	f.addRemarks()
	return f
}

// RepeatingLetters returns the conditions whose message fails with the error of recent dead letters, and how
// many of those there are at least. Each owner counts its own, and repeats the count for each partition.
func (s Conditions) RepeatingLetters() (repeating Conditions, letters int) {
	repeating = s.Select(func(c *Condition) bool { return c.Letters > 0 })
	byOwner := map[*Member]int{}
	for _, c := range repeating {
		byOwner[c.Owner] = max(byOwner[c.Owner], c.Letters)
	}
	for _, n := range byOwner {
		letters += n
	}
	return repeating, letters
}

// partialOutage judges several messages that fail or hang while the workers may handle others.
func partialOutage(s Conditions) *Finding {
	worst := slices.MinFunc(s, func(a, b *Condition) int { return cmp.Compare(a.Kind, b.Kind) }) // the most serious kind is the lowest
	example := s.OfKind(worst.Kind).Typical()
	f := &Finding{Code: messageCodes[example.Kind], Severity: Warning, Case: PartlyDown, Action: example.peek(), Conditions: s, Example: example}
	if s.Has(func(c *Condition) bool { return c.Cause != extension.CausePassed && c.Cause != extension.CauseUsual }) {
		f.Severity = Error
	}
	f.addRemarks()
	return f
}

// findPostponed makes one finding of the partitions whose messages RetryAfter holds back, unless those
// are few and may each have a cause of their own.
func findPostponed(s Conditions) {
	if s.Partitions() < 2 {
		return
	}
	example, partly := s.Typical(), s.HasSuccesses(extension.SuccessesAmong)
	if s.Messages() < extension.ManyMessages && (partly || s.Has(func(c *Condition) bool { return c.Reason != example.Reason })) {
		return
	}
	f := &Finding{Code: Postponed, Severity: Warning, Action: example.peek(), Conditions: s, Example: example}
	if partly {
		f.Case = PartlyDown
	}
	share(f)
}

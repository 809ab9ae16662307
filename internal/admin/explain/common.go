package explain

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/forwarding"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
)

const givenUpAdvice = " Run has given up on some messages. Unless they can become dead letters, restart the workers after the repair."

// commonCause describes a finding that stands for the conditions of several messages or partitions.
func (t *teller) commonCause() (text, advice string) {
	s, dependency := t.Conditions, t.say("a dependency", "the service")
	switch t.Code {
	case diagnose.DependencyDown:
		return t.outage(s, dependency)
	case diagnose.DeadLettering:
		return t.deadLetters(s)
	case diagnose.OutputFailing:
		o := t.Example.Output
		return fmt.Sprintf("outputs%s have been unwritten for %v in %s: %s",
				optional(o.Topic != "", " to topic "+o.Topic+optional(o.Cut, "...")), t.age(s), where(s), o.Problem),
			choose(o.OfMessage, "So many messages fail that the topic's settings or the application are probably at fault. "+
				"The workers keep retrying the writes. To find a message to skip, run marshal why with its -topic and -partition.",
				"The messages are probably not at fault. The workers' logs have the error, and the workers keep retrying the writes.")
	case diagnose.Postponed:
		if t.Case == diagnose.Misconfigured {
			return t.waitFor(s[0].Fault, s), ""
		}
		return optional(t.Case == diagnose.PartlyDown, dependency+" may be partly down: ") + t.count(s, "are postponed"),
			"The workers' logs have the errors. Each message is retried when the handler asked, and no attempt is counted."
	}
	what, stalled := "fail", s.OfKind(extension.ConditionStalled)
	advice = "Check each shard or service that the handler calls, and the latest deploy." + optional(len(stalled) < len(s), " The workers' logs have the errors.")
	if len(stalled) > 0 {
		what, advice = choose(len(stalled) < len(s), "fail or hang", "hang"), advice+" "+stalledAdvice(stalled.Typical())
	}
	return dependency + " may be partly down, or some messages are bad: " + t.count(s, what), advice + optional(t.Code == diagnose.Blocked, givenUpAdvice) +
		optional(t.Code == diagnose.Retrying, " The messages are retried meanwhile. Look at one: if it is bad, the handler should return Permanent for it.")
}

// count says how many messages do something, for how long and where, and whether others have succeeded.
func (t *teller) count(s diagnose.Conditions, what string) string {
	text := optional(s.Has(func(c *diagnose.Condition) bool { return c.Batch }), "at least ") +
		fmt.Sprintf("%d messages %s, the oldest for %v, in %s", s.Messages(), what, t.age(s), where(s))
	switch {
	case s.HasSuccesses(extension.SuccessesAmong), s.HasCause(extension.CausePassed):
		text += ", but others have succeeded"
	case s.HasSuccesses(extension.SuccessesBefore):
		text += ", although others succeeded before that"
	}
	text += t.quote(t.Example, true)
	if full := s.Select(func(c *diagnose.Condition) bool { return c.Full }); len(full) > 0 {
		text += "; no later message is delivered in " + where(full)
	}
	return text
}

// outage describes workers on which hardly any call succeeds.
func (t *teller) outage(s diagnose.Conditions, dependency string) (text, advice string) {
	const check = " Read the error in the workers' logs, and check what the handler calls and the latest deploy."
	down, either := t.outageVerdicts(dependency)
	call, n, quoted, successes := t.say("call", "request"), s.Messages(), t.Example, ""
	verdict, what, advice := down, "nearly every "+call+" has failed", "The messages are probably not at fault."+check
	if n < diagnose.BlamelessMessages {
		advice = fmt.Sprintf("The messages may not be at fault, but only %d are failing, and bad ones with no other traffic look the same.", n) + check
		if s.Has(func(c *diagnose.Condition) bool { return c.Successes != extension.SuccessesNone }) {
			verdict, what = either, fmt.Sprintf("%d messages have been failing", n)
		}
		successes = optional(s.HasSuccesses(extension.SuccessesBefore), "; others succeeded before that, but hardly any since")
	}
	repeating, letters := s.RepeatingLetters()
	if letters > 0 {
		verdict = either
		advice = "The workers cannot tell which until other calls succeed. Those dead letters may show what these messages have in common." + check
	}
	switch t.Case {
	case diagnose.Recovering:
		verdict = dependency + " was probably down, and some " + call + "s succeed again"
		what = choose(n == 1, "1 message has been unfinished", fmt.Sprintf("%d messages have been unfinished", n))
		advice = "If the cause has been repaired, wait for those messages to be retried. Otherwise, the workers' logs have the errors."
	case diagnose.Unavailable:
		if t.Forwarders {
			faults := s.Select(func(c *diagnose.Condition) bool { return c.Cause == extension.CauseUnavailable }).Faults()
			return t.waitFor(cmp.Or(faults...), t.Affected), ""
		}
		verdict, what, successes = down, "the handler has returned Unavailable", ""
		advice = "The workers' logs have the error. They try again after the delay that the handler asked for, and count no attempts."
	case diagnose.AllHang:
		verdict, what = choose(quoted.Uncommitted, "the application hangs, or does not commit", verdict), "no message has been finished"
		advice = optional(quoted.InDoubt(), inDoubtAdvice) + stalledAdvice(quoted) + " If a message may take this long, StallTimeout must be longer still."
	default:
		advice += optional(s.HasCause(extension.CauseUnproven), " Until MaxOutage has passed, these failures do not count as attempts.")
	}
	var reason string
	if blocked := s.OfKind(extension.ConditionBlocked); len(blocked) > 0 {
		reason, advice = t.quote(blocked[0], false), advice+givenUpAdvice
	} else if !s.HasCause(extension.CauseUnavailable) { // such a reason says that the worker is paused
		reason = t.quote(quoted, false)
	}
	text = fmt.Sprintf("%s: %s for %v in %s", verdict, what, t.age(s), where(s)) + reason + successes
	if letters > 0 {
		text += "; " + extension.SameLetters(letters) + optional(len(repeating) < len(s) || reason == "", " as a message of "+where(repeating))
	}
	return text, advice
}

// outageVerdicts returns the probable cause of an outage, and the same with bad messages as another.
func (t *teller) outageVerdicts(dependency string) (down, either string) {
	down, either = dependency+" is probably down", "the messages are bad, or "+dependency+" is down"
	switch {
	case !t.Forwarders:
	case !t.Affected.Has(func(c *diagnose.Condition) bool { return !c.NeedsOperator() && c.Kind != extension.ConditionThrottled }):
		down = "the service responds, but accepts hardly any message"
	case t.Affected.Has(func(c *diagnose.Condition) bool { return c.Hangs() || c.Fault.Code() == 504 }): // a proxy's timeout
		down, either = "the service is overloaded or down", "the service is overloaded or down, or the messages are bad"
	}
	return down, either
}

// waitFor describes the messages of forwarders that wait because of a fault, which may be unknown.
func (t *teller) waitFor(fault forwarding.Fault, s diagnose.Conditions) string {
	why := "the service is unavailable"
	if fault.Kind != "" && fault.Kind != forwarding.Unknown {
		why, t.quoted = fault.String(), fault
	}
	return fmt.Sprintf("%s: messages have waited for %v in %s", why, t.age(s), where(s))
}

// deadLetters describes the workers on which many messages become dead letters.
func (t *teller) deadLetters(s diagnose.Conditions) (text, advice string) {
	percent, perHour := s.LetterRate()
	rate := choose(perHour < 10*3600, fmt.Sprintf("%.0f per minute", max(perHour/60, 1)), fmt.Sprintf("%.0f per second", perHour/3600))
	text = fmt.Sprintf("%s of the recent messages have become dead letters, %s, in %s",
		choose(percent > 0.5, fmt.Sprintf("%.0f%%", percent), "less than 1%"), rate, where(s)) + t.quote(t.Example, false)
	hasDetail := func(d extension.Detail) bool { return s.Has(func(c *diagnose.Condition) bool { return c.Detail == d }) }
	switch {
	case hasDetail(extension.DetailAttempts):
		advice = "Messages have used up RunOptions.MaxAttempts, which good ones also do during an outage. " +
			"To avoid that, remove MaxAttempts and return Permanent for a bad message."
	case hasDetail(extension.DetailPermanent):
		advice = "The handler has returned Permanent for them."
	case hasDetail(extension.DetailCrashes):
		advice = "The process crashed while each of them ran. Read the workers' last output." + workerAtFault("it", true)
	default:
		advice = "If RunOptions.MaxAttempts is set, an outage can use it up for good messages."
	}
	if s.Has(isUnpaused) && (t.Severity == diagnose.Error || percent >= 5 && hasDetail(extension.DetailAttempts)) {
		advice += " If the messages are not at fault, pause the topic until the handler works."
	}
	return text, advice + choose(t.Action.Verb == diagnose.ListDeadLetters,
		" List the dead letters to see their errors.", " OnDeadLetter has received them, and the workers' logs have the errors.")
}

func isUnpaused(c *diagnose.Condition) bool { return !c.Paused }

// age returns how long the oldest condition has lasted.
func (t *teller) age(s diagnose.Conditions) time.Duration {
	return since(slices.MinFunc(s, func(a, b *diagnose.Condition) int { return cmp.Compare(a.Since, b.Since) }).Since, t.now)
}

// where names the partitions of some conditions, and their owners.
func where(s diagnose.Conditions) string {
	var clients []string
	for _, owner := range s.Owners() {
		clients = append(clients, owner.Client)
	}
	slices.Sort(clients)
	clients, n := slices.Compact(clients), s.Partitions()
	return choose(n > 1, fmt.Sprintf("%d partitions", n), name(s[0].Key)) + " on " +
		choose(len(clients) > 3, fmt.Sprintf("%d workers", len(clients)), strings.Join(clients, ", "))
}

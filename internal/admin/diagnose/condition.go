package diagnose

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
)

// Condition is an owner's report on a partition, with what the rest of the group's state says about it.
type Condition struct {
	extension.Condition
	Owner    *Member
	Paused   bool     // an operator has paused its partition
	Replayed bool     // its message is in a dead-letter replay, so it may be below the committed offset
	Common   *Finding // the cause that it has in common with others, if any

	blameless bool // too many messages or outputs fail to blame this one
}

// addConditions leaves out the condition of a message that is skipped, which its owner withdraws only a little later.
func (g *Group) addConditions(owner *Member) {
	published, _ := g.ext.AllConditions(g.w, owner.ID)
	for _, p := range published {
		c := &Condition{Condition: p, Owner: owner}
		_, c.Paused = g.ext.Controls().Paused(c.Key)
		c.Replayed = (c.Kind.NamesMessage() || c.Kind == extension.ConditionFailed) && g.ext.Replays().Pending(c.Key, c.Offset)
		skipped := slices.ContainsFunc(g.ext.Controls().Skips(c.Key), func(skip extension.Control) bool { return skip.Offset == c.Offset })
		if skipped && c.Kind.NamesMessage() && !c.Replayed {
			continue
		}
		if g.conditions[c.Key] = append(g.conditions[c.Key], c); c.Kind == extension.ConditionStalled && owner.Stalled == nil {
			owner.Stalled = c
		}
	}
}

// isCurrent is false for the condition of an owner that has stopped.
func (c *Condition) isCurrent() bool { return c.Owner.running() }

// explainsBacklog reports whether the condition accounts for the partition's lag.
func (c *Condition) explainsBacklog() bool {
	return c.Kind != extension.ConditionPassedBack && c.Kind != extension.ConditionDeadLettering && c.Detail != extension.DetailQueued
}

// isDelay reports whether the handler has asked for the wait, with Postpone or RetryAfter.
func (c *Condition) isDelay() bool {
	return c.Cause == extension.CauseDelayed || c.Cause == extension.CausePostponed
}

// holdsMessage reports whether the condition shows that the owner has fetched the oldest unfinished message.
func (c *Condition) holdsMessage() bool { return (c.Kind.NamesMessage() || c.isDelay()) && !c.Replayed }

// InDoubt reports whether the message is uncommitted, and may merely wait in the application's buffer while that
// hangs on another. In a pool, such a message can be passed, so it must also be overdue. The count in the owner's
// heartbeat covers its other consumers, and an owner that is too old to mark the condition.
func (c *Condition) InDoubt() bool {
	standsOut := !c.Batch && (c.Successes == extension.SuccessesAmong || c.Owner.Load.InFlight <= 1)
	return c.Uncommitted && (!standsOut || c.Cause == extension.CausePassed)
}

func (c *Condition) peek() Action { return Action{Peek, c.Key, c.Offset} }

// messageCodes holds the codes of the kinds that name a message.
var messageCodes = map[extension.ConditionKind]Code{
	extension.ConditionRetrying: Retrying, extension.ConditionBlocked: Blocked, extension.ConditionStalled: Stalled,
}

// condition judges one condition of p by itself.
func (g *Group) condition(c *Condition, p Partition) *Finding {
	f := &Finding{Severity: Error, Offset: c.Offset, Conditions: Conditions{c}, Affected: Conditions{c}, Example: c}
	switch c.Kind {
	case extension.ConditionRetrying, extension.ConditionBlocked, extension.ConditionStalled:
		g.judgeMessage(f, c, c.Offset < p.Start && !c.Replayed)
	case extension.ConditionHotKey:
		f.Code, f.Severity, f.Action = HotKey, Warning, c.peek()
	case extension.ConditionThrottled:
		judgeLimit(f, c, p)
	case extension.ConditionFailed:
		f.Code = Failed
	case extension.ConditionUnread:
		switch stalled := c.Owner.Stalled; {
		case c.Cause == extension.CauseUsual, stalled != nil && stalled.Cause == extension.CauseUsual:
			f.Severity = Info
		case stalled != nil:
			f.Severity, f.Action = Warning, Action{Verb: Why, Key: stalled.Key}
		}
		f.Code = Unread
	case extension.ConditionNotStarted:
		if f.Code = NotStarted; !c.HookFailing && !c.HookBlocked {
			f.Severity = Warning
		}
	case extension.ConditionPaused:
		f.Code, f.Severity = PausedLocally, Info
	case extension.ConditionPassedBack:
		f.Code, f.Severity = PassedBack, Warning
	}
	if c.InDoubt() || c.Kind == extension.ConditionUnread && c.Owner.Stalled == nil {
		f.addRemarks()
	}
	return f
}

// judgeMessage offers to skip the message of c only if nothing suggests that another one, or a dependency, is at fault.
func (g *Group) judgeMessage(f *Finding, c *Condition, expired bool) {
	if f.Code = messageCodes[c.Kind]; f.Code == Stalled && c.Cause == extension.CausePassed {
		f.Severity = Warning
	}
	skip, ofOutput := Action{Skip, c.Key, c.Offset}, c.Cause == extension.CauseOutput
	// Run blocks a key only if it could not write the dead letter, and then the command could not either.
	// Nor can the command read an expired message.
	if g.letterTopic && !expired && (f.Code != Blocked || ofOutput) {
		skip.Verb = SkipToDeadLetter
	}
	switch {
	case c.Cause == extension.CauseUsual:
		f.Severity = Info
	case expired && g.letterTopic && !ofOutput: // a handover keeps it
	case c.Cause == extension.CausePostponed:
		f.Code, f.Severity, f.Action = Postponed, Warning, c.peek()
	case ofOutput:
		if f.Case = Unwritten; f.Code == Blocked && !c.blameless { // only a refusal of a few outputs can be due to their messages
			f.Action = skip
		}
	case c.InDoubt():
		f.Case, f.Action = InDoubt, c.peek()
	case c.blameless && c.Common != nil:
		f.Case, f.Action = OneOfMany, c.peek()
	case c.Cause == extension.CauseUnproven:
		f.Case, f.Severity, f.Action = Unproven, Warning, c.peek()
	case c.Batch:
		f.Case = InBatch
	case c.blameless:
		f.Action = c.peek()
	default:
		f.Action = skip
	}
}

// judgeLimit judges a wait that the application has asked for.
func judgeLimit(f *Finding, c *Condition, p Partition) {
	switch f.Code, f.Severity = RateLimited, Info; {
	case c.Cause == extension.CauseDelayed:
		f.Code = Delayed
	case c.Cause == extension.CauseGathering:
		f.Code = Batching
	case p.Late && c.AtCapacity:
		f.Code, f.Severity, f.Case, f.Backlog = Behind, Warning, AtCapacity, new(Backlog).add(p, Plain)
	case p.Late:
		f.Severity, f.Backlog = Warning, new(Backlog).add(p, Plain)
	}
}

// maxRemarks is how many workers' remarks one finding has.
const maxRemarks = 5

// addRemarks considers what the owners of f's conditions say about their applications.
func (f *Finding) addRemarks() {
	waits := f.Conditions.Select(func(c *Condition) bool { return c.Uncommitted || c.Kind == extension.ConditionUnread })
	owners := slices.DeleteFunc(waits.Owners(), func(m *Member) bool { return m.Hang == nil && m.StuckAfterSkip == nil && m.LastTaken == nil })
	f.Remarking = owners[:min(len(owners), maxRemarks)]
	for _, owner := range f.Remarking {
		if owner.StuckAfterSkip != nil {
			f.Severity, f.Action = Error, Action{}
		}
		if last := owner.LastTaken; last != nil && f.Severity != Info {
			f.Action = Action{Peek, last.Key, last.Offset}
		}
	}
}

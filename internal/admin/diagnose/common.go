package diagnose

import (
	"cmp"
	"maps"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Some conditions of many partitions have one cause, and so are one finding of the group.

// Conditions is a set of conditions.
type Conditions []*Condition

// Has reports whether a condition meets f.
func (s Conditions) Has(f func(*Condition) bool) bool { return slices.ContainsFunc(s, f) }

// HasCause reports whether a condition has that cause.
func (s Conditions) HasCause(cause extension.Cause) bool {
	return s.Has(func(c *Condition) bool { return c.Cause == cause })
}

// HasSuccesses reports whether a condition says that other calls have succeeded at that time.
func (s Conditions) HasSuccesses(when extension.Successes) bool {
	return s.Has(func(c *Condition) bool { return c.Successes == when })
}

// Select returns the conditions that meet f.
func (s Conditions) Select(f func(*Condition) bool) Conditions {
	matching, _ := s.split(f)
	return matching
}

// split divides s into the conditions that meet f and the others.
func (s Conditions) split(f func(*Condition) bool) (matching, others Conditions) {
	for _, c := range s {
		if f(c) {
			matching = append(matching, c)
		} else {
			others = append(others, c)
		}
	}
	return matching, others
}

// OfKind returns the conditions of one kind.
func (s Conditions) OfKind(kind extension.ConditionKind) Conditions {
	return s.Select(func(c *Condition) bool { return c.Kind == kind })
}

// Partitions returns the number of distinct partitions.
func (s Conditions) Partitions() int {
	keys := map[lease.Key]bool{}
	for _, c := range s {
		keys[c.Key] = true
	}
	return len(keys)
}

// Owners returns the distinct owners, in the order of their conditions.
func (s Conditions) Owners() (owners []*Member) {
	seen := map[*Member]bool{}
	for _, c := range s {
		if !seen[c.Owner] {
			seen[c.Owner], owners = true, append(owners, c.Owner)
		}
	}
	return owners
}

// Messages returns how many messages fail or hang.
func (s Conditions) Messages() (n int) {
	for _, c := range s {
		n += c.Messages()
	}
	return n
}

// Typical returns the first condition with the reason that the most messages have.
func (s Conditions) Typical() *Condition {
	messages := map[string]int{}
	for _, c := range s {
		messages[c.Reason] += c.Messages()
	}
	return slices.MaxFunc(s, func(a, b *Condition) int { return cmp.Compare(messages[a.Reason], messages[b.Reason]) })
}

// share makes f the common cause of its own conditions, and of some others.
func share(f *Finding, others ...Conditions) {
	s := append(slices.Concat(others...), f.Conditions...)
	for _, c := range s {
		c.Common = f
	}
	ofGroup(f)
	if s.Partitions() == 1 && !f.hidesPartitions() {
		f.Key, f.Member, f.Offset = f.Example.Key, f.Example.Owner, f.Example.Offset
	}
}

// hidesPartitions reports whether a common cause leaves nothing to say about a single partition.
func (f *Finding) hidesPartitions() bool { return f.Code == DependencyDown || f.Code == DeadLettering }

// findCommon finds the conditions that have a common cause.
func (g *Group) findCommon() {
	var all, failing, postponed, unread, heldBack, letters, outputs Conditions
	for _, k := range slices.SortedFunc(maps.Keys(g.conditions), lease.CompareKeys) {
		all = append(all, g.conditions[k].Select((*Condition).isCurrent)...)
	}
	for _, c := range all {
		switch {
		case c.Kind == extension.ConditionDeadLettering:
			letters = append(letters, c)
		case c.Kind == extension.ConditionUnread:
			unread = append(unread, c)
		case c.AtCapacity:
			heldBack = append(heldBack, c)
		case c.Cause == extension.CauseOutput:
			outputs = append(outputs, c)
		case c.Cause == extension.CausePostponed:
			postponed = append(postponed, c)
		case c.Kind.NamesMessage(), c.Cause == extension.CauseUnavailable:
			failing = append(failing, c)
		}
	}
	g.findOutputs(outputs)
	g.findOutages(failing, postponed, unread, heldBack)
	findPostponed(postponed)
	findDeadLetters(letters)
	for _, c := range all {
		if c.Common != nil {
			c.Common.Affected = append(c.Common.Affected, c)
		}
	}
}

// LetterRate returns the share of the owners' recent messages that have become dead letters, and their rate.
func (s Conditions) LetterRate() (percent, perHour float64) {
	var finished float64
	for _, c := range s {
		perHour += float64(c.PerHour)
		finished += float64(c.PerHour) * 100 / max(float64(c.Percent), 0.4) // 0 stands for less than 0.5
	}
	return 100 * perHour / max(finished, 1), perHour
}

// findDeadLetters makes one finding of the workers on which many messages become dead letters.
func findDeadLetters(s Conditions) {
	if len(s) == 0 {
		return
	}
	f := &Finding{Code: DeadLettering, Severity: Warning, Conditions: s, Example: s.Typical()}
	if percent, _ := s.LetterRate(); percent >= 50 {
		f.Severity = Error
	}
	if s.Has(func(c *Condition) bool { return c.Cause != extension.CauseCallback }) {
		f.Action.Verb = ListDeadLetters
	}
	share(f)
}

package diagnose

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Some conditions of many partitions have one cause, and so are one problem of the group.

// sharing is a set of conditions.
type sharing []*report

func (s sharing) has(f func(*report) bool) bool { return slices.ContainsFunc(s, f) }

func (s sharing) hasCause(cause extension.Cause) bool {
	return s.has(func(r *report) bool { return r.Cause == cause })
}

func (s sharing) hasSuccesses(when extension.Successes) bool {
	return s.has(func(r *report) bool { return r.Successes == when })
}

// split divides s into the conditions that meet f and the others.
func (s sharing) split(f func(*report) bool) (matching, others sharing) {
	for _, r := range s {
		if f(r) {
			matching = append(matching, r)
		} else {
			others = append(others, r)
		}
	}
	return matching, others
}

func (s sharing) ofKind(kind string) sharing {
	matching, _ := s.split(func(r *report) bool { return r.Kind == kind })
	return matching
}

// partitions returns the number of distinct partitions.
func (s sharing) partitions() int {
	keys := map[lease.Key]bool{}
	for _, r := range s {
		keys[r.key] = true
	}
	return len(keys)
}

// where names the partitions and their owners.
func (s sharing) where() string {
	text := fmt.Sprintf("%s/%d", s[0].key.Topic, s[0].key.Partition)
	if n := s.partitions(); n > 1 {
		text = fmt.Sprintf("%d partitions", n)
	}
	clients := map[string]bool{}
	for _, r := range s {
		clients[r.owner.Client] = true
	}
	if len(clients) > 3 {
		return fmt.Sprintf("%s on %d workers", text, len(clients))
	}
	return text + " on " + strings.Join(slices.Sorted(maps.Keys(clients)), ", ")
}

// age returns how long the oldest condition has lasted.
func (g *Group) age(s sharing) time.Duration {
	return seconds(g.now.Sub(slices.MinFunc(s, func(a, b *report) int { return a.Since.Compare(b.Since) }).Since))
}

// messages returns how many messages fail or hang.
func (s sharing) messages() (n int) {
	for _, r := range s {
		n += r.messages()
	}
	return n
}

// typical returns the first condition with the reason that the most messages have.
func (s sharing) typical() *report {
	messages := map[string]int{}
	for _, r := range s {
		messages[r.Reason] += r.messages()
	}
	return slices.MaxFunc(s, func(a, b *report) int { return cmp.Compare(messages[a.Reason], messages[b.Reason]) })
}

// share makes p the problem of all the conditions.
func (s sharing) share(p Problem) {
	p.Partition, p.Offset = lease.WholeTopic, lease.NoProgress
	for _, r := range s {
		r.shared = p
	}
}

// merge makes p stand for all the conditions in a list of partitions. If they are of one partition, p
// names it, with the offset of example.
func (s sharing) merge(p Problem, example *report) {
	p.Partition, p.Offset = lease.WholeTopic, lease.NoProgress
	if s.partitions() == 1 {
		p.Topic, p.Partition, p.Client, p.Offset = example.key.Topic, example.key.Partition, example.owner.Client, example.Offset
	}
	for _, r := range s {
		r.merged = p
	}
}

// findShared finds the conditions that have a common cause.
func (g *Group) findShared() {
	var failing, postponed, unread, heldBack, letters, outputs sharing
	for _, k := range slices.SortedFunc(maps.Keys(g.reported), lease.CompareKeys) {
		for _, r := range g.reported[k] {
			switch {
			case r.Kind == "dead_lettering":
				letters = append(letters, r)
			case r.Kind == "unread":
				unread = append(unread, r)
			case r.Reason == extension.ReasonAtCapacity:
				heldBack = append(heldBack, r)
			case r.Cause == extension.CauseOutput:
				outputs = append(outputs, r)
			case r.Cause == extension.CausePostponed:
				postponed = append(postponed, r)
			case r.blamesMessage(), r.Cause == extension.CauseUnavailable:
				failing = append(failing, r)
			}
		}
	}
	g.findOutputs(outputs)
	g.findOutages(failing, postponed, unread, heldBack)
	g.findPostponed(postponed)
	if len(letters) > 0 {
		letters.share(g.deadLetters(letters))
	}
}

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

// outageMessages is how many messages must fail, with hardly a success, before they are not blamed.
const outageMessages = 3

// blamelessMessages is how many must fail before it is unlikely that they are a run of bad ones.
const blamelessMessages = 40

// sharing is a set of partitions with their conditions.
type sharing struct {
	keys       []lease.Key
	conditions []Condition
	clients    map[string]bool
}

func (s *sharing) add(k lease.Key, c Condition, client string) {
	if s.clients == nil {
		s.clients = map[string]bool{}
	}
	s.keys, s.conditions, s.clients[client] = append(s.keys, k), append(s.conditions, c), true
}

// where names the partitions and their owners.
func (s *sharing) where() string {
	text := fmt.Sprintf("%d partitions", len(s.keys))
	if len(s.keys) == 1 {
		text = fmt.Sprintf("%s/%d", s.keys[0].Topic, s.keys[0].Partition)
	}
	if len(s.clients) > 3 {
		return fmt.Sprintf("%s on %d workers", text, len(s.clients))
	}
	return text + " on " + strings.Join(slices.Sorted(maps.Keys(s.clients)), ", ")
}

func (s *sharing) since() time.Time {
	return slices.MinFunc(s.conditions, func(a, b Condition) int { return a.Since.Compare(b.Since) }).Since
}

// messages returns how many messages are failing.
func (s *sharing) messages() (n int) {
	for _, c := range s.conditions {
		n += max(c.Failing, 1)
	}
	return n
}

// findShared sets g.shared.
func (g *Group) findShared() {
	var failing, letters, outputs sharing
	for _, k := range slices.SortedFunc(maps.Keys(g.reports.Conditions), compareKeys) {
		_, l, owned := g.w.Owner(k.Topic, k.Partition)
		if !owned || !g.running(g.w.Instance(l.Instance)) {
			continue
		}
		switch c, client := g.reports.Conditions[k], g.w.Instance(l.Instance).Client; {
		case c.Kind == "dead_lettering":
			letters.add(k, c, client)
		case c.Cause == extension.CauseOutage, c.Cause == extension.CauseUnproven, c.Cause == extension.CauseUnavailable:
			failing.add(k, c, client)
		case c.Cause == extension.CauseOutput:
			outputs.add(k, c, client)
		}
	}
	g.findOutputs(&outputs)
	g.shared = map[lease.Key]Problem{}
	share := func(s *sharing, p Problem) {
		p.Partition, p.Offset = lease.WholeTopic, lease.NoProgress
		for _, k := range s.keys {
			g.shared[k] = p
		}
	}
	if g.isOutage(&failing) {
		share(&failing, g.outage(&failing))
	}
	if len(letters.keys) > 0 {
		share(&letters, g.deadLetters(&letters))
	}
}

func compareKeys(a, b lease.Key) int {
	return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
}

// isOutage reports whether there are too many failures to blame the messages.
func (g *Group) isOutage(s *sharing) bool {
	if slices.ContainsFunc(s.conditions, func(c Condition) bool { return c.Cause == extension.CauseUnavailable }) {
		return true
	}
	messages, partitions := s.messages(), 0
	for topic := range g.topics {
		partitions += int(g.w.Partitions(topic))
	}
	return messages >= outageMessages || messages > 1 && len(s.keys) == partitions
}

func (g *Group) outage(s *sharing) Problem {
	has := func(f func(Condition) bool) bool { return slices.ContainsFunc(s.conditions, f) }
	verdict, what, example := "a dependency is probably down", "nearly every call has failed", s.conditions[0]
	const check = " Read the error in the workers' logs, and check what the handler calls and the latest deploy."
	p := Problem{Code: "dependency_down", Severity: Error, Advice: "The messages are probably not at fault." + check}
	if s.messages() < blamelessMessages {
		p.Advice = fmt.Sprintf("The messages may not be at fault, but only %d are failing, and bad ones with no other traffic look the same.", s.messages()) + check
	}
	repeating, letters := g.repeatingLetters(s)
	if letters > 0 {
		verdict, example = "the messages are bad, or a dependency is down", repeating.conditions[0]
		p.Advice = "The workers cannot tell which until other calls succeed. Those dead letters may show what these messages have in common." + check
		if slices.ContainsFunc(repeating.conditions, func(c Condition) bool { return !c.LettersToCallback }) {
			p.Command = "marshal deadletters" + Flag("group", g.name)
		}
	}
	switch {
	case has(func(c Condition) bool { return c.Cause == extension.CauseUnavailable }):
		verdict, what, example.Reason = "a dependency is probably down", "the handler has returned Unavailable", ""
		p.Advice = "The workers' logs have the error. They try again after the delay that the handler asked for, and count no attempts."
	case !has(func(c Condition) bool { return c.Kind != "stalled" }):
		what = "no message has been finished"
		p.Advice = "The messages are probably not at fault. Look for a missing Commit, or take a goroutine dump to see what the application waits for. " +
			"If it may take this long, set StallTimeout higher than that."
	case has(func(c Condition) bool { return c.Cause == extension.CauseUnproven }):
		p.Advice += " Until MaxOutage has passed, these failures do not count as attempts."
	}
	if i := slices.IndexFunc(s.conditions, func(c Condition) bool { return c.Kind == "blocked" }); i >= 0 {
		example = s.conditions[i]
		p.Advice += " Run has given up on some messages. Unless they can become dead letters, restart the workers after the repair."
	}
	p.Text = fmt.Sprintf("%s: %s for %v in %s", verdict, what, seconds(g.now.Sub(s.since())), s.where())
	if example.Reason != "" {
		p.Text += ": " + example.Reason
	}
	if letters > 0 {
		p.Text += "; " + extension.SameLetters(letters)
		if len(repeating.keys) < len(s.keys) || example.Reason == "" {
			p.Text += " as a message of " + repeating.where()
		}
	}
	return p
}

// repeatingLetters returns the partitions of s whose message fails with the error of recent dead letters, and
// how many of those there are at least. Each owner counts its own, and repeats the count for each partition.
func (g *Group) repeatingLetters(s *sharing) (repeating sharing, letters int) {
	byOwner := map[lease.InstanceID]int{}
	for i, k := range s.keys {
		if c := s.conditions[i]; c.Letters > 0 {
			_, l, _ := g.w.Owner(k.Topic, k.Partition)
			repeating.add(k, c, g.w.Instance(l.Instance).Client)
			byOwner[l.Instance] = max(byOwner[l.Instance], c.Letters)
		}
	}
	for _, n := range byOwner {
		letters += n
	}
	return repeating, letters
}

func (g *Group) deadLetters(s *sharing) Problem {
	var perHour, finished float64
	for _, c := range s.conditions {
		perHour += float64(c.PerHour)
		finished += float64(c.PerHour) * 100 / float64(max(c.Percent, 1))
	}
	percent := 100 * perHour / max(finished, 1)
	p := Problem{
		Code: "dead_lettering", Severity: Warning,
		Text: fmt.Sprintf("%.0f%% of the messages are becoming dead letters, %s, in %s: %s", percent, rate(perHour), s.where(), s.conditions[0].Reason),
		Advice: "If the messages are not at fault, pause the topic until the handler works. " +
			"RunOptions.MaxOutage keeps an outage from making dead letters.",
	}
	if percent >= 50 {
		p.Severity = Error
	}
	if slices.ContainsFunc(s.conditions, func(c Condition) bool { return c.Cause != extension.CauseCallback }) {
		p.Advice, p.Command = p.Advice+" List the dead letters to see their errors.", "marshal deadletters"+Flag("group", g.name)
	} else {
		p.Advice += " OnDeadLetter has received them, and the workers' logs have the errors."
	}
	return p
}

func rate(perHour float64) string {
	if perHour < 10*3600 {
		return fmt.Sprintf("%.0f per minute", max(perHour/60, 1))
	}
	return fmt.Sprintf("%.0f per second", perHour/3600)
}

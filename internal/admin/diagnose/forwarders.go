package diagnose

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/kafka-marshal/marshal/internal/forwarding"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// The user of "marshal forward" has flags and an HTTP service instead of options and a handler. This file finds
// the problems that concern forwarders, and forwarder_advice.go has what to tell their user.

// ForForwarders restates the problems that concern forwarders, and leaves the others as they are.
func (g *Group) ForForwarders(problems []Problem) []Problem {
	if len(g.reports.Forwarders) == 0 {
		return problems
	}
	isOther := func(in *lease.Instance) bool { return !g.reports.Forwarders[in.ID] }
	for i := range problems {
		p := &problems[i]
		sources := g.sourcesOf(*p)
		members := g.concerned(*p, sources)
		switch _, ours := sources.split(func(r *report) bool { return isOther(r.owner) }); {
		case len(members) > 0 && !slices.ContainsFunc(members, isOther):
			g.retell(p, ours)
			p.Advice = cmp.Or(g.forwarderAdvice(*p, ours, members[0]), forwarderWords(p.Advice))
		case len(ours) > 0: // library workers share the problem
			p.Advice += " For the forwarders: " + g.forwarderAdvice(*p, ours, ours[0].owner)
		}
	}
	return problems
}

// unconnected reports a forwarder that cannot connect to its service, unless the conditions of its partitions do.
func (g *Group) unconnected(in *lease.Instance) Problem {
	noConnection := forwarding.Fault{Kind: forwarding.NoConnection}
	for k := range g.w.HeldBy(in.ID) {
		if sharing(g.reported[k]).has(func(r *report) bool { return r.Fault == noConnection }) {
			return Problem{}
		}
	}
	state := " owns nothing, and takes its share once its service answers"
	if g.w.HeldCount(in.ID) > 0 {
		state = " keeps its partitions for now"
	}
	return Problem{
		Code: "dependency_down", Severity: Error, Text: noConnection.String() + ": " + in.Client + state,
		Advice: strings.TrimSpace(faultAdvice(noConnection) +
			" If the service answers only POST, make it answer other methods with any status. " + g.handoverAdvice(in)),
	}
}

// handoverAdvice says what becomes of the partitions of a forwarder that has left its topics to the other members.
func (g *Group) handoverAdvice(in *lease.Instance) string {
	if !g.reports.Unconnected[in.ID] || subscribes(in, "") || g.w.HeldCount(in.ID) == 0 {
		return ""
	}
	return "After a minute, it hands its partitions to the other members. It keeps any with a message that may have crashed " +
		"another forwarder's service too. If its service will not return, stop the forwarder or drain it."
}

// sourcesOf returns the conditions that have led to p.
func (g *Group) sourcesOf(p Problem) (sources sharing) {
	keys := []lease.Key{{Topic: p.Topic, Partition: p.Partition}}
	if p.Topic == "" {
		keys = slices.SortedFunc(maps.Keys(g.reported), lease.CompareKeys)
	}
	for _, k := range keys {
		for _, r := range g.reported[k] {
			if r.shared == p || r.merged == p || p.Topic != "" && r.hasCode(p.Code) {
				sources = append(sources, r)
			}
		}
	}
	return sources
}

// hasCode reports whether c, a condition that names a message or a limit, can be a problem with that code.
func (c Condition) hasCode(code string) bool {
	switch {
	case c.Cause == extension.CausePostponed:
		return code == "postponed"
	case c.Reason == extension.ReasonAtCapacity:
		return code == "behind"
	}
	return code == c.Kind
}

// concerned returns the members that p is about: those that have reported it, the one that it names, or else
// the subscribers of its topic.
func (g *Group) concerned(p Problem, sources sharing) (members []*lease.Instance) {
	for _, r := range sources {
		members = append(members, r.owner)
	}
	if len(members) > 0 {
		return members
	}
	if _, l, owned := g.w.Owner(p.Topic, p.Partition); owned {
		return []*lease.Instance{g.w.Instance(l.Instance)}
	}
	for in := range g.w.Instances() {
		if in.Status == lease.Alive && (in.Client == p.Client || p.Client == "" && subscribes(in, p.Topic)) {
			members = append(members, in)
		}
	}
	return members
}

// subscribes reports whether a member subscribes to a topic or, if that is empty, to any.
func subscribes(in *lease.Instance, topic string) bool {
	return slices.ContainsFunc(in.Interests, func(i lease.Interest) bool {
		return slices.ContainsFunc(i.Topics, func(t lease.TopicInterest) bool { return topic == "" || t.Topic == topic })
	})
}

// retell corrects the text and the severity of a problem of forwarders alone.
func (g *Group) retell(p *Problem, sources sharing) {
	p.Text = forwarderWords(p.Text)
	waitFor := func(why string, s sharing) {
		p.Text = fmt.Sprintf("%s: messages have waited for %v in %s", why, g.age(s), s.where())
	}
	paused, _ := sources.split(func(r *report) bool { return r.Cause == extension.CauseUnavailable })
	misconfigured, _ := sources.split(func(r *report) bool { return needsOperator(r.Fault) })
	switch {
	case p.Code == "dependency_down" && p.Severity != Error: // requests succeed again
	case p.Code == "dependency_down" && len(paused) > 0:
		why := "the service is unavailable"
		if faults := paused.faults(); len(faults) > 0 && faults[0].Kind != forwarding.Unknown {
			why = faults[0].String()
		}
		waitFor(why, sources)
	case p.Code == "dependency_down" && len(misconfigured)+len(sources.ofKind("throttled")) == len(sources):
		p.Text = strings.Replace(p.Text, "the service is probably down", "the service responds, but accepts hardly any message", 1)
	case p.Code == "dependency_down" && sources.has((*report).timesOut):
		p.Text = mayBeOverloaded.Replace(p.Text)
	case len(misconfigured) > 0 && p.Code != "dependency_down":
		if p.Severity = Error; p.Code == "postponed" && p.Topic == "" { // it is no outage, even if other requests succeed
			fault := misconfigured.faults()[0]
			alike, _ := misconfigured.split(func(r *report) bool { return r.Fault == fault })
			waitFor(fault.String(), alike)
		}
	case p.Code == "maximum_claims", p.Code == "released_after_stall":
		p.Text = "no owner: none of the forwarders can claim it"
	}
}

// timesOut reports whether requests get no answer in time, at the forwarder or at a proxy.
func (r *report) timesOut() bool {
	return r.Kind == "stalled" || r.Fault.Kind == forwarding.TimedOut || strings.HasPrefix(r.Fault.Status, "504")
}

var mayBeOverloaded = strings.NewReplacer(
	"the service is probably down", "the service is overloaded or down",
	"the messages are bad, or the service is down", "the service is overloaded or down, or the messages are bad",
)

// faults returns the distinct faults that s names, that of the most messages first.
func (s sharing) faults() (faults []forwarding.Fault) {
	messages := map[forwarding.Fault]int{}
	for _, r := range s {
		if r.Fault.Kind != "" && messages[r.Fault] == 0 {
			faults = append(faults, r.Fault)
		}
		messages[r.Fault] += r.messages()
	}
	slices.SortStableFunc(faults, func(a, b forwarding.Fault) int { return cmp.Compare(messages[b], messages[a]) })
	return faults
}

// forwarderWords replaces the few words of this package that mean nothing to the user of a forwarder.
func forwarderWords(text string) string { return ownWords.Replace(forwarding.Reword(text)) }

var ownWords = strings.NewReplacer(
	"Run gave up", "the forwarder gave up",
	"the application has", "the forwarder has",
	"a dependency ", "the service ",
	"calls succeed", "requests succeed",
	"every call has", "every request has",
	"wait for a free handler", "wait to be sent",
	"HandOutSuspended", `"delivery is suspended"`,
)

package diagnose

import (
	"cmp"
	"slices"

	"github.com/kafka-marshal/marshal/internal/forwarding"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// considerForwarders notes whether f concerns only forwarders. If so, a fault that waiting cannot cure is an error.
func (g *Group) considerForwarders(f *Finding) {
	members := g.concerned(f)
	f.Forwarders = len(members) > 0 && !slices.ContainsFunc(members, func(m *Member) bool { return !m.Forwarder })
	misconfigured := f.Affected.Select((*Condition).NeedsOperator)
	if !f.Forwarders || len(misconfigured) == 0 || f.Code == DependencyDown {
		return
	}
	if f.Severity = Error; f.Code == Postponed && f.Member == nil { // it is no outage, even if other requests succeed
		fault := misconfigured.Faults()[0]
		f.Case, f.Conditions = Misconfigured, misconfigured.Select(func(c *Condition) bool { return c.Fault == fault })
	}
}

// concerned returns the members that f is about: those that have reported it, the owner of its partition, those with
// the client ID that it names, or else the subscribers of its topic.
func (g *Group) concerned(f *Finding) (members []*Member) {
	switch {
	case !g.hasForwarder, len(f.Affected) > 0: // without a forwarder, the search would be in vain
		return f.Affected.Owners()
	case f.Member != nil && f.Key.Topic != "":
		return []*Member{f.Member}
	}
	for _, m := range g.members {
		if m.Status == lease.Alive && (f.Member != nil && m.Client == f.Member.Client || f.Member == nil && m.Subscribes(f.Key.Topic)) {
			members = append(members, m)
		}
	}
	return members
}

// unconnected reports a forwarder that cannot connect to its service, unless the conditions of its partitions do.
func (g *Group) unconnected(m *Member) *Finding {
	for k := range g.w.HeldBy(m.ID) {
		if g.conditions[k].Has(func(c *Condition) bool { return c.Fault.Kind == forwarding.NoConnection }) {
			return nil
		}
	}
	return &Finding{Code: DependencyDown, Severity: Error}
}

// NeedsOperator reports whether a forwarder's fault lasts until a flag or the service is changed.
func (c *Condition) NeedsOperator() bool {
	switch c.Fault.Kind {
	case forwarding.WrongURLOrCredential, forwarding.AboutTheMessage, forwarding.RejectsNearlyEverything,
		forwarding.ReplyWithoutContentLength, forwarding.EncodedReply:
		return true
	}
	return false
}

// Faults returns the distinct faults of forwarders, that of the most messages first.
func (s Conditions) Faults() (faults []forwarding.Fault) {
	messages := map[forwarding.Fault]int{}
	for _, c := range s {
		if c.Fault.Kind != "" && messages[c.Fault] == 0 {
			faults = append(faults, c.Fault)
		}
		messages[c.Fault] += c.Messages()
	}
	slices.SortStableFunc(faults, func(a, b forwarding.Fault) int { return cmp.Compare(messages[b], messages[a]) })
	return faults
}

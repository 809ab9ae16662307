package diagnose

import (
	"cmp"
	"fmt"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// Members returns the problems of the group's members, including why one owns nothing.
func (g *Group) Members() (problems []Problem) {
	earlier := map[string]*lease.Instance{}
	for in := range g.w.Instances() {
		if in.Status != lease.Alive {
			continue
		}
		if p := cmp.Or(g.drain(in), g.member(in, earlier[in.Client])); p.Code != "" && g.running(in) {
			p.Client, p.Partition, p.Offset = in.Client, lease.WholeTopic, lease.NoProgress
			problems = append(problems, p)
		}
		earlier[in.Client] = in
	}
	for _, notice := range g.reports.Notices {
		problems = append(problems, Problem{Code: "notice", Severity: Warning, Partition: lease.WholeTopic, Offset: lease.NoProgress, Text: notice})
	}
	return problems
}

// member diagnoses a member. earlier is the previous instance with its client ID, or nil.
func (g *Group) member(in, earlier *lease.Instance) Problem {
	switch {
	case earlier != nil && earlier.Renewed > in.FirstJoin:
		return Problem{
			Code: "duplicate_client", Severity: Error,
			Text:   fmt.Sprintf("two processes use the client ID %s, on %s and %s", in.Client, earlier.Host, in.Host),
			Advice: "Give each process its own client ID.",
		}
	case earlier != nil:
		return Problem{
			Code: "awaiting_lease", Severity: Warning,
			Text:   fmt.Sprintf("%s has restarted, but the lease of its previous process lasts another %v", in.Client, seconds(earlier.TTL-g.silence(earlier))),
			Advice: "Wait. A clean shutdown avoids this delay, and FastReclaim shortens it.",
		}
	case g.underused[in.ID].Slowness > 0:
		return g.slowMember(in, g.underused[in.ID])
	case len(in.Interests) == 0 || g.w.HeldCount(in.ID) > 0:
		return Problem{}
	}
	for _, interest := range in.Interests {
		for _, t := range interest.Topics {
			switch s := g.topics[t.Topic]; {
			case s.whole != "" && s.partitioned != "":
				return mixedClaims(t.Topic, s)
			case s.greedy != "":
				return Problem{
					Code: "idle_member", Severity: Info,
					Text:   fmt.Sprintf("%s owns nothing: members with GreedyClaims keep the partitions of %s", in.Client, t.Topic),
					Advice: "Turn GreedyClaims off if the members should share the topic.",
				}
			}
		}
	}
	if _, byLoad := g.underused[in.ID]; byLoad {
		return Problem{
			Code: "idle_member", Severity: Info,
			Text:   in.Client + " owns nothing: BalanceByLoad has found no move to it that would noticeably lower the load of the others",
			Advice: "It takes over when another member stops, or when the load changes.",
		}
	}
	return Problem{
		Code: "idle_member", Severity: Info,
		Text:   in.Client + " owns nothing: there are more members than partitions, or a handover is still under way",
		Advice: "It takes over when another member stops. Add partitions to keep it busy.",
	}
}

// slowMember explains why BalanceByLoad gives a member little or no work.
func (g *Group) slowMember(in *lease.Instance, u policy.Underused) Problem {
	owns := "owns nothing"
	if g.w.HeldCount(in.ID) > 0 {
		owns = "has little work"
	}
	p := Problem{
		Code: "idle_member", Severity: Warning,
		Text: fmt.Sprintf("%s %s: when BalanceByLoad last measured it, its handler took %.1f times as long as another member's",
			in.Client, owns, u.Slowness),
		Advice: "Find out what slowed that worker. It is given a partition from time to time, at growing intervals, " +
			"and gets its share back once it has recovered.",
	}
	if u.OlderClient != "" {
		p.Advice = fmt.Sprintf("Find out what slowed that worker, then restart it. While %s runs an older release, "+
			"a slow worker is tried again only after about an hour.", u.OlderClient)
	}
	return p
}

func mixedClaims(topic string, s subscribers) Problem {
	return Problem{
		Code: "mixed_claims", Severity: Error,
		Text:   fmt.Sprintf("%s claims %s as a whole and %s by partition, so one blocks the other", s.whole, topic, s.partitioned),
		Advice: "Use the same ClaimEntireTopic in the whole group.",
	}
}

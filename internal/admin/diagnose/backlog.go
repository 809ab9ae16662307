package diagnose

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Partitions that are behind for one reason get the same words, so that they are shown together.

// backlogKind is what such partitions have in common.
type backlogKind struct {
	cause     string // what their texts say after the figures
	advice    string // as if their owners had other partitions, and were not new
	forwarder bool
}

// backlogKind reports whether a problem of p is a backlog, and of which kind.
func (g *Group) backlogKind(p Partition, problem Problem) (backlogKind, bool) {
	if problem.Code != "behind" {
		return backlogKind{}, false
	}
	cause, ok := strings.CutPrefix(problem.Text, p.backlog())
	advice := strings.Replace(strings.TrimPrefix(problem.Advice, p.newOwnerAdvice()), addPartitions, addWorkers, 1)
	_, l, _ := g.w.Owner(p.Key.Topic, p.Key.Partition)
	return backlogKind{cause, advice, g.reports.Forwarders[l.Instance]}, ok
}

// lagging is a partition that is behind, and the index of that problem.
type lagging struct {
	Partition
	problem int
}

// shareBacklog gives the problems of several partitions one text and one piece of advice.
func shareBacklog(problems []Problem, all []lagging, kind backlogKind) {
	var total Partition
	for _, p := range all {
		total.End, total.Age = total.End+max(p.Lag(), 0), max(total.Age, p.Age)
	}
	slices.SortStableFunc(all, func(a, b lagging) int { return cmp.Compare(b.Lag(), a.Lag()) })
	text := fmt.Sprintf("in %d partitions, %s%s; %s/%d has the highest lag, %d",
		len(all), total.backlog(), kind.cause, all[0].Key.Topic, all[0].Key.Partition, all[0].Lag())

	advice := kind.advice
	if !slices.ContainsFunc(all, func(p lagging) bool { return strings.Contains(problems[p.problem].Advice, addWorkers) }) {
		advice = strings.Replace(advice, addWorkers, addPartitions, 1) // no owner could be relieved
	}
	if i := slices.IndexFunc(all, func(p lagging) bool { return p.NewOwner }); i >= 0 {
		advice = all[i].newOwnerAdvice() + advice
	}
	for _, p := range all {
		problems[p.problem].Text, problems[p.problem].Advice = text, advice
	}
}

package statuspage

import (
	"slices"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
)

// markPartitions gives each partition the indexes of the problems that affect it. Those include problems
// of its owner and of the whole group, which name no partition.
func markPartitions(partitions []partitionView, problems []marshal.Problem, members []marshal.InstanceState) {
	ofPartition, ofMember := map[partitionID][]int{}, map[string][]int{}
	var ofGroup []int
	for i, p := range problems {
		switch id := (partitionID{p.Topic, p.Partition}); {
		case p.Topic != "":
			ofPartition[id] = append(ofPartition[id], i)
		case p.Severity == diagnose.Info && !isWaitNotice(p):
		case p.Client != "":
			ofMember[p.Client] = append(ofMember[p.Client], i)
		default:
			ofGroup = append(ofGroup, i)
		}
	}
	incomplete := map[string]bool{}
	for _, in := range members {
		incomplete[in.Instance] = in.OmittedConditions > 0
	}
	for n := range partitions {
		p := &partitions[n]
		own := ofPartition[p.partitionID]
		// An owner publishes only so many conditions. Beyond that, any of its partitions may have one.
		omitted := p.condition.Kind == "" && incomplete[p.instance]
		shares := omitted || p.condition.Kind != "" && !slices.ContainsFunc(own, func(i int) bool { return explains(problems[i], p.condition.Kind) })
		p.Problems = slices.Concat(own, ofMember[p.Owner])
		if p.topicPaused {
			p.Problems = append(p.Problems, ofPartition[partitionID{p.Topic, -1}]...)
		}
		for _, i := range ofGroup {
			if affects(problems[i].Code, p, shares) {
				p.Problems = append(p.Problems, i)
			}
		}
		slices.Sort(p.Problems)
		p.Problems = slices.Compact(p.Problems)
	}
}

// explains reports whether a partition's own problem accounts for its condition. If none does, the
// condition has a cause in common with others, and so is part of a problem of the group.
func explains(p marshal.Problem, condition marshal.ConditionKind) bool {
	if hasCode(p, diagnose.RateLimited, diagnose.Delayed, diagnose.Batching, diagnose.Behind) {
		return condition == marshal.ConditionThrottled
	}
	return p.Code == string(condition) || hasCode(p, diagnose.PausedLocally, diagnose.Postponed, diagnose.OwnerDead, diagnose.OwnerParked)
}

// affects reports whether a problem of the group applies to a partition. shares says that the
// partition's condition is part of such a problem.
func affects(code string, p *partitionView, shares bool) bool {
	switch code {
	case lagUnknown:
		return p.isUnmeasured()
	case diagnose.Notice.String():
		return false
	case diagnose.DeadLettering.String():
		return shares && (p.condition.Kind == marshal.ConditionDeadLettering || p.condition.Kind == "")
	}
	return shares && p.condition.Kind != marshal.ConditionDeadLettering
}

package statuspage

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/admin/explain"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// lagUnknown is the code of a problem that only the page has.
const lagUnknown = "lag_unknown"

// shownProblems returns the problems that the page lists, the most severe first, and marks the partitions with them.
func shownProblems(s *marshal.GroupState, partitions []partitionView, waits *waitMemory) []marshal.Problem {
	others := slices.DeleteFunc(slices.Clone(s.Problems), func(p marshal.Problem) bool { return hasCode(p, diagnose.Paused) })
	problems := slices.Concat(others, unmeasured(partitions), pauses(s), unreportedDrains(s))
	slices.SortStableFunc(problems, func(a, b marshal.Problem) int { return diagnose.CompareSeverity(a.Severity, b.Severity) })
	markPartitions(partitions, problems, s.Instances)
	return waits.addNotices(s, partitions, problems)
}

// holds returns the codes of the problems that may need no repair, but keep a partition from advancing or a
// member from working. A group with one does not look healthy.
func holds(s *marshal.GroupState, shown []marshal.Problem) (codes []string) {
	if slices.ContainsFunc(shown, isWaitNotice) {
		codes = append(codes, waitingForApplication)
	}
	return append(codes, codesAmong(slices.Concat(s.Problems, pauses(s)), diagnose.Paused, diagnose.PausedLocally, diagnose.Drained, diagnose.PartitionUnknown)...)
}

// codesAmong returns those of the codes that a notice has.
func codesAmong(problems []marshal.Problem, codes ...diagnose.Code) (found []string) {
	for _, code := range codes {
		if slices.ContainsFunc(problems, func(p marshal.Problem) bool { return p.Severity == diagnose.Info && hasCode(p, code) }) {
			found = append(found, code.String())
		}
	}
	return found
}

func hasCode(p marshal.Problem, codes ...diagnose.Code) bool {
	return slices.ContainsFunc(codes, func(code diagnose.Code) bool { return p.Code == code.String() })
}

// unmeasured reports the partitions that Admin could not check for a backlog.
func unmeasured(partitions []partitionView) []marshal.Problem {
	first, count := "", 0
	for i := range partitions {
		if p := &partitions[i]; p.isUnmeasured() {
			first, count = cmp.Or(first, partitionName(p.Topic, p.Partition)), count+1
		}
	}
	if count == 0 {
		return nil
	}
	text := "the end offset of " + first + " cannot be read"
	if count > 1 {
		text = fmt.Sprintf("the end offsets of %d partitions cannot be read, such as that of %s", count, first)
	}
	return []marshal.Problem{{
		Code: lagUnknown, Severity: diagnose.Warning, Text: text + ", so a backlog would not show",
		Advice: "Check the leaders of the topic's partitions, and that the page's server may describe the topic.",
	}}
}

// isUnmeasured leaves out a partition without an owner, which has a problem anyway and may not exist.
func (p *partitionView) isUnmeasured() bool { return p.Owner != "" && p.End < 0 }

// pauses has one entry for each pause, however many partitions it matches at present. It leaves out the
// pauses of topics that the group has dropped, which hold nothing back.
func pauses(s *marshal.GroupState) (problems []marshal.Problem) {
	dropped := map[string]bool{}
	for _, k := range s.Keys {
		dropped[k.Topic] = k.Dropped
	}
	for _, p := range s.Pauses {
		if dropped[p.Topic] {
			continue
		}
		text := "paused " + explain.Attribution(extension.Control{By: p.By, Reason: p.Reason, Time: p.Since.UnixMilli()}, s.Time)
		if len(p.Except) == 1 {
			text += fmt.Sprint(", except partition ", p.Except[0])
		} else if len(p.Except) > 1 {
			text += fmt.Sprint(", except partitions ", p.Except)
		}
		problems = append(problems, marshal.Problem{
			Code: diagnose.Paused.String(), Severity: diagnose.Info, Topic: p.Topic, Partition: p.Partition, Text: text,
			Command: explain.Command("resume", s.Group, lease.Key{Topic: p.Topic, Partition: p.Partition}),
		})
	}
	return problems
}

// unreportedDrains has an entry for each drain that matches no running member.
func unreportedDrains(s *marshal.GroupState) (problems []marshal.Problem) {
	for _, d := range s.Drains {
		if !slices.ContainsFunc(s.Problems, func(p marshal.Problem) bool { return p.Client == d.Client && hasCode(p, diagnose.Drained) }) {
			problems = append(problems, marshal.Problem{
				Code: diagnose.Drained.String(), Severity: diagnose.Info, Client: d.Client,
				Text:    "drained " + explain.Attribution(extension.Control{By: d.By, Reason: d.Reason, Time: d.Since.UnixMilli()}, s.Time),
				Command: explain.MemberCommand("undrain", s.Group, d.Client),
			})
		}
	}
	return problems
}

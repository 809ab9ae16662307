package statuspage

import (
	"context"

	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
)

// summaryView is what the list shows of a group.
type summaryView struct {
	Members    int      `json:"members"` // the running workers
	Partitions int      `json:"partitions"`
	Owned      int      `json:"owned"`
	Lag        int64    `json:"lag,string"`
	Errors     int      `json:"errors"`
	Warnings   int      `json:"warnings"`
	Holds      []string `json:"holds,omitempty"`
	Notices    []string `json:"notices,omitempty"` // the codes of those that leave it green
	backlog
}

func summarize(ctx context.Context, src source, group string, waits *waitMemory) (summaryView, error) {
	s, err := readState(ctx, src, group)
	if err != nil {
		return summaryView{}, err
	}
	partitions := partitionViews(&s, groupLoad{})
	problems := shownProblems(&s, partitions, waits)
	v := summaryView{Members: running(&s), Partitions: len(partitions), Lag: unknown, Holds: holds(&s, problems), backlog: totalBacklog(partitions)}
	v.Notices = codesAmong(problems, diagnose.Delayed, diagnose.Batching, diagnose.RateLimited, diagnose.Behind)
	for _, p := range partitions {
		if v.Lag = addKnown(v.Lag, p.Lag); p.Owner != "" && p.Expired == 0 {
			v.Owned++
		}
	}
	for _, p := range problems {
		switch p.Severity {
		case diagnose.Error:
			v.Errors++
		case diagnose.Warning:
			v.Warnings++
		}
	}
	return v, nil
}

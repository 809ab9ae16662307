package statuspage

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/control"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
)

const (
	summariesInterval = 10 * time.Second
	maxSummaries      = 200 // further groups are listed by name only
	parallelSummaries = 4
)

// summariesView has a line for each group. It is a feed of its own, so that a group that is slow to
// read does not delay the list of names.
type summariesView struct {
	Groups []summaryView `json:"groups"`
}

type summaryView struct {
	Name       string `json:"name"`
	Status     string `json:"status"` // running, stopped or unreadable
	Members    int    `json:"members"`
	Partitions int    `json:"partitions"`
	Owned      int    `json:"owned"`
	Lag        int64  `json:"lag,string"`
	Errors     int    `json:"errors"`
	Warnings   int    `json:"warnings"`
	backlog
	Letters *lettersView `json:"letters"` // nil until they have been counted
}

func (h *handler) summarizeGroups(ctx context.Context) (summariesView, error) {
	var list groupsView
	if s := h.groups.get(ctx); s.json == nil {
		return summariesView{}, s.err
	} else if err := json.Unmarshal(s.json, &list); err != nil {
		return summariesView{}, err
	}
	ctx = deadletters.WithMemo(ctx)
	groups := make([]summaryView, min(len(list.Names), maxSummaries))
	var wg sync.WaitGroup
	for first := range parallelSummaries {
		wg.Go(func() {
			for i := first; i < len(groups); i += parallelSummaries {
				groups[i] = h.summarize(ctx, list.Names[i])
			}
		})
	}
	wg.Wait()
	h.listedLetters.fill(ctx, h.source, groups)
	return summariesView{groups}, nil
}

func (h *handler) summarize(ctx context.Context, name string) (v summaryView) {
	unreadable := summaryView{Name: name, Status: "unreadable", Members: unknown, Lag: unknown, backlog: unknownBacklog}
	defer func() {
		if recover() != nil { // as in takeSample; the group's own page shows the cause
			v = unreadable
		}
	}()
	s, err := h.source.State(ctx, name)
	if err != nil || s.Unreadable != "" {
		return unreadable
	}
	partitions := partitionViews(&s, groupLoad{})
	v = summaryView{Name: name, Status: "running", Members: running(&s), Partitions: len(partitions), Lag: unknown, backlog: totalBacklog(partitions)}
	if v.Members == 0 {
		v.Status = "stopped"
	}
	for _, p := range partitions {
		if v.Lag = addKnown(v.Lag, p.Lag); p.Owner != "" {
			v.Owned++
		}
	}
	for _, p := range groupProblems(&s) {
		switch p.Severity {
		case "error":
			v.Errors++
		case "warning":
			v.Warnings++
		}
	}
	return v
}

func running(s *marshal.GroupState) (members int) {
	for _, in := range s.Instances {
		if !in.Parked && !in.Overdue && !control.IsCommand(in.Client) {
			members++
		}
	}
	return members
}

// groupProblems returns the problems of a group. If it has stopped, one stands for all of its partitions.
func groupProblems(s *marshal.GroupState) []marshal.Problem {
	lacksWorker := func(p marshal.Problem) bool {
		return slices.Contains([]string{"no_workers", "owner_dead", "owner_parked"}, p.Code)
	}
	worst := slices.IndexFunc(s.Problems, lacksWorker)
	if worst < 0 || running(s) > 0 {
		return s.Problems
	}
	others := slices.DeleteFunc(slices.Clone(s.Problems), lacksWorker)
	workers := slices.DeleteFunc(slices.Clone(s.Instances), func(in marshal.InstanceState) bool { return control.IsCommand(in.Client) })
	stopped := s.Problems[worst]
	stopped.Code, stopped.Topic, stopped.Partition, stopped.Client = "group_stopped", "", -1, ""
	if stopped.Text = "no worker is running"; len(workers) > 0 {
		last := slices.MaxFunc(workers, func(a, b marshal.InstanceState) int { return a.LastHeartbeat.Compare(b.LastHeartbeat) })
		stopped.Text += fmt.Sprintf("; the last heartbeat was %v ago, from %s", max(s.Time.Sub(last.LastHeartbeat), 0).Round(time.Second), last.Client)
	}
	return slices.Insert(others, worst, stopped)
}

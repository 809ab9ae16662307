package statuspage

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
)

// waitingForApplication is the hold of a group that has a wait notice.
const waitingForApplication = "waiting_for_the_application"

func isWait(kind marshal.ConditionKind) bool {
	return kind == marshal.ConditionStalled || kind == marshal.ConditionUnread
}

// isWaitNotice reports whether p is a wait for the application that is not a fault yet. Every hang begins
// as one, but an application that commits in batches looks the same.
func isWaitNotice(p marshal.Problem) bool {
	return p.Severity == diagnose.Info && isWait(marshal.ConditionKind(p.Code))
}

// A waitMemory remembers the waits and failures that owners have reported, until their messages are committed.
// A report ends with its claim or its handler call, the next one takes seconds to appear, and Admin notices a
// message by itself only at diagnose.Patience. So a group would otherwise look healthy after each restart,
// handover or retry. The list and the groups' pages share one waitMemory, so that they agree.
type waitMemory struct {
	mu     sync.Mutex
	groups map[string]map[partitionID]wait // only those that have a wait
}

func newWaitMemory() *waitMemory { return &waitMemory{groups: map[string]map[partitionID]wait{}} }

type wait struct {
	marshal.Condition
	next int64 // the committed offset at the time; only a seek leads to a lower one
}

// update records the waits of a state, and returns those whose messages are still uncommitted.
func (m *waitMemory) update(group string, partitions []partitionView) map[partitionID]wait {
	m.mu.Lock()
	defer m.mu.Unlock()
	waits := map[partitionID]wait{}
	for _, p := range partitions {
		w, known := m.groups[group][p.partitionID]
		if k := p.condition.Kind; isWait(k) || k == marshal.ConditionRetrying || k == marshal.ConditionBlocked {
			w, known = wait{p.condition, p.Next}, true
		}
		if known && p.Lag != 0 && w.next <= p.Next && p.Next <= w.Offset {
			waits[p.partitionID] = w
		}
	}
	delete(m.groups, group)
	if len(waits) > 0 {
		m.groups[group] = waits
	}
	return waits
}

// addNotices adds a notice for each remembered wait that no problem of its partition accounts for.
// The partitions must have been marked.
func (m *waitMemory) addNotices(s *marshal.GroupState, partitions []partitionView, problems []marshal.Problem) []marshal.Problem {
	accountsForWait := func(i int) bool {
		p := problems[i]
		return p.Severity != diagnose.Info || isWaitNotice(p) || hasCode(p, diagnose.Delayed)
	}
	waits := m.update(s.Group, partitions)
	for i := range partitions {
		p := &partitions[i]
		if w, ok := waits[p.partitionID]; ok && !p.Paused && !slices.ContainsFunc(p.Problems, accountsForWait) {
			p.Problems, problems = append(p.Problems, len(problems)), append(problems, w.notice(p, s.Time))
		}
	}
	return problems
}

func (w wait) notice(p *partitionView, now time.Time) marshal.Problem {
	what := "waiting for the application"
	if !isWait(w.Kind) {
		w.Kind, what = marshal.ConditionStalled, "failing"
	}
	return marshal.Problem{
		Code: string(w.Kind), Severity: diagnose.Info, Topic: p.Topic, Partition: p.Partition, Client: p.Owner,
		Text:   fmt.Sprintf("offset %d was %s %v ago, and is not committed yet", w.Offset, what, max(now.Sub(w.Since), 0).Round(time.Second)),
		Advice: "This notice ends with that commit. A restart, a handover or a retry does not show that the application works again.",
	}
}

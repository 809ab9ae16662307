package statuspage

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

func TestGroupListSummarizesEachGroup(t *testing.T) {
	src := newFakeSource(2, 1, 2)
	src.state.Keys[0].Unfinished, src.state.Keys[0].LagTime = 43, time.Minute
	src.state.Keys[1].Unfinished, src.state.Keys[1].LagTime = -1, -1
	src.state.Problems = []marshal.Problem{{Severity: "error"}, {Severity: "warning"}, {Severity: "info"}}
	assert.Equal(t, []summaryView{
		{Name: "a&b #<i>", Status: "unreadable", Members: unknown, Lag: unknown, backlog: unknownBacklog},
		{Name: "billing", Status: "running", Members: 2, Partitions: 2, Owned: 2, Lag: 2052, Errors: 1, Warnings: 1, backlog: backlog{43, 60_000}, Letters: &lettersView{}},
	}, getView[summariesView](t, newHandler(src), "/?data=summaries").Groups)
	assert.Len(t, getView[summariesView](t, newHandler(src, "billing"), "/?data=summaries").Groups, 1)
}

func TestStoppedGroupIsShownAsOneProblem(t *testing.T) {
	src := newFakeSource(1, 1, 3)
	for i, code := range []string{"no_workers", "owner_dead", "owner_dead"} {
		src.state.Problems = append(src.state.Problems, marshal.Problem{Code: code, Severity: "error", Topic: "topic-0", Partition: int32(i)})
	}
	assert.Len(t, getView[stateView](t, newHandler(src), stateURL).Problems, 3, "a worker is running")

	src.state.Instances[0].Overdue = true
	src.state.Instances = append(src.state.Instances, marshal.InstanceState{Client: "marshal-replay-YUTC2JWV", Status: "alive", LastHeartbeat: time.Now().Add(time.Second)})
	assert.Equal(t, "stopped", getView[summariesView](t, newHandler(src, "billing"), "/?data=summaries").Groups[0].Status, "a marshal command must not count as a worker")
	problems := getView[stateView](t, newHandler(src), stateURL).Problems
	require.Len(t, problems, 1)
	assert.Equal(t, "group_stopped", problems[0].Code)
	assert.Contains(t, problems[0].Text, "from worker-0")
}

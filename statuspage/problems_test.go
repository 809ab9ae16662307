package statuspage

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

// marksOf returns the codes of each partition's problems.
func marksOf(v stateView) (marks []string) {
	for _, p := range v.Partitions {
		var codes []string
		for _, i := range p.Problems {
			codes = append(codes, v.Problems[i].Code)
		}
		marks = append(marks, strings.Join(codes, " "))
	}
	return marks
}

func TestCommandDoesNotCountAsAWorker(t *testing.T) {
	src := newFakeSource(1, 1, 3)
	src.state.Instances[0].Overdue = true
	src.state.Instances = append(src.state.Instances, marshal.InstanceState{Client: "marshal-replay-YUTC2JWV", Status: "alive"})
	assert.Zero(t, listed(t, newHandler(src, "billing"))[0].Members)
	assert.Len(t, getView[stateView](t, newHandler(src), stateURL).Members, 1)
}

// Admin merges the problems of several partitions into one, which names none of them.
func TestSharedProblemsMarkTheirPartitions(t *testing.T) {
	for code, fail := range map[string]marshal.Handler{
		"dependency_down": returning(marshal.Unavailable(errHandler, time.Minute)),
		"dead_lettering":  returning(marshal.Permanent(errHandler)),
		"postponed":       returning(marshal.RetryAfter(errHandler, time.Minute)),
		"output_failing":  func(_ context.Context, m *marshal.Message) error { return m.Emit(marshal.Output{Topic: "missing"}) },
	} {
		memnet.SimulateSubtest(t, code, func(t *testing.T) {
			broker := startBroker(t, 1)
			m := startWorker(t, broker, "w1", "billing", func(ctx context.Context, m *marshal.Message) error {
				if m.Offset == 0 {
					return nil
				}
				return fail(ctx, m)
			})
			time.Sleep(5 * time.Second)
			for _, p := range []int32{0, 2, 3} {
				_, err := broker.Fill("pay", p, 50, 10)
				require.NoError(t, err)
			}
			time.Sleep(20 * time.Second)
			v := getView[stateView](t, New(m.Admin()), stateURL)
			require.Len(t, v.Problems, 1)
			assert.Empty(t, v.Problems[0].Partition)
			assert.Equal(t, []string{code, "", code, code}, marksOf(v))
		})
	}
}

func TestProblemsMarkOnlyThePartitionsThatTheyAffect(t *testing.T) {
	outage := marshal.Problem{Code: "dependency_down", Severity: "error", Partition: -1}
	own := func(code, severity string, partition int32) marshal.Problem {
		return marshal.Problem{Code: code, Severity: severity, Topic: "topic-0", Partition: partition}
	}
	report := func(s *marshal.GroupState, kinds ...marshal.ConditionKind) {
		for i, kind := range kinds {
			s.Keys[i].Conditions = []marshal.Condition{{Partition: int32(i), Kind: kind}}
		}
	}
	// worker-0 owns partitions 0 and 2, and worker-1 owns partition 1.
	for name, c := range map[string]struct {
		change       func(*marshal.GroupState)
		marks, holds string
	}{
		"a member's problem": {marks: "hung_member,,hung_member", change: func(s *marshal.GroupState) {
			s.Problems = []marshal.Problem{{Code: "hung_member", Severity: "warning", Client: "worker-0"}}
		}},
		"a notice and a harmless finding": {marks: ",batching,", change: func(s *marshal.GroupState) {
			s.Problems = []marshal.Problem{{Code: "notice", Severity: "warning"}, own("batching", "info", 1)}
		}},
		"conditions beside an outage": {marks: "dependency_down crash_loop,batching,dead_lettering", change: func(s *marshal.GroupState) {
			report(s, marshal.ConditionRetrying, marshal.ConditionThrottled, marshal.ConditionDeadLettering)
			s.Problems = []marshal.Problem{outage, {Code: "dead_lettering", Severity: "warning"}, own("crash_loop", "warning", 0), own("batching", "info", 1)}
		}},
		"omitted conditions": {marks: "dependency_down,,dependency_down", change: func(s *marshal.GroupState) {
			report(s, marshal.ConditionRetrying)
			s.Problems, s.Instances[0].OmittedConditions = []marshal.Problem{outage}, 1
		}},
		"a notice of several partitions": {marks: "unread,unread,", holds: waitingForApplication, change: func(s *marshal.GroupState) {
			report(s, marshal.ConditionUnread, marshal.ConditionUnread)
			s.Problems = []marshal.Problem{{Code: "unread", Severity: "info", Partition: -1}}
		}},
		"an unknown end offset": {marks: ",lag_unknown,", change: func(s *marshal.GroupState) { s.Keys[1].End = -1 }},
		"a paused topic": {marks: "paused,,paused", holds: "paused", change: func(s *marshal.GroupState) {
			s.Pauses = []marshal.PauseState{{Topic: "topic-0", Partition: -1, Except: []int32{1}}}
		}},
		"other holds": {marks: "paused_locally,,partition_unknown", holds: "paused_locally drained partition_unknown", change: func(s *marshal.GroupState) {
			s.Problems = []marshal.Problem{
				{Code: "drained", Severity: "info", Client: "worker-1"}, own("paused_locally", "info", 0), own("partition_unknown", "info", 2),
			}
		}},
		"a drain of a member that has left": {marks: ",,", change: func(s *marshal.GroupState) { s.Drains = []marshal.DrainState{{Client: "gone"}} }},
	} {
		s := newFakeSource(2, 1, 3).state
		c.change(&s)
		v := newStateView(&s, &trend{}, newWaitMemory())
		assert.Equal(t, c.marks, strings.Join(marksOf(v), ","), name)
		assert.Equal(t, c.holds, strings.Join(v.Holds, " "), name)
	}
}

func TestEachPauseAndDrainIsListedOnceWithItsCommand(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		broker := startBroker(t, 1)
		startWorker(t, broker, "w1", "billing", returning(nil))
		leaving := startWorker(t, broker, "w2", "billing", returning(nil))
		time.Sleep(5 * time.Second) // for the workers to share the topic
		admin, by := dialAdmin(t, broker), marshal.ControlOptions{By: "oncall"}
		_, err := admin.Pause(t.Context(), "billing", "pay", marshal.AllPartitions, by)
		require.NoError(t, err)
		_, err = admin.Drain(t.Context(), "billing", "w2", by)
		require.NoError(t, err)
		listedProblems := func() (lines []string) {
			for _, p := range getView[stateView](t, New(admin), stateURL).Problems {
				lines = append(lines, fmt.Sprint(p.Code, ": ", p.Command))
			}
			return lines
		}
		want := []string{"paused: marshal resume -group billing -topic pay", "drained: marshal undrain -group billing -client w2"}
		assert.ElementsMatch(t, want, listedProblems())
		assert.Equal(t, []string{"paused", "drained"}, listed(t, New(admin))[0].Holds)

		broker.Faults().Add(testutil.Fault{Client: leaving.ClientID() + "*", Do: testutil.Cut})
		time.Sleep(time.Minute)
		assert.ElementsMatch(t, want, listedProblems(), "w2 has been evicted")
	})
}

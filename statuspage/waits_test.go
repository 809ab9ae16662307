package statuspage

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

// A viewing is what a group's page and its row in the list have shown.
type viewing struct {
	page, list []string // the colours, without repetitions
	last       stateView
}

// watch looks at every sample of the group "billing" for d.
func watch(t *testing.T, h http.Handler, d time.Duration) (v viewing) {
	colour := func(errors, warnings bool, holds []string) string {
		return []string{"red", "amber", "blue", "green"}[slices.Index([]bool{errors, warnings, len(holds) > 0, true}, true)]
	}
	has := func(severity string) bool {
		return slices.ContainsFunc(v.last.Problems, func(p problemView) bool { return p.Severity == severity })
	}
	for range d / sampleInterval {
		time.Sleep(sampleInterval)
		v.last = getView[stateView](t, h, stateURL)
		row := listed(t, h)[0]
		v.page = slices.Compact(append(v.page, colour(has("error"), has("warning"), v.last.Holds)))
		v.list = slices.Compact(append(v.list, colour(row.Errors > 0, row.Warnings > 0, row.Holds)))
	}
	return v
}

func (v viewing) colours() []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(v.page, v.list))))
}

func TestHungLoopIsNotGreenUntilItsMessagesAreCommitted(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		broker := startBroker(t, 1)
		first := startLoop(t, broker, "w1", hanging(t))
		h := New(dialAdmin(t, broker), "billing")
		time.Sleep(4 * time.Second)
		v := watch(t, h, 3*time.Second)
		assert.Equal(t, []string{"blue"}, v.colours())
		assert.ElementsMatch(t, []string{"stalled", "unread", "unread", "unread"}, marksOf(v.last))

		first.Terminate()
		second := startLoop(t, broker, "w1", hanging(t))
		assert.NotContains(t, watch(t, h, 12*time.Second).colours(), "green", "after a restart")

		third := startLoop(t, broker, "w2", hanging(t))
		second.Terminate()
		v = watch(t, h, 70*time.Second)
		assert.NotContains(t, v.colours(), "green", "after a handover")
		assert.Equal(t, "red", v.page[len(v.page)-1])

		third.Terminate()
		startLoop(t, broker, "w2", committingAfter(0))
		time.Sleep(3 * time.Second)
		assert.Equal(t, []string{"green"}, watch(t, h, sampleInterval).page)
	})
}

// A forwarder behaves like this when its service stops answering. Between the timeout and the report of
// the retries, the owner publishes nothing.
func TestCallThatTimesOutIsNotGreenBeforeItsRetry(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		broker := startBroker(t, 1)
		_, c := startConsumer(t, broker, "w1", "billing")
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		running.Go(func() {
			assert.NoError(t, c.Run(t.Context(), func(ctx context.Context, _ *marshal.Message) error {
				<-ctx.Done()
				return ctx.Err()
			}, marshal.RunOptions{Concurrency: 4, Timeout: 7500 * time.Millisecond})) // a sample falls into the gap
		})
		h := New(dialAdmin(t, broker), "billing")
		time.Sleep(4 * time.Second)
		v := watch(t, h, 15*time.Second)
		assert.Equal(t, []string{"blue", "red"}, v.page)
		assert.NotContains(t, v.list, "green")
	})
}

func TestHealthyLoopStaysGreen(t *testing.T) {
	for name, c := range map[string]struct {
		body    func(*testing.T) func(*marshal.Message)
		every   time.Duration // a message arrives
		backlog int
		colours []string
	}{
		"a commit each second": {func(t *testing.T) func(*marshal.Message) { return committingEvery(t, time.Second) }, 400 * time.Millisecond, 0, []string{"green"}},
		"a slow handler":       {func(*testing.T) func(*marshal.Message) { return committingAfter(2 * time.Second) }, 2100 * time.Millisecond, 0, []string{"green"}},
		"a backlog":            {func(*testing.T) func(*marshal.Message) { return committingAfter(2 * time.Second) }, time.Hour, 100, []string{"green", "amber"}},
	} {
		memnet.SimulateSubtest(t, name, func(t *testing.T) {
			broker := startBroker(t, 0)
			startLoop(t, broker, "w1", c.body(t))
			h := New(dialAdmin(t, broker), "billing")
			time.Sleep(time.Second) // so calls begin and end exactly at the worker's checks, which is the worst case
			for p := range int32(4) {
				_, err := broker.Fill("pay", p, c.backlog, 10)
				require.NoError(t, err)
			}
			produceEvery(t, broker, c.every)
			var colours []string
			for range 2 * time.Minute / sampleInterval {
				v := watch(t, h, sampleInterval)
				require.Equal(t, v.page, v.list)
				if len(v.last.Holds) > 0 { // a backlog can begin as a notice
					require.GreaterOrEqual(t, v.last.LagTime, diagnose.Patience.Milliseconds())
					continue
				}
				colours = slices.Compact(append(colours, v.page...))
			}
			assert.Equal(t, c.colours, colours)
		})
	}
}

func TestLoopThatCommitsInBatchesIsBlueOnlyAtFirst(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		const period = 10 * time.Second
		broker := startBroker(t, 0)
		startLoop(t, broker, "w1", committingEvery(t, period))
		produceEvery(t, broker, 400*time.Millisecond)
		h := New(dialAdmin(t, broker), "billing")
		assert.Equal(t, []string{"blue", "green"}, watch(t, h, 3*period+2*time.Second).colours())
		assert.Equal(t, []string{"green"}, watch(t, h, 2*period).colours())
	})
}

func TestLoopWithLongBatchesHasANoticeButNoWarning(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		const period, batches = 30 * time.Second, 5 // the worker knows the pace after three
		broker := startBroker(t, 0)
		logger, logs := testenv.CaptureLogs(t)
		startLoop(t, broker, "w1", committingEvery(t, period), marshal.WithLogger(logger))
		produceEvery(t, broker, 1300*time.Millisecond)
		h := New(dialAdmin(t, broker), "billing")
		time.Sleep(period/2 + 250*time.Millisecond) // so that no sample coincides with a commit
		atStart := len(logs.Lines())
		for range (batches*period - period/2) / (2 * sampleInterval) {
			time.Sleep(sampleInterval)
			v, allowed := watch(t, h, sampleInterval), []string{"blue", "green"}
			if v.last.LagTime > diagnose.Patience.Milliseconds() {
				allowed = []string{"blue"}
			}
			require.Subset(t, allowed, v.colours(), "with a lag time of %d ms", v.last.LagTime)
		}
		reminders := logs.Count("warning", "is still uncommitted after")
		assert.LessOrEqual(t, reminders, 4*batches, "one for each partition and batch")
		assert.Len(t, logs.Lines(), atStart+reminders)
	})
}

// Such a group is behind whenever it has a lag, and green in between.
func TestLoopThatKeepsUpWithOldMessagesHasNoNotice(t *testing.T) {
	for name, c := range map[string]struct {
		body  func(*testing.T) func(*marshal.Message)
		every time.Duration // a message arrives
	}{
		"a commit each second": {func(t *testing.T) func(*marshal.Message) { return committingEvery(t, time.Second) }, 1700 * time.Millisecond},
		"a slow handler":       {func(*testing.T) func(*marshal.Message) { return committingAfter(2 * time.Second) }, 4700 * time.Millisecond},
	} {
		memnet.SimulateSubtest(t, name, func(t *testing.T) {
			broker := startBroker(t, 0)
			startLoop(t, broker, "w1", c.body(t))
			h := New(dialAdmin(t, broker), "billing")
			time.Sleep(1030 * time.Millisecond) // so that no write, commit or sample coincides with another
			repeat(t, c.every, func() {
				_, err := broker.Produce("pay", 0, testutil.Message{Time: time.Now().Add(-24 * time.Hour)})
				assert.NoError(t, err)
			})
			time.Sleep(30 * time.Millisecond)
			green := 0
			for range 40 {
				v := watch(t, h, sampleInterval)
				require.Empty(t, v.last.Holds)
				if v.last.Partitions[0].Lag == 0 {
					require.Equal(t, []string{"green"}, v.colours())
					green++
				}
			}
			assert.GreaterOrEqual(t, green, 20, "half of the samples")
		})
	}
}

func TestWaitIsRememberedOnlyWhileItsMessageIsUncommitted(t *testing.T) {
	problem := func(code, severity string) func(*marshal.GroupState) {
		return func(s *marshal.GroupState) {
			s.Problems = []marshal.Problem{{Code: code, Severity: severity, Topic: "topic-0"}}
		}
	}
	for name, c := range map[string]struct {
		change func(*marshal.GroupState)
		marks  string
	}{
		"no change":              {func(*marshal.GroupState) {}, "stalled"},
		"an earlier commit":      {func(s *marshal.GroupState) { s.Keys[0].Next = 1005 }, "stalled"},
		"a limit":                {problem("rate_limited", "info"), "rate_limited stalled"},
		"its commit":             {func(s *marshal.GroupState) { s.Keys[0].Next = 1006 }, ""},
		"a seek":                 {func(s *marshal.GroupState) { s.Keys[0].Next = 7 }, ""},
		"another group":          {func(s *marshal.GroupState) { s.Group = "other" }, ""},
		"a pause":                {func(s *marshal.GroupState) { s.Pauses = []marshal.PauseState{{Topic: "topic-0"}} }, "paused"},
		"a postponed message":    {problem("delayed", "info"), "delayed"},
		"a new notice":           {problem("unread", "info"), "unread"},
		"a more serious problem": {problem("retrying", "warning"), "retrying"},
	} {
		s, waits := newFakeSource(1, 1, 1).state, newWaitMemory()
		s.Keys[0].Conditions = []marshal.Condition{{Kind: marshal.ConditionStalled, Offset: 1005}}
		newStateView(&s, &trend{}, waits)
		s.Keys[0].Conditions = nil
		c.change(&s)
		assert.Equal(t, c.marks, strings.Join(marksOf(newStateView(&s, &trend{}, waits)), ","), name)
	}
}

// A re-created topic starts again at the offset that was waiting.
func TestWaitIsForgottenOnceItsPartitionHasNoLag(t *testing.T) {
	m := newWaitMemory()
	require.Len(t, m.update("g", []partitionView{{Lag: 1, condition: marshal.Condition{Kind: marshal.ConditionStalled}}}), 1)
	require.Len(t, m.update("g", []partitionView{{Lag: -1}}), 1)
	assert.Empty(t, m.update("g", []partitionView{{}}))
}

// Both loops commit steadily, and have taken every message. Only the first one's messages are really that old.
func TestSteadyLoopWithALagTimeOf20sIsBlueUnlessTheTimestampsAreOld(t *testing.T) {
	for colour, c := range map[string]struct{ stamped, takes time.Duration }{
		"blue":  {0, 20 * time.Second},
		"green": {20 * time.Second, 2 * time.Second},
	} {
		memnet.SimulateSubtest(t, colour, func(t *testing.T) {
			broker := startBroker(t, 0)
			_, consumer := startConsumer(t, broker, "w1", "billing")
			var running sync.WaitGroup
			t.Cleanup(running.Wait)
			running.Go(func() {
				for msg := range consumer.Messages(t.Context()) {
					running.Go(func() {
						time.Sleep(c.takes)
						_ = msg.Commit() // this fails at the end of the test
					})
				}
			})
			repeat(t, 1900*time.Millisecond, func() {
				_, err := broker.Produce("pay", 0, testutil.Message{Time: time.Now().Add(-c.stamped)})
				assert.NoError(t, err)
			})
			h, notices := New(dialAdmin(t, broker), "billing"), 0
			time.Sleep(35 * time.Second)
			watch(t, h, 5*time.Second)
			for range 10 {
				v := watch(t, h, sampleInterval)
				require.NotEmpty(t, v.last.Problems)
				if v.last.Problems[0].Severity == diagnose.Info { // it is a warning until a heartbeat counts the newest message
					require.Equal(t, []string{colour}, v.colours())
					notices++
				}
			}
			assert.Positive(t, notices)
		})
	}
}

package combine

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

// problems returns what "marshal why" would list for the group.
func (s *fixture) problems() []marshal.Problem {
	state, err := s.admin().State(bg, "g")
	must(s.t, err)
	return state.Problems
}

func TestPostponedMessagesKeepAWorkerHealthyAndHandoversQuick(t *testing.T) {
	withRunAndRunBatch(t, 2, func(t *testing.T, s *fixture) {
		const delay, each = 2 * time.Minute, 300
		s.co = marshal.ConsumerOptions{MaxInFlight: 100, StallTimeout: 5 * time.Second, DrainTimeout: time.Hour, BalanceByLoad: true}
		s.ro = marshal.RunOptions{MaxAttempts: 1, MaxOutage: time.Second, MaxCrashes: 2, DeadLetterTopic: "dlq"}
		s.put(0, each, distinctKey)
		s.put(1, each, distinctKey)
		var handled atomic.Int64
		handler := func(_ context.Context, _ *process, batch []*marshal.Message) error {
			if wait := time.Until(batch[0].Timestamp.Add(delay)); wait > 0 {
				return marshal.Postpone(wait)
			}
			handled.Add(int64(len(batch)))
			return nil
		}
		a := s.start("a", handler)
		time.Sleep(90 * time.Second)
		require.NoError(t, a.c.Healthy())
		problems := s.problems()
		require.Len(t, problems, 2)
		for _, p := range problems {
			assert.Equal(t, "info delayed", p.Severity+" "+p.Code)
			assert.Equal(t, "the handler has postponed messages, and the last is due within a minute; no later message is delivered", p.Text)
		}
		assert.Equal(t, marshal.ConditionThrottled, a.m.State().Keys[0].Conditions[0].Kind, "postponed messages must have a kind of condition that alerts ignore")

		b := s.start("b", handler)
		require.True(t, within(5*time.Second, func() bool { return b.c.GetCurrentLoad() == 1 }))
		began := time.Now()
		a.stop()
		assert.Less(t, time.Since(began), time.Second)
		assert.Zero(t, handled.Load())

		require.True(t, within(time.Minute, func() bool { return s.committed(0)+s.committed(1) == 2*each }))
		assert.EqualValues(t, 2*each, handled.Load())
		assert.Zero(t, b.c.Stats().Retried+s.deadLetters())
		// The owner clears the condition with its next report, which may come after the last commit.
		assert.True(t, within(time.Second, func() bool { return len(s.problems()) == 0 }), "%v", s.problems())
		assert.NotRegexp(t, "(?i)event=Trouble|stall|postpone", s.logText())
	})
}

func TestWhyMentionsRecentDeadLettersThatHadTheSameError(t *testing.T) {
	withFixture(t, 1, func(t *testing.T, s *fixture) {
		s.ro = marshal.RunOptions{MaxAttempts: 2, MaxOutage: time.Hour, DeadLetterTopic: "dlq"}
		p := s.start("a", func(_ context.Context, _ *process, batch []*marshal.Message) error {
			if m := batch[0]; string(m.Key) != "good" {
				return fmt.Errorf("invoice %d: %w", m.Offset, errors.New("no VAT number"))
			}
			return nil
		})
		s.put(0, 30, distinctKey)
		require.True(t, within(time.Minute, func() bool {
			s.put(0, 5, func(int) string { return "good" })
			return s.deadLetters() == 30
		}))
		time.Sleep(time.Second)
		s.put(0, 4, distinctKey)
		time.Sleep(2 * time.Minute)

		const same = "30 recent dead letters had the same error"
		problems := s.problems()
		require.Len(t, problems, 1)
		assert.Equal(t, []string{"dependency_down", "marshal deadletters -group g"}, []string{problems[0].Code, problems[0].Command})
		assert.Contains(t, problems[0].Text, same)
		assert.NotContains(t, problems[0].Text+problems[0].Advice, "probably")
		assert.ErrorContains(t, p.c.Healthy(), same)
		assert.True(t, s.logged(same))
		t.Log(problems, p.c.Healthy())
	})
}

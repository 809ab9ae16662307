package test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// handleUntilCleanup calls Run for the rest of the test.
func handleUntilCleanup(t *testing.T, c *marshal.Consumer, handler marshal.Handler, options marshal.RunOptions) {
	done := make(chan error)
	go func() { done <- c.Run(t.Context(), handler, options) }()
	t.Cleanup(func() { <-done })
}

// awaitProblems waits until the group's problems have exactly these codes. Each code may occur any number of times.
func awaitProblems(t *testing.T, admin *marshal.Admin, codes ...string) (s marshal.GroupState) {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		var err error
		s, err = admin.State(t.Context(), testGroup)
		require.NoError(c, err)
		var found []string
		for _, p := range s.Problems {
			found = append(found, p.Code)
		}
		assert.Equal(c, codes, slices.Compact(found), "%+v", s.Problems)
	}, patience, 100*time.Millisecond)
	return s
}

func TestDiagnosisReportsOneErrorIfTheHandlerFailsEveryMessage(t *testing.T) {
	down := errors.New("connection refused")
	for name, c := range map[string]struct {
		result                  error
		options                 marshal.RunOptions
		code, text, wantCommand string
	}{
		"dead letters": {down, marshal.RunOptions{MaxAttempts: 1, DeadLetterTopic: "dead"}, "dead_lettering", `^100% .* \d+ per (second|minute)`, "marshal deadletters -group " + testGroup},
		"retries":      {down, marshal.RunOptions{}, "dependency_down", "probably down", ""},
		"given up":     {down, marshal.RunOptions{MaxAttempts: 2}, "dependency_down", "probably down", ""},
		"in order":     {down, marshal.RunOptions{Order: marshal.OrderByPartition}, "dependency_down", "probably down", ""},
		"MaxOutage":    {down, marshal.RunOptions{MaxOutage: time.Hour, MaxAttempts: 2, DeadLetterTopic: "dead"}, "dependency_down", "probably down", ""},
		"Unavailable":  {marshal.Unavailable(down, time.Hour), marshal.RunOptions{Concurrency: 1}, "dependency_down", "Unavailable", ""},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t", "dead")
			b.ProduceNumbered("t", 4, 0, 20)
			consumer := b.consumer(b.process("a", testGroup, 10*time.Second), marshal.ConsumerOptions{}, "t")
			handleUntilCleanup(t, consumer, func(context.Context, *marshal.Message) error { return c.result }, c.options)
			admin := b.admin()
			s := awaitProblems(t, admin, c.code)
			require.Len(t, s.Problems, 1)
			p := s.Problems[0]
			assert.Regexp(t, c.text, p.Text)
			assert.Equal(t, []string{"error", c.wantCommand}, []string{p.Severity, p.Command})
		})
	}
}

func TestDiagnosisDoesNotAdviseMoreWorkersIfTheyCannotReduceTheBacklog(t *testing.T) {
	for code, c := range map[string]struct {
		result  error
		options marshal.RunOptions
		command string
	}{
		"hot_key":      {nil, marshal.RunOptions{}, `^marshal peek -topic t -partition 1 -offset \d+$`},
		"rate_limited": {nil, marshal.RunOptions{RateLimit: 2}, "^$"},
		"postponed":    {marshal.RetryAfter(errors.New("quota"), time.Hour), marshal.RunOptions{}, "^marshal peek -topic t -partition 1 -offset 0$"},
	} {
		simulateSubtest(t, code, func(t *testing.T) {
			b := newEnv(t, "t")
			_, err := b.Produce("t", 1, slices.Repeat([]testutil.Message{{Key: []byte("hot"), Time: time.Now().Add(-time.Hour)}}, 5000)...)
			require.NoError(t, err)
			consumer := b.consumer(b.process("a", testGroup, 10*time.Second), marshal.ConsumerOptions{}, "t")
			handleUntilCleanup(t, consumer, func(context.Context, *marshal.Message) error {
				time.Sleep(50 * time.Millisecond)
				return c.result
			}, c.options)
			p := awaitProblems(t, b.admin(), code).Problems[0]
			assert.Regexp(t, c.command, p.Command)
			assert.Equal(t, "warning 1", fmt.Sprint(p.Severity, " ", p.Partition))
			assert.NotContains(t, p.Advice, "add workers")
		})
	}
}

func TestDiagnosisRatesMessagesHeldUncommittedByTheApplicationAsInfo(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 5)
		c := b.consumer(b.process("a", testGroup, 10*time.Second), marshal.ConsumerOptions{}, "t")
		for range 20 {
			<-c.ConsumeChannel()
		}
		for _, p := range awaitProblems(t, b.admin(), "stalled").Problems {
			assert.Equal(t, "info", p.Severity)
			assert.Empty(t, p.Command)
		}
	})
}

package test

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

// The test also checks that the slow worker is later given another try.
func TestBalanceByLoadReportsWhyASlowWorkerOwnsNothing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := loadEnv(t, []float64{100, 100, 100, 100})
		run := marshal.RunOptions{Concurrency: 100, Order: marshal.OrderNone}
		var recovered atomic.Bool
		handler := func(healthy func() bool) func(context.Context, *marshal.Message) error {
			return func(context.Context, *marshal.Message) error {
				if time.Sleep(50 * time.Millisecond); !healthy() {
					time.Sleep(700 * time.Millisecond)
				}
				return nil
			}
		}
		fast := b.runWorker("fast", byLoad, run, handler(func() bool { return true }))
		slow := b.runWorker("slow", byLoad, run, handler(recovered.Load))
		require.Eventually(t, func() bool {
			s, err := fast.m.Admin().State(within(t, patience), testGroup)
			return err == nil && slices.ContainsFunc(s.Problems, func(p marshal.Problem) bool {
				return strings.HasPrefix(p.Text, "slow owns nothing: when BalanceByLoad last measured it")
			})
		}, time.Minute, 100*time.Millisecond, "a problem must state the reason")
		recovered.Store(true)
		require.Eventually(t, func() bool { return claimCount(slow.m) >= 2 }, time.Minute, 100*time.Millisecond, "the recovered worker must get its partitions back")
	})
}

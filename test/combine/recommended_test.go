package combine

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

// useRecommendedOptions sets the options of the README's worker.
func (s *fixture) useRecommendedOptions() {
	s.co.DrainTimeout = 35 * time.Second
	s.ro = marshal.RunOptions{Concurrency: 256, Timeout: 30 * time.Second, MaxOutage: time.Hour, MaxCrashes: 3, DeadLetterTopic: "dlq"}
}

func TestRecommendedOptionsLetSlowHandlersFinish(t *testing.T) {
	for _, how := range []string{"shutdown", "restart", "handover"} {
		for _, work := range []time.Duration{12 * time.Second, 29 * time.Second} {
			t.Run(fmt.Sprint(how, " ", work), func(t *testing.T) {
				withRunAndRunBatch(t, 2, func(t *testing.T, s *fixture) {
					s.useRecommendedOptions()
					s.ro.KeepPartitions = how == "restart"
					s.put(0, 1, distinctKey)
					s.put(1, 1, distinctKey)
					var started atomic.Int64
					handler := func(ctx context.Context, _ *process, batch []*marshal.Message) error {
						started.Add(int64(len(batch)))
						assert.NoError(t, sleep(ctx, work))
						return ctx.Err()
					}
					p := s.start("a", handler)
					require.True(t, within(time.Minute, func() bool { return started.Load() == 2 }))
					if how == "handover" {
						s.start("b", handler)
					} else {
						p.stop()
					}
					require.True(t, within(time.Minute, func() bool { return s.committed(0) == 1 && s.committed(1) == 1 }))
					assert.EqualValues(t, 2, started.Load())
				})
			})
		}
	}
}

// docs/deployment.md derives the grace period from this bound.
func TestAShutdownWithoutKafkaEnds21SecondsAfterItsDrain(t *testing.T) {
	for _, keep := range []bool{false, true} {
		t.Run(fmt.Sprint("keep=", keep), func(t *testing.T) {
			withRunAndRunBatch(t, 1, func(t *testing.T, s *fixture) {
				s.useRecommendedOptions()
				s.ro.KeepPartitions = keep
				s.put(0, 1, distinctKey)
				started, hung := make(chan struct{}), make(chan struct{})
				defer close(hung)
				p := s.start("a", func(context.Context, *process, []*marshal.Message) error {
					close(started)
					<-hung
					return nil
				})
				<-started
				began := time.Now()
				p.kill()
				<-p.done
				assert.LessOrEqual(t, time.Since(began), s.co.DrainTimeout+21*time.Second)
			})
		})
	}
}

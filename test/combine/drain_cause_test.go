package combine

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

func TestDrainTimeoutIsNamedInTheContextCause(t *testing.T) {
	shutDown := func(_ *fixture, p *process) { p.cancel() }
	shutDownWithoutKafka := func(_ *fixture, p *process) { p.kill() }
	handOver := func(s *fixture, _ *process) {
		s.start("b", func(context.Context, *process, []*marshal.Message) error { return nil })
	}
	hooks := &marshal.ClaimHooks{OnRevoked: func(context.Context, *marshal.Claim) error { return nil }}
	for name, c := range map[string]struct {
		drain       func(*fixture, *process)
		keep        bool
		hooks       *marshal.ClaimHooks
		exactlyOnce bool
		want        error
	}{
		"shutdown":                          {drain: shutDown, want: marshal.ErrClaimLost},
		"shutdown with hooks":               {drain: shutDown, hooks: hooks, want: marshal.ErrClaimLost},
		"shutdown with ExactlyOnce":         {drain: shutDown, exactlyOnce: true, want: marshal.ErrClaimLost},
		"shutdown without Kafka":            {drain: shutDownWithoutKafka, want: marshal.ErrClaimLost},
		"handover":                          {drain: handOver, want: marshal.ErrClaimLost},
		"handover with hooks":               {drain: handOver, hooks: hooks, want: marshal.ErrClaimLost},
		"handover with KeepPartitions":      {drain: handOver, keep: true, want: marshal.ErrClaimLost},
		"restart":                           {drain: shutDown, keep: true, want: marshal.ErrTerminated},
		"restart with hooks":                {drain: shutDown, keep: true, hooks: hooks, want: marshal.ErrTerminated},
		"restart with ExactlyOnce":          {drain: shutDown, keep: true, exactlyOnce: true, want: marshal.ErrTerminated},
		"restart with hooks, without Kafka": {drain: shutDownWithoutKafka, keep: true, hooks: hooks, want: marshal.ErrTerminated},
		"restart without Kafka":             {drain: shutDownWithoutKafka, keep: true, want: marshal.ErrClaimLost},
	} {
		t.Run(name, func(t *testing.T) {
			withRunAndRunBatch(t, 2, func(t *testing.T, s *fixture) {
				s.ro.KeepPartitions = c.keep
				s.co = marshal.ConsumerOptions{Hooks: c.hooks, ExactlyOnce: c.exactlyOnce}
				p, causes := startEndlessCalls(s)
				c.drain(s, p)
				cause := <-causes
				assert.ErrorContains(t, cause, "DrainTimeout")
				assert.ErrorIs(t, cause, c.want)
				assert.False(t, s.logged("Terminate(false)"), "the log must not mention a call that the application did not make")
			})
		})
	}
}

func TestTerminateWithoutADrainDoesNotNameDrainTimeout(t *testing.T) {
	withFixture(t, 2, func(t *testing.T, s *fixture) {
		s.put(0, 1, distinctKey)
		m, err := joinGroup(&link{k: s.k}, "a", "a", s)
		require.NoError(t, err)
		defer m.Terminate()
		c, err := m.NewConsumer([]string{"t"}, s.co)
		require.NoError(t, err)
		err = c.Run(bg, func(ctx context.Context, _ *marshal.Message) error {
			go c.Terminate(false)
			<-ctx.Done()
			assert.Equal(t, marshal.ErrTerminated, context.Cause(ctx))
			return ctx.Err()
		}, marshal.RunOptions{KeepPartitions: true})
		assert.ErrorIs(t, err, marshal.ErrTerminated)
	})
}

// startEndlessCalls starts a process and waits until it is handling a message of both partitions. When
// a call's context ends, the call sends the context's cause on the returned channel.
func startEndlessCalls(s *fixture) (*process, <-chan error) {
	s.put(0, 1, distinctKey)
	s.put(1, 1, distinctKey)
	started, causes := make(chan struct{}, 2), make(chan error, 2)
	p := s.start("a", func(ctx context.Context, _ *process, batch []*marshal.Message) error {
		if len(causes) > 0 {
			return nil
		}
		for range batch {
			started <- struct{}{}
		}
		<-ctx.Done()
		causes <- context.Cause(ctx)
		return ctx.Err()
	})
	<-started
	<-started
	time.Sleep(time.Second)
	return p, causes
}

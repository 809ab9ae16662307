package combine

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

// A worker is killed at offset 130. Its successor may repeat calls, but no output.
func TestExactlyOnceRepeatsNoOutputAfterAKill(t *testing.T) {
	withRunAndRunBatch(t, 1, func(t *testing.T, s *fixture) {
		const messages = 200
		s.co.ExactlyOnce = true
		s.ro.Order = marshal.OrderByPartition
		if s.bo != nil {
			s.bo.Size = 10
		}
		s.put(0, messages, distinctKey)
		handler := func(ctx context.Context, p *process, batch []*marshal.Message) error {
			for _, msg := range batch {
				time.Sleep(5 * ms)
				if p.id == "a" && msg.Offset == 130 {
					p.kill()
					<-ctx.Done()
					return ctx.Err()
				}
				if err := msg.Emit(marshal.Output{Topic: "out", Key: msg.Key}); err != nil {
					return err
				}
			}
			return nil
		}
		<-s.start("a", handler).done
		s.start("b", handler)
		require.True(t, within(time.Minute, func() bool { return s.committed(0) == messages }))

		outputs, err := readCommitted(s.k, "out", 1)
		require.NoError(t, err)
		require.Len(t, outputs, messages)
		for i, output := range outputs {
			assert.Equal(t, distinctKey(i), string(output.Key))
		}
		assert.Zero(t, s.deadLetters())
	})
}

package test

import (
	"context"
	"math"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestAnyPositiveMaxBytesMakesProgress(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithTopic("t", 2))
		for i := range int32(10) {
			_, err := b.Fill("t", i%2, 4, 500)
			require.NoError(t, err)
		}
		for _, size := range []int{1, 100, math.MaxInt} {
			expectOffsets(t, b.reader(marshal.ReaderConfig{MaxBytes: size}), 0, 20)
		}
		assert.Len(t, values(t, b.consumer(b.marshaler("a"), marshal.ConsumerOptions{MaxBytes: 1}, "t"), 40), 40)
	})
}

func TestNewReaderContextUsesTheContextOnlyWhileConnecting(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newReaderEnv(t, 3)
		config, log := marshal.ReaderConfig{Brokers: b.Addrs(), Topic: "t"}, marshal.WithLogger(testutil.Logger(t))
		ctx, cancel := context.WithCancel(t.Context())
		r, err := marshal.NewReaderContext(ctx, config, b.network(), log)
		cancel()
		require.NoError(t, err)
		expectOffsets(t, r, 0, 3)
		require.NoError(t, r.Close())

		ctx, cancel = context.WithCancel(t.Context())
		defer cancel()
		silence := b.Faults().Add(testutil.Fault{Client: "marshal-reader", Do: testutil.DelayAnswers, Delay: patience})
		go func() {
			_ = silence.Wait(ctx, 1)
			cancel()
		}()
		_, err = marshal.NewReaderContext(ctx, config, b.network(), log)
		assert.ErrorIs(t, err, context.Canceled)
	})
}

package coordlog

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestIdleTimeoutCountsFromTheLastProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		limited, cancel := WithIdleLimit(t.Context(), time.Minute)
		defer cancel()
		ctx, cancelChild := context.WithCancel(limited)
		defer cancelChild()
		began := time.Now()
		for range 10 {
			time.Sleep(30 * time.Second)
			reportProgress(ctx, Progress{})
		}
		<-ctx.Done()
		assert.Equal(t, 6*time.Minute, time.Since(began))
		assert.Equal(t, context.DeadlineExceeded, ctx.Err())
		assert.Equal(t, context.DeadlineExceeded, context.Cause(ctx))

		cancelled, cancel := WithIdleLimit(t.Context(), time.Minute)
		cancel()
		assert.Equal(t, context.Canceled, cancelled.Err())
	})
}

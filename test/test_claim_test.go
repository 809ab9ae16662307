package test

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

// exercise calls each method of a claim, and describes the results.
func exercise(ctx context.Context, c *marshal.Claim) (results []string) {
	note := func(what string, err error) {
		draining := false
		select {
		case <-c.Draining():
			draining = true
		default:
		}
		results = append(results, fmt.Sprintf("%s: %v; draining %t; context %v", what, err, draining, context.Cause(c.Context())))
	}
	var none context.Context
	note("without a context", c.Progress(none, 5))
	note("forward", c.Progress(ctx, 5))
	note("again", c.Progress(ctx, 5))
	note("back", c.Progress(ctx, 4))
	note("release too low", c.Release(ctx, 4))
	note("release", c.Release(ctx, -1))
	note("second release", c.Release(ctx, -1))
	for _, err := range c.Messages(ctx) {
		note("message", err)
	}
	note("after the end", c.Progress(ctx, 6))
	return results
}

func TestNewTestClaimBehavesLikeARealClaim(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		for _, partition := range []int32{0, -1} {
			actual, err := m.Claim(t.Context(), "t", partition)
			require.NoError(t, err)
			standIn := marshal.NewTestClaim("t", partition, actual.Start, actual.Token())
			assert.Equal(t, actual.Token(), standIn.Token())
			assert.Equal(t, exercise(t.Context(), actual), exercise(t.Context(), standIn))
		}
	})
}

func TestNewTestClaimMessagesReturnsAnError(t *testing.T) {
	var errs []error
	for m, err := range marshal.NewTestClaim("t", 0, 0, 1).Messages(t.Context()) {
		assert.Nil(t, m)
		errs = append(errs, err)
	}
	require.Len(t, errs, 1)
	assert.ErrorContains(t, errs[0], "NewTestMessage")
}

func TestNewTestClaimCanBeReleasedWithItsOwnContext(t *testing.T) {
	c := marshal.NewTestClaim("t", 0, 0, 1)
	assert.NoError(t, c.Release(c.Context(), 3))
	assert.ErrorIs(t, context.Cause(c.Context()), marshal.ErrClaimLost)
}

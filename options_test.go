package marshal

import (
	"testing"
	"time"

	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOptionsHaveDefaultsAndRejectInvalidLeases(t *testing.T) {
	s, err := newSettings(nil)
	require.NoError(t, err)
	assert.Equal(t, LeaseTTL, s.ttl)
	assert.Equal(t, HeartbeatInterval, s.heartbeat)
	assert.Equal(t, MarshalTopic, s.topic)
	assert.Same(t, logrus.StandardLogger(), s.log)
	assert.Equal(t, "__marshal", MarshalTopic)
	for _, c := range []struct{ ttl, beat, want time.Duration }{
		{5 * time.Second, 0, time.Second}, {30 * time.Second, 0, HeartbeatInterval}, {30 * time.Second, 6 * time.Second, 6 * time.Second},
		{300 * time.Millisecond, 0, 60 * time.Millisecond}, {0, time.Second, time.Second},
	} {
		s, err := newSettings([]Option{WithLease(c.ttl, c.beat)})
		require.NoError(t, err)
		assert.Equal(t, c.want, s.heartbeat)
	}
	for _, bad := range []Option{
		WithLease(299*time.Millisecond, 0), WithLease(30*time.Second+1, 0), WithLease(10*time.Second, 2*time.Second+1), WithLease(0, -1), WithLogger(nil),
	} {
		_, err := newSettings([]Option{bad})
		assert.Error(t, err)
	}
}

package combine

import (
	"testing"

	"github.com/IBM/sarama"
	"github.com/rcrowley/go-metrics"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// A bubble panics if a goroutine outlives it. This test is here because testutil.VerifyNoLeaks would hide the
// goroutine of sarama's meters.
func TestTerminateLeavesNoGoroutine(t *testing.T) {
	require.False(t, metrics.UseNilMetrics)
	withFixture(t, 1, func(t *testing.T, s *fixture) {
		config := s.k.Config("a")
		cluster, err := marshal.Dial("a", s.k.Addrs(), marshal.WithSaramaConfig(config), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		cluster.Terminate()

		own, err := sarama.NewClient(s.k.Addrs(), config)
		require.NoError(t, err)
		require.NoError(t, own.Close())
	})
}

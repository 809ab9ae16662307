package fetch

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestMetadataIntervalGrowsWithThePartitionCount(t *testing.T) {
	for partitions, want := range map[int]time.Duration{
		0: 10 * time.Second, 2000: 10 * time.Second, 3000: 15 * time.Second, 20_000: 100 * time.Second, math.MaxInt32: 5 * time.Minute,
	} {
		assert.Equal(t, want, ScaledInterval(10*time.Second, partitions), "%d partitions", partitions)
	}
	assert.Equal(t, time.Hour, ScaledInterval(time.Hour, math.MaxInt32))
}

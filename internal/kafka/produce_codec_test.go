package kafka

import (
	"testing"

	"github.com/IBM/sarama"
	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/assert"
)

func TestHighZstdLevelsDoNotUseTheUltraEncoder(t *testing.T) {
	for level, want := range map[int]zstd.EncoderLevel{
		sarama.CompressionLevelDefault: zstd.SpeedDefault,

		1:  zstd.SpeedFastest,
		6:  zstd.SpeedBetterCompression,
		10: zstd.SpeedBestCompression,
		22: zstd.SpeedBestCompression,
	} {
		assert.Equal(t, want, codec{sarama.CompressionZSTD, level}.zstdLevel(), "level %d", level)
	}
}

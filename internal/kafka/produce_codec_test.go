package kafka

import (
	"bytes"
	"io"
	"math/rand/v2"
	"testing"

	"github.com/IBM/sarama"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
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

// A message that its producer could compress to fit a topic must also fit as a dead letter.
func TestLZ4LevelsCompressAsWellAsInOtherClients(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	text := make([]byte, 16<<10)
	for i := range text {
		text[i] = "ACGT"[random.IntN(4)]
	}
	// The sizes are those of liblz4 1.10.0, from `lz4 -B4 -LEVEL <text | wc -c`. Level 1 must match its level 2, the
	// lowest of high compression.
	for level, want := range map[int]int{1: 9151, 3: 9424, 8: 7958, 17: 7704} {
		e, err := codec{sarama.CompressionLZ4, level}.newEncoder(1 << 20)
		require.NoError(t, err)
		packed, err := e.appendPacked(nil, text)
		require.NoError(t, err)
		assert.LessOrEqual(t, len(packed), want, "level %d", level)
		unpacked, err := io.ReadAll(lz4.NewReader(bytes.NewReader(packed)))
		require.NoError(t, err)
		assert.Equal(t, text, unpacked, "level %d", level)
	}
}

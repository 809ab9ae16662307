package main

import (
	"encoding/binary"
	"slices"
	"testing"

	"github.com/segmentio/kafka-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestGeneratedBatchesHaveTheRequestedSizeAndRecords(t *testing.T) {
	for _, c := range []content{{Size: 100, N: 400_000}, {Size: 1024, N: 16_000, Headers: 10}, {Size: 100, N: 4_000, Records: 100}} {
		w := newWriter(c, 3)
		var records int64
		for w.left > 0 {
			batch, n := w.batch(nil)
			if c.Records > 0 {
				assert.EqualValues(t, c.Records, n)
			} else if w.left > 0 {
				assert.Greater(t, len(batch), batchBytes*99/100)
			}
			assert.LessOrEqual(t, len(batch), batchBytes)
			records += int64(n)
			for i := range n {
				length, at := binary.Varint(batch)
				var r kmsg.Record
				require.NoError(t, r.ReadFrom(batch[:at+int(length)]))
				batch = batch[at+int(length):]
				require.Equal(t, i, r.OffsetDelta)
				require.Len(t, r.Value, c.Size)
				require.Len(t, r.Key, keyBytes)
				require.Len(t, r.Headers, c.Headers)
			}
			require.Empty(t, batch)
		}
		assert.Equal(t, c.N/partitions, records)
	}
}

func TestGeneratedKeysKeepTheirPartitionAndAreUniformOrZipf(t *testing.T) {
	const keys, draws = 400, 10_000
	for _, zipf := range []bool{false, true} {
		counts := make([]int, keys)
		for p := range int32(keyedPartitions) {
			w := newWriter(content{Keys: keys, Zipf: zipf}, p)
			for range draws {
				key := keyNumber(w.drawKey())
				require.EqualValues(t, p, key%keyedPartitions)
				counts[key]++
			}
		}
		assert.NotContains(t, counts, 0)
		assert.Equal(t, zipf, slices.Max(counts) > draws/10)
	}
}

func TestHashedKeysMatchTheJavaPartitioner(t *testing.T) {
	for p := range int32(keyedPartitions) {
		w := newWriter(content{Keys: 400, HashedKeys: true}, p)
		for range 1000 {
			require.EqualValues(t, p, kafka.Murmur2Balancer{}.Balance(kafka.Message{Key: w.drawKey()}, 0, 1, 2, 3))
		}
	}
}

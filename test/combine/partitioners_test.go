package combine

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// sampleKeys returns record keys for testing partitioners. The first is the empty key.
func sampleKeys() [][]byte {
	keys := [][]byte{{}}
	for i := range 40 {
		keys = append(keys, fmt.Append(nil, "key-", i))
	}
	for _, key := range []string{"é€", "\xff\xfe\xfd\xfc\xfb", "a", "ab", "abc", strings.Repeat("x", 300)} {
		keys = append(keys, []byte(key))
	}
	return keys
}

// The vectors are what the rd_kafka_msg_partitioner functions of librdkafka 2.16.0 return for sampleKeys and 997
// partitions. Their _random variants return the same, except consistent_random for the empty key.
func TestRecommendedPartitionersMatchLibrdkafka(t *testing.T) {
	for name, c := range map[string]struct {
		advised sarama.PartitionerConstructor
		want    []int32
	}{
		"consistent": {sarama.NewConsistentCRCHashPartitioner, []int32{
			0, 845, 985, 768, 389, 836, 555, 386, 94, 405, 519, 300, 959, 921, 496, 757, 182, 461, 473, 631, 650, 732,
			824, 413, 763, 803, 384, 621, 413, 813, 931, 558, 927, 143, 769, 295, 289, 553, 757, 694, 888, 48, 268, 219,
			103, 331, 572,
		}},
		"murmur2": {sarama.NewMurmur2Partitioner, []int32{
			109, 932, 379, 204, 372, 975, 292, 407, 373, 872, 408, 654, 113, 1, 850, 139, 441, 723, 932, 210, 977, 851,
			578, 562, 309, 122, 993, 991, 479, 725, 466, 13, 163, 191, 599, 798, 612, 653, 390, 325, 224, 224, 670, 104,
			752, 843, 449,
		}},
		"fnv1a": {sarama.NewHashPartitioner, []int32{
			743, 582, 479, 376, 273, 994, 891, 788, 685, 409, 306, 164, 61, 370, 267, 576, 473, 782, 679, 337, 234, 422,
			319, 216, 113, 834, 731, 628, 525, 249, 146, 265, 368, 471, 574, 677, 780, 883, 986, 92, 195, 747, 492, 204,
			444, 72, 47,
		}},
	} {
		assert.Equal(t, c.want, partitionsOf(t, c.advised, 997), name)
	}
}

func TestEmitPartitionsKeysLikeTheRecommendedPartitioners(t *testing.T) {
	const count = 13
	for name, c := range map[string]struct{ set, like sarama.PartitionerConstructor }{
		"none":      {nil, sarama.NewMurmur2Partitioner},
		"hash":      {sarama.NewHashPartitioner, sarama.NewHashPartitioner},
		"reference": {sarama.NewReferenceHashPartitioner, sarama.NewReferenceHashPartitioner},
		"CRC":       {sarama.NewConsistentCRCHashPartitioner, sarama.NewConsistentCRCHashPartitioner},
	} {
		for _, exactlyOnce := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", ExactlyOnce=", exactlyOnce), func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					s := &fixture{t: t, k: testutil.NewCluster(t, testutil.WithTopic("t", 1), testutil.WithTopic("out", count)), began: time.Now()}
					s.ro.Partitioner, s.co.ExactlyOnce = c.set, exactlyOnce
					keys := sampleKeys()
					s.put(0, len(keys), distinctKey)
					s.start("a", func(_ context.Context, _ *process, batch []*marshal.Message) error {
						i := batch[0].Offset
						return batch[0].Emit(marshal.Output{Topic: "out", Key: keys[i], Value: []byte{byte(i)}})
					})
					time.Sleep(5 * time.Second)
					outputs, err := readCommitted(s.k, "out", count)
					must(t, err)
					assert.Len(t, outputs, len(keys))
					got := make([]int32, len(keys))
					for _, r := range outputs {
						got[r.Value[0]] = r.Partition
					}
					assert.Equal(t, partitionsOf(t, c.like, count), got)
				})
			})
		}
	}
}

// partitionsOf returns the partition of each of sampleKeys.
func partitionsOf(t *testing.T, construct sarama.PartitionerConstructor, count int32) (partitions []int32) {
	partitioner := construct("out")
	for _, key := range sampleKeys() {
		partition, err := partitioner.Partition(&sarama.ProducerMessage{Key: sarama.ByteEncoder(key)}, count)
		must(t, err)
		partitions = append(partitions, partition)
	}
	return partitions
}

// Package partitioners checks the advice of docs/migration.md against kafka-go, which only this module requires.
package partitioners

import (
	"fmt"
	"hash/fnv"
	"os"
	"testing"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestTheAdvisedPartitionersMatchKafkaGo(t *testing.T) {
	page, err := os.ReadFile("../../docs/migration.md")
	require.NoError(t, err)
	ownHash := sarama.WithCustomHashFunction(fnv.New32)
	for _, c := range []struct {
		advice   string
		balancer kafka.Balancer
		advised  sarama.PartitionerConstructor
	}{
		{"`Hash` | `sarama.NewHashPartitioner`", &kafka.Hash{}, sarama.NewHashPartitioner},
		{"`ReferenceHash` | `sarama.NewReferenceHashPartitioner`", &kafka.ReferenceHash{}, sarama.NewReferenceHashPartitioner},
		{"`CRC32Balancer` | `sarama.NewConsistentCRCHashPartitioner`", kafka.CRC32Balancer{Consistent: true}, sarama.NewConsistentCRCHashPartitioner},
		{"`Murmur2Balancer` | None", kafka.Murmur2Balancer{}, sarama.NewMurmur2Partitioner}, // the same as Emit's default
		{"`sarama.WithCustomHashFunction`", &kafka.Hash{Hasher: fnv.New32()}, sarama.NewCustomPartitioner(ownHash)},
		{"`sarama.WithAbsFirst` for `ReferenceHash`", &kafka.ReferenceHash{Hasher: fnv.New32()}, sarama.NewCustomPartitioner(ownHash, sarama.WithAbsFirst())},
	} {
		assert.Contains(t, string(page), c.advice)
		partitioner := c.advised("out")
		var partitions []int
		for count := range int32(50) {
			partitions = append(partitions, int(count))
			key := []byte{}
			for i := range 1000 {
				got, err := partitioner.Partition(&sarama.ProducerMessage{Key: sarama.ByteEncoder(key)}, count+1)
				require.NoError(t, err)
				require.Equal(t, c.balancer.Balance(kafka.Message{Key: key}, partitions...), int(got), "%s: key %q", c.advice, key)
				key = fmt.Append(nil, "é", i*i)
			}
		}
	}
}

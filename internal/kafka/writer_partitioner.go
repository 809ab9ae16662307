package kafka

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/IBM/sarama"
)

// ErrPartitioner is the error of a record for which the user's partitioner has not chosen a partition.
var ErrPartitioner = errors.New("the Partitioner has failed")

// Partitioner calls a user's partitioners as sarama does, one for each topic. It is not safe for concurrent
// use, so it must serve a single Writer.
type Partitioner struct {
	construct sarama.PartitionerConstructor
	topics    map[string]sarama.Partitioner
}

// NewPartitioner returns nil, which selects Java's partitioning, if construct is nil.
func NewPartitioner(construct sarama.PartitionerConstructor) *Partitioner {
	if construct == nil {
		return nil
	}
	return &Partitioner{construct: construct, topics: map[string]sarama.Partitioner{}}
}

// choose returns the partition of r. A partitioner that needs no consistency chooses among the usable ones.
//
// The error does not wrap the user's, which could be mistaken for one of this package.
func (p *Partitioner) choose(r *Record, partitions int32, usable func() []int32) (partition int32, err error) {
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("%w: panic: %v", ErrPartitioner, v)
		}
	}()
	user := p.topics[r.Topic]
	if user == nil {
		if user = p.construct(r.Topic); user == nil {
			return 0, fmt.Errorf("%w: its constructor has returned nil", ErrPartitioner)
		}
		p.topics[r.Topic] = user
	}
	m := r.producerMessage()
	var among []int32
	if !requiresConsistency(user, m) {
		if among = usable(); len(among) > 0 {
			partitions = int32(len(among))
		}
	}
	switch partition, err = user.Partition(m, partitions); {
	case err != nil:
		return 0, fmt.Errorf("%w: %s", ErrPartitioner, err.Error())
	case partition < 0 || partition >= partitions:
		return 0, fmt.Errorf("%w: it has returned partition %d, which is not in 0 to %d", ErrPartitioner, partition, partitions-1)
	case len(among) > 0:
		return among[partition], nil
	}
	return partition, nil
}

func requiresConsistency(p sarama.Partitioner, m *sarama.ProducerMessage) bool {
	if dynamic, ok := p.(sarama.DynamicConsistencyPartitioner); ok {
		return dynamic.MessageRequiresConsistency(m)
	}
	return p.RequiresConsistency()
}

// producerMessage returns r as a partitioner expects it. A nil key stays a nil Encoder.
func (r *Record) producerMessage() *sarama.ProducerMessage {
	m := &sarama.ProducerMessage{Topic: r.Topic, Headers: r.Headers, Timestamp: r.Timestamp.Time()}
	if r.Key != nil {
		m.Key = sarama.ByteEncoder(r.Key)
	}
	if r.Value != nil {
		m.Value = sarama.ByteEncoder(r.Value)
	}
	return m
}

// partitionFor returns the partition that Java's producer chooses for a key.
func partitionFor(key []byte, partitions int32) int32 {
	return int32(murmur2(key)&0x7fffffff) % partitions
}

// murmur2 is 32-bit MurmurHash2 with Kafka's seed.
func murmur2(b []byte) uint32 {
	const seed, m = 0x9747b28c, 0x5bd1e995
	h := seed ^ uint32(len(b))
	for ; len(b) >= 4; b = b[4:] {
		k := binary.LittleEndian.Uint32(b) * m
		h = h*m ^ (k^k>>24)*m
	}
	if len(b) > 0 {
		var tail [4]byte
		copy(tail[:], b)
		h = (h ^ binary.LittleEndian.Uint32(tail[:])) * m
	}
	h = (h ^ h>>13) * m
	return h ^ h>>15
}

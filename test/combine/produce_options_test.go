package combine

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// partitionerFunc is a sarama.Partitioner that sees only keys.
type partitionerFunc func(key []byte, partitions int32) (int32, error)

func (f partitionerFunc) construct(string) sarama.Partitioner { return f }

func (partitionerFunc) RequiresConsistency() bool { return true }

func (f partitionerFunc) Partition(m *sarama.ProducerMessage, partitions int32) (int32, error) {
	if m.Key == nil {
		return f(nil, partitions)
	}
	key, err := m.Key.Encode()
	if err != nil {
		return 0, err
	}
	return f(key, partitions)
}

// javaPartition returns the partition that Java's producer chooses for a key.
func javaPartition(key []byte, partitions int) int32 {
	return int32(kgo.StickyKeyPartitioner(nil).ForTopic("").Partition(&kgo.Record{Key: key}, partitions))
}

// Outputs go to the partition that RunOptions.Partitioner chooses, or by default to the one that Java's
// producer would choose. Dead letters are always partitioned as Java's producer does it.
func TestPartitionerAppliesToOutputsButNotDeadLetters(t *testing.T) {
	const n, partitions = 200, 12
	for name, constructor := range map[string]sarama.PartitionerConstructor{
		"default": nil,
		"FNV-1a":  sarama.NewHashPartitioner,
		"CRC-32":  sarama.NewConsistentCRCHashPartitioner,
	} {
		withAndWithoutExactlyOnce(t, name, 1, func(t *testing.T, s *fixture) {
			s.ro = marshal.RunOptions{Partitioner: constructor, DeadLetterTopic: "letters"}
			s.put(0, 2*n, distinctKey)
			s.start("a", s.perMessage(func(m *marshal.Message) error {
				if m.Offset%2 == 1 {
					return marshal.Permanent(errDown)
				}
				return m.Emit(outputOf(m, "wide", 0))
			}))
			s.awaitCommit(2*n, time.Minute)

			outputs, deadLetters := s.read("wide"), s.read("letters")
			require.Equal(t, []int{n, n}, []int{len(outputs), len(deadLetters)})
			for _, r := range outputs {
				want := javaPartition(r.Key, partitions)
				if constructor != nil {
					var err error
					want, err = constructor("wide").Partition(&sarama.ProducerMessage{Key: sarama.ByteEncoder(r.Key)}, partitions)
					must(t, err)
				}
				require.Equal(t, want, r.Partition, "the output of %s", r.Key)
			}
			for _, r := range deadLetters {
				require.Equal(t, javaPartition(r.Key, partitions), r.Partition, "the dead letter of %s", r.Key)
			}
		}, testutil.WithTopic("wide", partitions), testutil.WithTopic("letters", partitions))
	}
}

// The partitioner fails for one output. Only its key waits, and the key's later outputs do not overtake it.
func TestAFailingPartitionerBlocksOnlyOneKey(t *testing.T) {
	const n, bad = 100, 23
	for name, fail := range map[string]func(partitions int32) (int32, error){
		"panic":    func(int32) (int32, error) { panic("no partition") },
		"error":    func(int32) (int32, error) { return 0, errors.New("no partition") },
		"negative": func(int32) (int32, error) { return -1, nil },
		"too high": func(partitions int32) (int32, error) { return partitions, nil },
	} {
		withAndWithoutExactlyOnce(t, name, 1, func(t *testing.T, s *fixture) {
			var fixed atomic.Bool
			s.ro.Partitioner = partitionerFunc(func(key []byte, partitions int32) (int32, error) {
				if string(key) == distinctKey(bad) && !fixed.Load() {
					return fail(partitions)
				}
				return 1, nil
			}).construct
			s.put(0, n, cycle(10))
			p := s.start("a", s.perMessage(func(m *marshal.Message) error {
				output := outputOf(m, "wide", 0)
				output.Key = []byte(distinctKey(int(m.Offset)))
				return m.Emit(output)
			}))
			byInputKey := func() offsetsByKey {
				found := offsetsByKey{}
				for _, r := range s.read("wide") {
					key := cycle(10)(numberIn(r))
					found[key] = append(found[key], numberIn(r))
				}
				return found
			}
			time.Sleep(30 * time.Second)
			due := onceEach(n, cycle(10))
			assert.Equal(t, due.blockedAt(bad), byInputKey())
			s.assertReported(p, bad)

			fixed.Store(true)
			s.awaitCommit(n, 2*time.Minute)
			assert.Equal(t, due, byInputKey())
			p.assertRecovers(t)
		}, testutil.WithTopic("wide", 3))
	}
}

// A partitioner constructor that fails for one topic blocks only the keys that write to that topic.
func TestAFailingPartitionerConstructorBlocksOnlyAffectedKeys(t *testing.T) {
	const n, bad = 100, 93
	for name, fail := range map[string]func() sarama.Partitioner{
		"panic": func() sarama.Partitioner { panic("no partitioner") },
		"nil":   func() sarama.Partitioner { return nil },
	} {
		withAndWithoutExactlyOnce(t, name, 1, func(t *testing.T, s *fixture) {
			s.ro.Partitioner = func(topic string) sarama.Partitioner {
				if topic == "other" {
					return fail()
				}
				return sarama.NewHashPartitioner(topic)
			}
			s.put(0, n, cycle(10))
			p := s.start("a", s.perMessage(func(m *marshal.Message) error {
				if m.Offset == bad {
					return m.Emit(outputOf(m, "other", 0))
				}
				return m.Emit(outputOf(m, "out", 0))
			}))
			time.Sleep(30 * time.Second)
			assert.Equal(t, onceEach(n, cycle(10)).blockedAt(bad), s.outputs("out"))
			s.assertReported(p, bad)
			s.skip(bad)
			s.awaitCommit(n, time.Minute)
		}, testutil.WithTopic("other", 1))
	}
}

// Outputs with timestamps in any order can share a batch, compressed or not. A zero Timestamp means the
// time of sending.
func TestOutputTimestampsArePreserved(t *testing.T) {
	for _, codec := range []sarama.CompressionCodec{sarama.CompressionNone, sarama.CompressionLZ4} {
		withAndWithoutExactlyOnce(t, codec.String(), 1, func(t *testing.T, s *fixture) {
			s.configure = func(c *sarama.Config) { c.Producer.Compression = codec }
			times := []time.Time{
				s.began.Add(-time.Hour), {}, time.UnixMilli(0), s.began.Add(30 * time.Minute), {},
				s.began.AddDate(-20, 0, 0).Add(1234567 * time.Microsecond).In(time.FixedZone("", 3600)),
			}
			s.put(0, 1, distinctKey)
			var emitted atomic.Int64
			s.start("a", s.perMessage(func(m *marshal.Message) (err error) {
				for _, at := range times {
					output := outputOf(m, "out", 100)
					output.Timestamp = at
					err = errors.Join(err, m.Emit(output))
				}
				time.Sleep(2 * time.Second)
				emitted.Store(time.Now().UnixMilli())
				return err
			}))
			s.awaitCommit(1, time.Minute)
			records := s.read("out")
			require.Equal(t, len(times), len(records))
			for i, r := range records {
				if times[i].IsZero() {
					assert.WithinRange(t, r.Timestamp, time.UnixMilli(emitted.Load()), time.Now(), "output %d", i)
				} else {
					assert.Equal(t, times[i].UnixMilli(), r.Timestamp.UnixMilli(), "output %d", i)
				}
			}
		})
	}
}

// An output that waits for the end of a throttle gets its timestamp afterwards.
func TestAThrottledOutputIsTimestampedWhenItIsSent(t *testing.T) {
	withGateway(t, 1, false, func(t *testing.T, s *fixture) {
		s.gateway.setQuota(quota{rate: 50 * kB})
		s.put(0, 3, distinctKey)
		s.startCopying("out", 900*kB)
		require.True(t, within(2*time.Minute, func() bool { return len(s.gateway.sent("out")) == 3 }))
		sent := time.Now()
		require.Greater(t, sent.Sub(s.began), 10*time.Second, "the quota has applied")
		s.awaitCommit(3, time.Minute)
		assert.WithinDuration(t, sent, s.read("out")[2].Timestamp, time.Second)
	})
}

// The broker refuses a timestamp that is more than an hour ahead, wherever it is in the batch.
func TestATimestampTooFarAheadBlocksOnlyItsKey(t *testing.T) {
	const n, bad = 100, 23
	withAndWithoutExactlyOnce(t, "a day", 1, func(t *testing.T, s *fixture) {
		s.put(0, n, cycle(10))
		p := s.start("a", s.perMessage(func(m *marshal.Message) error {
			output := outputOf(m, "out", 0)
			if m.Offset == bad {
				output.Timestamp = s.began.Add(24 * time.Hour)
			}
			return m.Emit(output)
		}))
		time.Sleep(30 * time.Second)
		assert.Equal(t, onceEach(n, cycle(10)).blockedAt(bad), s.outputs("out"))
		assert.Regexp(t, "(?i)timestamp", fmt.Sprint(p.c.Healthy()))
		s.assertReported(p, bad)
	})
}

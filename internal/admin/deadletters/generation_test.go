package deadletters

import (
	"encoding/binary"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/run/deadletter"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// writeTimedDeadLetters writes a dead letter for each of the offsets from 0 to n-1. Its timestamp is
// 1000 plus the offset, in milliseconds.
func (p *planTest) writeTimedDeadLetters(n int64) {
	for offset := range n {
		letter := testutil.Message{Time: time.UnixMilli(1000 + offset)}
		for _, h := range deadletter.Headers(&sarama.ConsumerMessage{Topic: "t", Offset: offset}, deadletter.Failure{Group: "g"}) {
			letter.Headers = append(letter.Headers, kmsg.Header{Key: string(h.Key), Value: h.Value})
		}
		_, err := p.Produce("dead", 0, letter)
		require.NoError(p.t, err)
	}
}

func TestRecreatedPartitionIsDetectedFromTheLastFinishedDeadLetter(t *testing.T) {
	const compacted = 3
	p := newPlanTest(t)
	p.writeTimedDeadLetters(6)
	require.NoError(t, p.DeleteRecords("dead", 0, 1))
	p.OnBatch("dead", 0, func(batch []byte) []byte {
		if binary.BigEndian.Uint64(batch) == compacted {
			return nil
		}
		return batch
	})
	b := p.backlog()
	for name, c := range map[string]struct {
		offset, timestamp int64
		same              bool
	}{
		"the dead letter is still there":      {2, 1002, true},
		"a newer record has its offset":       {2, 1001, false},
		"the partition ends before it":        {6, 2000, false},
		"the partition starts after it":       {0, 1, true},
		"compacted, after an older record":    {compacted, 1003, true},
		"compacted, after only newer records": {compacted, 999, false},
	} {
		same, err := b.hasHeld(testenv.Within(t, testenv.Patience), b.Spans[0], extension.Letter{Offset: c.offset, Timestamp: c.timestamp})
		require.NoError(t, err, name)
		assert.Equal(t, c.same, same, name)
	}
}

// Without a topic ID, a discard records the timestamp of the newest dead letter, even one that it does
// not select. A concurrent replay of such a dead letter would otherwise look like a re-creation of the
// topic.
func TestDiscardWithoutATopicIDRecordsTheNewestDeadLettersTimestamp(t *testing.T) {
	p := newPlanTest(t)
	p.writeTimedDeadLetters(3)
	b := p.backlog()
	b.Spans[0].TopicID = [16]byte{}
	d, err := b.Discards(testenv.Within(t, testenv.Patience), Filter{Offsets: []int64{0}}.Match, "ops", "")
	require.NoError(t, err)
	require.Len(t, d.Records, 1)
	assert.EqualValues(t, 1002, d.Records[0].Newest)
}

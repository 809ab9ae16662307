package deadletters

import (
	"slices"
	"sync/atomic"
	"testing"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/run/deadletter"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/window"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestDiscardCoversNoUnselectedDeadLetter(t *testing.T) {
	p := newPlanTest(t)
	p.produce("a", "junk", "good", "junk")                                           // 0 to 2
	p.writeDeadLetter(&sarama.ConsumerMessage{}, deadletter.Failure{Group: "other"}) // 3
	p.produce("b", "junk", "junk being replayed", "junk", "not this")                // 4 to 7
	p.produce("c", "junk", "replayed", "junk")                                       // 8 to 10
	p.done = []int64{9}
	b := p.backlog()
	b.Requested = extension.IndexLetters(&extension.ReplayRequest{
		LetterTopic: "dead", LetterTopicID: b.Spans[0].TopicID,
		Entries: []extension.ReplayEntry{{LetterOffset: 5}}, Outcomes: []extension.ReplayOutcome{extension.ReplayPending},
	})
	d, err := b.Discards(testenv.Within(t, testenv.Patience), Filter{Error: "junk"}.Match, "ops", "")
	require.NoError(t, err)
	assert.Equal(t, [2]int{7, 1}, [2]int{d.Selected, d.Replaying})
	require.Len(t, d.Records, 1)
	assert.Equal(t, window.Ranges{{From: 0, To: 1}, {From: 2, To: 5}, {From: 6, To: 7}, {From: 8, To: 11}}, d.Records[0].Ranges)
	assert.Equal(t, 6, d.Records[0].Count)
}

// markedRanges implements Marks, which is a group's record of the dead letters that are replayed or
// discarded. It counts the lookups.
type markedRanges struct {
	window.Ranges
	extension.Replays
	lookups int
}

func (m *markedRanges) NextWaiting(l extension.Letter) int64 { m.lookups++; return m.Next(l.Offset) }

func TestReadSkipsLongRunsOfFinishedDeadLetters(t *testing.T) {
	p := newPlanTest(t)
	var letter testutil.Message
	for _, h := range deadletter.Headers(&sarama.ConsumerMessage{Topic: "t"}, deadletter.Failure{Group: "g"}) {
		letter.Headers = append(letter.Headers, kmsg.Header{Key: string(h.Key), Value: h.Value})
	}
	for range 3 {
		_, err := p.Produce("dead", 0, slices.Repeat([]testutil.Message{letter}, minSkip)...)
		require.NoError(t, err)
	}
	var fetches atomic.Int64
	p.OnFetch("dead", 0, func(*kmsg.FetchResponseTopicPartition) { fetches.Add(1) })
	read := func(marked ...window.Range) (offsets []int64) {
		b, marks := p.backlog(), &markedRanges{Ranges: marked}
		b.Marks = marks
		require.NoError(t, b.Read(testenv.Within(t, testenv.Patience), func(w Waiting) bool {
			assert.Zero(t, w.Letter.Gap)
			offsets = append(offsets, w.Letter.Offset)
			return true
		}))
		assert.Less(t, marks.lookups, 10)
		return offsets
	}
	assert.Empty(t, read(window.Range{To: 3 * minSkip}))
	assert.Zero(t, fetches.Load())
	assert.Equal(t, []int64{1200, 2999}, read(window.Range{To: 1200}, window.Range{From: 1201, To: 2999}))
}

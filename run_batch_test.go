package marshal

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/testutil"
)

func TestRunBatchRejectsInvalidArguments(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		h := func(context.Context, []*Message) error { return nil }
		assert.ErrorContains(t, c.RunBatch(t.Context(), nil, BatchOptions{}, RunOptions{}), "RunBatch requires a handler")
		assert.ErrorContains(t, c.RunBatch(t.Context(), h, BatchOptions{}, RunOptions{Concurrency: -1}), "Concurrency is -1")
		err := c.RunBatch(t.Context(), h, BatchOptions{Size: -1, Bytes: -2, Wait: -time.Second}, RunOptions{MaxAttempts: -3})
		for _, problem := range []string{"BatchOptions.Size is -1", "BatchOptions.Bytes is -2", "BatchOptions.Wait is -1s", "MaxAttempts is -3"} {
			assert.ErrorContains(t, err, problem)
		}
		assert.Error(t, BatchOptions{Size: 1_000_001}.Validate())
		assert.Error(t, BatchOptions{Wait: 25 * time.Hour}.Validate())
		assert.NoError(t, BatchOptions{}.Validate())
	})
}

func TestRunBatchSpansClaimsAndEachMessageHasItsToken(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		for _, topic := range []string{"t", "u"} {
			_, err := b.Produce(topic, 0, testutil.Message{Value: []byte(topic)})
			require.NoError(t, err)
		}
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t", "u")
		ctx, stop := context.WithTimeout(t.Context(), patience)
		defer stop()
		var deadLetter *Message
		require.NoError(t, c.RunBatch(ctx, func(_ context.Context, ms []*Message) error {
			tokens, want := map[string]int64{}, map[string]int64{}
			for _, m := range ms {
				tokens[m.Topic] = m.Token()
			}
			for _, p := range c.Stats().Partitions {
				want[p.Topic] = p.Token
			}
			assert.Equal(t, want, tokens)
			ms[1].Topic, ms[1].Value[0] = "changed", '-'
			return fmt.Errorf("insert: %w", BatchErrors{ms[1]: Permanent(errors.New("bad row"))})
		}, BatchOptions{Size: 2, Wait: time.Hour}, RunOptions{OnDeadLetter: func(_ context.Context, m *Message, cause error) error {
			assert.EqualError(t, cause, "bad row")
			deadLetter = m
			stop()
			return nil
		}}))
		require.NotNil(t, deadLetter)
		assert.Equal(t, deadLetter.Topic, string(deadLetter.Value))
		assert.Positive(t, deadLetter.Token())
		assert.EqualValues(t, 1, c.Stats().Handled)
	})
}

func TestBatchErrorsTextIsShortAndDeterministic(t *testing.T) {
	failed := BatchErrors{new(Message): nil}
	assert.EqualError(t, failed, "no message of the batch failed")
	for i := range 1000 {
		failed[NewTestMessage(sarama.ConsumerMessage{Topic: "t", Partition: 2, Offset: int64(7 + i/10)}, 1)] = fmt.Errorf("row %d%s", i, strings.Repeat("x", 5000))
	}
	assert.EqualError(t, failed, "1000 messages of the batch failed, the first at t/2 offset 7: row 0"+strings.Repeat("x", 495))
	assert.EqualError(t, BatchErrors{nil: errors.New("bad row")}, "1 message of the batch failed: /0 offset 0: bad row")
}

func TestBatchErrorsErrIsNilUnlessAMessageFailed(t *testing.T) {
	good, bad := new(Message), new(Message)
	for _, none := range []BatchErrors{nil, {}, {good: nil}, {good: Permanent(nil), bad: nil}} {
		assert.True(t, none.Err() == nil, "%#v", none)
	}
	failed := BatchErrors{good: nil, bad: errors.New("bad row")}
	assert.Equal(t, failed, failed.Err())
}

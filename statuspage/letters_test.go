package statuspage

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
)

const lettersURL = "/?data=letters&group=billing"

func newDeadLetter(offset int64, written time.Time) *marshal.DeadLetter {
	return &marshal.DeadLetter{Record: sarama.ConsumerMessage{Timestamp: written}, Topic: "pay", Partition: 1, Offset: offset, Error: "card 4242"}
}

func TestDeadLetterCountIsTimeLimitedAndBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		src, start := newFakeSource(1, 1, 1), time.Now()
		h := newHandler(src, "billing")
		assert.Zero(t, getView[lettersView](t, h, lettersURL), "there is no dead-letter topic")

		src.letters = []*marshal.DeadLetter{newDeadLetter(9, start), newDeadLetter(3, start.Add(-time.Hour))}
		src.lettersErr = context.DeadlineExceeded
		time.Sleep(lettersInterval)
		want := lettersView{
			HasTopic: true, Count: 2, AtLeast: true, Oldest: start.Add(-time.Hour).UnixMilli(), Partition: "pay/1", Offset: 3,
			Command: "marshal deadletters -group billing",
		}
		assert.Equal(t, want, getView[lettersView](t, h, lettersURL))
		assert.Equal(t, lettersInterval+deadletters.TallyLimit, time.Since(start))
		assert.NotContains(t, get(h, lettersURL).Body.String(), "4242", "the page shows no message contents")

		src.edit(func() { src.lettersErr = errors.New("marshal: not authorized") })
		time.Sleep(lettersRest*deadletters.TallyLimit - lettersInterval)
		assert.Equal(t, want, getView[lettersView](t, h, lettersURL), "a slow count is not repeated soon")
		time.Sleep(lettersInterval)
		assert.Equal(t, "not authorized", getView[lettersView](t, h, lettersURL).Failure)
		assert.Empty(t, get(h, stateURL).Header().Get(errorHeader))

		src.edit(func() { src.lettersErr = nil })
		time.Sleep(lettersRetry - lettersInterval)
		assert.NotEmpty(t, getView[lettersView](t, h, lettersURL).Failure, "a failed count is not repeated soon")
		time.Sleep(lettersInterval)
		assert.False(t, getView[lettersView](t, h, lettersURL).AtLeast)
	})
}

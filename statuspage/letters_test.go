package statuspage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

const lettersURL = "/?data=letters&group=billing"

func TestDeadLetterCountIsTimeLimitedAndBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		src, start := newFakeSource(1, 1, 1), time.Now()
		h := newHandler(src, "billing")
		assert.False(t, getView[lettersView](t, h, lettersURL).HasTopic, "there is no dead-letter topic")

		src.letters = []*marshal.DeadLetter{newDeadLetter(9, start), newDeadLetter(3, start.Add(-time.Hour))}
		src.lettersErr = context.DeadlineExceeded
		time.Sleep(lettersInterval)
		want := lettersView{
			HasTopic: true, Count: 2, AtLeast: true, Oldest: start.Add(-time.Hour).UnixMilli(), Partition: "pay/1", Offset: 3,
			Time: start.Add(lettersInterval + deadletters.TallyLimit).UnixMilli(), Command: "marshal deadletters -group billing",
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

func TestLastDeadLetterCountOutlastsAnOutage(t *testing.T) {
	for cause, do := range map[string]testutil.Effect{"EOF": testutil.Cut, "Kafka did not respond within 2s": testutil.Freeze} {
		memnet.SimulateSubtest(t, cause, func(t *testing.T) {
			broker := startBroker(t, 5)
			startWorker(t, broker, "w1", "billing", returning(marshal.Permanent(errHandler)))
			h := New(dialAdmin(t, broker))
			countAfter := func(d time.Duration) lettersView {
				time.Sleep(d)
				return getView[lettersView](t, h, lettersURL)
			}
			want := countAfter(5 * time.Second)
			require.Equal(t, 20, want.Count)

			fault := broker.Faults().Add(testutil.Fault{Do: do})
			kept := countAfter(lettersInterval)
			assert.True(t, strings.HasSuffix(kept.Failure, cause), kept.Failure)
			assert.NotContains(t, kept.Failure, "deadline")
			want.Failure = kept.Failure
			assert.Equal(t, want, kept)

			fault.Remove()
			assert.Empty(t, countAfter(lettersInterval+deadletters.TallyLimit+time.Millisecond).Failure)
		})
	}
}

func TestTimeoutOfACountIsRecognizedByItsCauses(t *testing.T) {
	const slow = "Kafka did not respond within 2s"
	deadline, closed := context.DeadlineExceeded, &net.OpError{Op: "read", Err: net.ErrClosed}
	for err, want := range map[error]string{
		deadline: slow,
		fmt.Errorf("%w: %w (a hint)", deadline, closed): slow,
		errors.Join(deadline, io.EOF):                   "EOF",
		fmt.Errorf("%w (%w)", io.EOF, deadline):         "EOF",
		fmt.Errorf("a: %w; b: %w", io.EOF, closed):      "a: EOF; b: read: use of closed network connection",
		errors.New("a proxy says: " + deadline.Error()): "a proxy says: context deadline exceeded",
	} {
		assert.Equal(t, want, describeFailure(err, false), err)
	}
	assert.Empty(t, describeFailure(deadline, true), "there was merely too much to read")
}

func TestDeadLettersBecomeAWarningOnceHalfOfTheirTimeIsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		src := newFakeSource(1, 1, 1)
		src.letters, src.lettersErr = []*marshal.DeadLetter{newDeadLetter(3, time.Now())}, nil
		h := newHandler(src, "billing")
		after := func(d time.Duration) lettersView {
			time.Sleep(d)
			return getView[lettersView](t, h, lettersURL)
		}
		denied := after(0)
		assert.Equal(t, lettersView{HasTopic: true, Count: 1, Oldest: denied.Oldest, Partition: "pay/1", Offset: 3, Time: denied.Time, Command: denied.Command}, denied)

		src.edit(func() { src.retention = &marshal.Retention{Time: time.Hour, Bytes: -1} })
		assert.Empty(t, after(lettersInterval).Expiry, "brokers log each request that they deny")
		early := after(lettersRetry)
		assert.Contains(t, early.Expiry, "can expire in 59m27s")
		assert.Nil(t, early.Warning)

		src.edit(func() { src.retention = nil }) // a failure does not hide what is known
		late := after(time.Hour / 2)
		require.NotNil(t, late.Warning)
		assert.Contains(t, late.Warning.Text, "can expire in 29m27s")
		assert.Contains(t, late.Warning.Command, "retention.ms=-1")

		src.edit(func() { src.retention = &marshal.Retention{Time: time.Hour, Bytes: -1} })
		for range 3 {
			time.Sleep(sampleInterval)
			assert.Equal(t, 1, getView[struct{ Groups []struct{ Warnings int } }](t, h, "/?data=summaries").Groups[0].Warnings)
		}

		src.edit(func() { src.retention = &marshal.Retention{Time: -1, Bytes: -1} })
		repaired := after(lettersRetry)
		assert.Nil(t, repaired.Warning)
		assert.Empty(t, repaired.Expiry)
	})
}

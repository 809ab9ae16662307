package start

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/consume/groupoffsets/offsetstest"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/protocol/txn"
	"github.com/kafka-marshal/marshal/internal/window"
)

// exactlyOnceFake extends fake with a checkpoint of t/0, and with a second claim of t/1, which always
// has an open transaction.
type exactlyOnceFake struct {
	*fake
	stored   kafka.Committed
	stableAt time.Time
}

func newExactlyOnceFake() *exactlyOnceFake {
	return &exactlyOnceFake{fake: &fake{group: offsetstest.NewGroup(), leaderEpoch: 1}, stored: kafka.Committed{Offset: -1}}
}

func (f *exactlyOnceFake) commit(id lease.TopicID, next int64, ranges ...window.Range) {
	c := txn.Checkpoint{Next: next, Ranges: ranges, LeaderEpoch: 1, TopicID: id}
	f.group.Update(func(w *lease.World, _ *extension.State, _ bool) []lease.Directive {
		c.Mark = progress.MarkOf(w)
		return nil
	})
	f.stored = kafka.Committed{Offset: next, Metadata: c.Metadata()}
}

func (f *exactlyOnceFake) Pending() ([]Partition, bool) {
	pending, _ := f.fake.Pending()
	return append(pending, Partition{Claim: &fake{}, Key: lease.Key{Topic: "t", Partition: 1}, TopicID: topicID}), false
}

func (f *exactlyOnceFake) FetchStableOffsets(_ context.Context, _ string, cs []kafka.Committed) error {
	for i := range cs {
		if cs[i].Offset, cs[i].Metadata = f.stored.Offset, f.stored.Metadata; cs[i].Partition == 1 || time.Now().Before(f.stableAt) {
			cs[i].Offset, cs[i].Err = -1, kafka.ErrUnstable
		}
	}
	return nil
}

func (f *exactlyOnceFake) run(t *testing.T) {
	s := New(Config{
		Client: f, Host: f, Store: f.store(), Reporter: &f.reports, RetryBackoffMin: time.Millisecond, RetryBackoffMax: time.Minute,
		ExactlyOnce: true, Checkpoints: f,
	})
	go s.RunStarter(t.Context())
	go s.RunResolver(t.Context())
	s.Wake()
}

func TestStartOffsetIncludesTheProgressOfAValidTransactionCheckpoint(t *testing.T) {
	ahead := window.Range{From: 30, To: 40}
	handedOver := func(f *exactlyOnceFake) {
		f.group.Claim(key, topicID, 10, extension.EncodeRanges(1, ranges))
		f.handedOver = true
		f.commit(topicID, 11, ahead)
	}
	begun := func(next int64, epoch int32, ranges ...window.Range) result {
		return result{begun: true, next: next, finished: fetch.Finished{Ranges: ranges, LeaderEpoch: epoch}}
	}
	withdrawing := begun(11, 2, ahead)
	withdrawing.finished.Withdrawing = true
	for name, test := range map[string]struct {
		given func(*exactlyOnceFake)
		want  result
	}{
		"no checkpoint":                    {func(*exactlyOnceFake) {}, result{begun: true, unrecorded: true, next: policyOffset}},
		"overrides the start policy":       {func(f *exactlyOnceFake) { f.commit(topicID, 2) }, begun(2, 0)},
		"merged with the finished ranges":  {handedOver, begun(11, 1, ranges[0], ahead)},
		"behind the recorded offset":       {func(f *exactlyOnceFake) { handedOver(f); f.commit(topicID, 5) }, begun(10, 1, ranges...)},
		"of an earlier topic":              {func(f *exactlyOnceFake) { handedOver(f); f.commit(lease.TopicID{6}, 50) }, begun(10, 1, ranges...)},
		"unreadable":                       {func(f *exactlyOnceFake) { handedOver(f); f.stored.Metadata = "" }, begun(10, 1, ranges...)},
		"after an election":                {func(f *exactlyOnceFake) { handedOver(f); f.leaderEpoch, f.intact = 2, true }, begun(11, 2, ranges[0], ahead)},
		"only the checkpoint is confirmed": {func(f *exactlyOnceFake) { handedOver(f); f.leaderEpoch = 2 }, withdrawing},
		"truncated": {func(f *exactlyOnceFake) {
			handedOver(f)
			f.leaderEpoch, f.intact, f.epochEnd.Offset = 2, true, 35
		}, begun(11, 2, ranges[0], window.Range{From: 30, To: 35})},
		"while the leader does not respond": {func(f *exactlyOnceFake) { handedOver(f); f.leaderEpoch, f.epochEnd.Err = 2, kafka.ErrNotLeader }, result{}},
		"reset, with no recorded offset": {func(f *exactlyOnceFake) {
			f.commit(topicID, 11)
			f.kafka.Set(kafka.Committed{Topic: "t", Offset: 4})
		}, result{sought: true, next: 4}},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newExactlyOnceFake()
			test.given(f)
			f.run(t)
			assert.Equal(t, test.want, f.outcome(), name)
		})
	}
}

func TestAHandoverWaitsForAnOpenTransactionAndNoLonger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newExactlyOnceFake()
		f.group.Claim(key, topicID, 10, "")
		f.commit(topicID, 11)
		f.handedOver, f.stableAt = true, time.Now().Add(time.Minute)
		f.run(t)
		time.Sleep(time.Minute - time.Millisecond)
		assert.Zero(t, f.outcome())
		assert.Contains(t, fmt.Sprint(f.reports.Problem(ProblemKey)), "checkpoint of t [0-1]")
		time.Sleep(time.Millisecond + unstableInterval)
		assert.Equal(t, result{begun: true, next: 11}, f.outcome())
	})
}

package start

import (
	"cmp"
	"context"
	"errors"
	"io"
	"math"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/consume/groupoffsets"
	"github.com/kafka-marshal/marshal/internal/consume/groupoffsets/offsetstest"
	"github.com/kafka-marshal/marshal/internal/event/eventtest"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/window"
)

var (
	key     = lease.Key{Topic: "t"}
	topicID = lease.TopicID{7}
	ranges  = window.Ranges{{From: 12, To: 20}}
)

const policyOffset = 3

// fake is the Host, the Client and the Claim of t/0.
type fake struct {
	kafka   offsetstest.Coordinator
	group   *offsetstest.Group
	reports eventtest.Recorder

	// set before run
	handedOver  bool
	carried     map[int32]Position
	leaderEpoch int32
	intact      bool
	epochEnd    kafka.OffsetResult

	mu      sync.Mutex
	result  result
	reached int32 // of the position at which the claim began
}

// result is what the Starter did with the claim.
type result struct {
	begun, sought, unrecorded bool
	next                      int64
	finished                  fetch.Finished
}

func (f *fake) outcome() result {
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.result
}

func (f *fake) Pending() ([]Partition, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.result.begun || f.result.sought {
		return nil, false
	}
	return []Partition{{Claim: f, Key: key, TopicID: topicID, HandedOver: f.handedOver}}, false
}

func (f *fake) Begin(_ int32, at Position, unrecorded bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.result = result{begun: true, unrecorded: unrecorded, next: at.Next}
	f.reached = at.Reached
	if at.Finished.Ranges != nil || at.Finished.Withdrawing {
		f.result.finished = at.Finished
	}
}

func (f *fake) Seek(_ int32, _ lease.TopicID, next int64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.result = result{sought: true, next: next}
	return true
}

func (f *fake) Carried(id int32) (Position, bool) { at, ok := f.carried[id]; return at, ok }
func (*fake) Orphaned() bool                      { return false }
func (*fake) Fail(int32, int64, error)            {}
func (*fake) StartTime(lease.Key) int64           { return sarama.OffsetOldest }
func (*fake) Settle(context.Context) error        { return nil }
func (*fake) RefreshMetadata()                    {}
func (*fake) RequestTimeout() time.Duration       { return time.Minute }

func (f *fake) PrepareLeader(string, int32, int) {}

func (f *fake) Leader(string, int32) (kafka.Partition, bool) {
	return kafka.Partition{LeaderEpoch: f.leaderEpoch}, true
}

func (*fake) Reinstate(context.Context, []Partition) error { return errors.ErrUnsupported }

func (*fake) Topics(context.Context, ...string) (map[string]kafka.Topic, error) {
	return nil, errors.ErrUnsupported
}

func (*fake) CheckTopicID(context.Context, string, [16]byte) error { return nil }

func (*fake) Serves(context.Context, int32, string, [16]byte, int32) (bool, error) { return true, nil }

// EpochEnds responds that the epoch has no end, unless the test has set an end offset or an error.
func (f *fake) EpochEnds(_ context.Context, parts []kafka.FetchPart) []kafka.EpochEnd {
	end := progress.EpochEnd{Asked: parts[0].LeaderEpoch, Epoch: -1, Offset: cmp.Or(f.epochEnd.Offset, math.MaxInt64)}
	if f.intact {
		end.Epoch = parts[0].LastEpoch
	}
	return []kafka.EpochEnd{{EpochEnd: end, Err: f.epochEnd.Err}}
}

func (*fake) CrossCheck(context.Context, ...string) bool { return false }

func (*fake) OffsetsOrEnd(context.Context, []kafka.OffsetQuery) []kafka.OffsetResult {
	return []kafka.OffsetResult{{Offset: policyOffset}}
}

func (f *fake) store() *groupoffsets.Store {
	return &groupoffsets.Store{Client: &f.kafka, Group: f.group, Reporter: &f.reports, GroupID: "g", ClientID: "a"}
}

func (f *fake) run(t *testing.T) *Starter {
	s := New(Config{Client: f, Host: f, Store: f.store(), Reporter: &f.reports, RetryBackoffMin: time.Millisecond, RetryBackoffMax: time.Second})
	go s.RunStarter(t.Context())
	go s.RunResolver(t.Context())
	s.Wake()
	return s
}

func TestClaimStartsFromTheRecordedOffsetKafkasOffsetOrTheStartPolicy(t *testing.T) {
	recorded := func(f *fake) { f.group.Claim(key, topicID, 10, "") }
	withRanges := func(f *fake) { f.group.Claim(key, topicID, 10, extension.EncodeRanges(1, ranges)) }
	carry := func(f *fake, at Position) { f.carried = map[int32]Position{0: at} }
	for name, test := range map[string]struct {
		given func(*fake)
		want  result
	}{
		"no offset anywhere": {func(*fake) {}, result{begun: true, unrecorded: true, next: policyOffset}},
		"only in Kafka": {func(f *fake) {
			f.kafka.Set(kafka.Committed{Topic: "t", Offset: 8, Metadata: f.store().Metadata(topicID, 1)})
		}, result{begun: true, next: 8}},
		"in the coordination topic": {recorded, result{begun: true, next: 10}},
		"for an earlier topic": {func(f *fake) {
			f.group.Claim(key, lease.TopicID{6}, 10, "")
		}, result{begun: true, unrecorded: true, next: policyOffset}},
		"reset in Kafka": {func(f *fake) {
			recorded(f)
			f.kafka.Set(kafka.Committed{Topic: "t", Offset: 4})
		}, result{sought: true, next: 4}},
		"handed over while the coordinator is down": {func(f *fake) {
			recorded(f)
			f.handedOver = true
			f.kafka.Fail(io.EOF)
		}, result{begun: true, next: 10}},
		"this worker's previous claim was ahead": {func(f *fake) {
			recorded(f)
			carry(f, Position{TopicID: topicID, Next: 11})
		}, result{begun: true, next: 11}},
		"this worker's previous claim was behind": {func(f *fake) {
			recorded(f)
			carry(f, Position{TopicID: topicID, Next: 9})
		}, result{begun: true, next: 10}},
		"this worker's previous claim was withdrawing ranges": {func(f *fake) {
			withRanges(f)
			carry(f, Position{TopicID: topicID, Next: 10, Finished: fetch.Finished{LeaderEpoch: -1, Withdrawing: true}})
		}, result{begun: true, next: 10, finished: fetch.Finished{Ranges: ranges, LeaderEpoch: 1, Withdrawing: true}}},
		"ranges of an earlier leader, which the fetcher checks": {func(f *fake) {
			withRanges(f)
			f.handedOver, f.leaderEpoch = true, 2
		}, result{begun: true, next: 10, finished: fetch.Finished{Ranges: ranges, LeaderEpoch: 1}}},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := &fake{group: offsetstest.NewGroup()}
			test.given(f)
			f.run(t)
			assert.Equal(t, test.want, f.outcome(), name)
		})
	}
}

// After a crash, Kafka's copy is behind the group's offset. Only the group's leader epoch can then show a truncation.
func TestOffsetWithoutATopicIDKeepsItsLeaderEpochIfKafkaHasOne(t *testing.T) {
	const recorded = 3
	for inKafka, want := range map[int32]int32{1: recorded, 0: 0} { // without one, the topic may have been re-created
		synctest.Test(t, func(t *testing.T) {
			f := &fake{group: offsetstest.NewGroup()}
			f.group.ClaimReached(key, lease.TopicID{}, 10, recorded)
			f.kafka.Set(kafka.Committed{Topic: "t", Offset: 8, Reached: inKafka, Metadata: f.store().Metadata(lease.TopicID{}, 1)})
			f.run(t)
			assert.Equal(t, result{begun: true, next: 10}, f.outcome())
			assert.Equal(t, want, f.reached)
		})
	}
}

func TestNoClaimStartsUntilKafkasCommittedOffsetIsKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fake{group: offsetstest.NewGroup()}
		f.group.Claim(key, topicID, 10, "")
		f.kafka.Fail(io.EOF)
		f.run(t)
		<-time.After(time.Minute)
		assert.Zero(t, f.outcome())
		assert.ErrorIs(t, f.reports.Problem(ProblemKey), io.EOF)

		f.kafka.Fail(nil)
		<-time.After(2 * time.Second)
		assert.Equal(t, result{begun: true, next: 10}, f.outcome())
		assert.NoError(t, f.reports.Problem(ProblemKey))
	})
}

func TestAWorkerStandsByUntilTheConsumerGroupHasLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fake{group: offsetstest.NewGroup()}
		f.kafka.SetMembers(kafka.GroupMember{ClientID: "old", Host: "h", Topics: []string{"t"}})
		s := f.run(t)
		assert.Zero(t, f.outcome())
		assert.Equal(t, "old at h", s.Standby("t"))

		f.kafka.Set(kafka.Committed{Topic: "t", Offset: 42})
		f.kafka.SetMembers()
		<-time.After(standbyInterval)
		assert.Equal(t, result{begun: true, next: 42}, f.outcome())
		assert.Empty(t, s.Standby("t"))
	})
}

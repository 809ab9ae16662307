package marshal

import (
	"context"
	"testing"
	"time"

	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/consume/topics"
	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

func TestEventKindNamesAreUniqueAndRoundTrip(t *testing.T) {
	seen := map[string]bool{}
	for k := MemberJoined; k <= BalancingChanged; k++ {
		text, err := k.MarshalText()
		require.NoError(t, err)
		assert.NotContains(t, string(text), "(")
		assert.False(t, seen[string(text)], k)
		seen[string(text)] = true
		var back EventKind
		require.NoError(t, back.UnmarshalText(text))
		assert.Equal(t, k, back)
	}
	assert.Len(t, kindNames, int(BalancingChanged)+1)
	assert.Equal(t, "ClaimStarted", ClaimStarted.String())
	assert.Equal(t, "Trouble", Trouble.String())
	assert.Equal(t, "EventKind(99)", EventKind(99).String())
	assert.Equal(t, "EventKind(-1)", EventKind(-1).String())
	var k EventKind
	assert.ErrorContains(t, k.UnmarshalText([]byte("Nonsense")), "Nonsense")
}

func TestLeavingMemberReportsNoSuspendedDelivery(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		heard := listen(t, m)
		require.NoError(t, m.leave(t.Context()))
		m.cancel() // only one goroutine may call runOnce
		m.wg.Wait()
		m.runOnce() // the loop may run once more before Close ends it
		m.Terminate()
		<-heard.Done
		assert.Len(t, heard.Of(MemberLeft), 1)
		assert.Empty(t, heard.Of(HandOutSuspended))
	})
}

func TestEventsEndWithTheContext(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		m := b.marshaler("a")
		ctx, cancel := context.WithCancel(context.Background())
		events := m.Events(ctx)
		assert.True(t, m.events.HasSubscribers())
		cancel()
		for range events {
			t.Error("received an event after the context ended")
		}
		eventually(t, "the subscription to end", func() bool { return !m.events.HasSubscribers() })
	})
}

func TestEventsReportHowManyEventsAListenerMissed(t *testing.T) {
	m := &Marshaler{closed: make(chan struct{})}
	events := m.Events(t.Context())
	for range event.QueueSize + 10 {
		m.publish(Event{Kind: Trouble})
	}
	for e := range events {
		assert.EqualValues(t, 10, e.Missed)
		assert.False(t, e.Time.IsZero())
		break
	}
	assert.False(t, m.events.HasSubscribers())
}

func TestConsumerEventsAreFilteredByTopicAndClient(t *testing.T) {
	c := &Consumer{m: &Marshaler{clientID: "me"}}
	c.topicSet = topics.New(topics.Config{Names: []string{"t"}})
	for _, x := range []struct {
		e    Event
		want bool
	}{
		{Event{Kind: ClaimStarted, Topic: "t"}, true},
		{Event{Kind: ClaimStarted, Topic: "u"}, false},
		{Event{Kind: TopicChanged, Topic: "u"}, false},
		{Event{Kind: HandOutSuspended}, true},
		{Event{Kind: UpgradeNeeded}, true},
		{Event{Kind: MemberEvicted, Client: "me"}, true},
		{Event{Kind: MemberEvicted, Client: "other"}, false},
		{Event{Kind: MemberJoined, Client: "other"}, false},
		{Event{Kind: ClientIDInUse, Client: "me"}, true},
	} {
		assert.Equal(t, x.want, c.concerns(&x.e), x.e)
	}
}

func TestWithoutListenersAnEventAllocatesNothing(t *testing.T) {
	m := &Marshaler{groupID: "g"}
	cl := &claim{m: m, key: lease.Key{Topic: "t"}}
	assert.Zero(t, testing.AllocsPerRun(100, func() { cl.publish(ClaimStarted, "is ours") }))
}

func TestConsumerReceivesHistoryDiffersAndUpgradeNeededEvents(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		heard := listen(t, m)
		_, own := b.listenedConsumer(t, m, ConsumerOptions{}, "t")
		eventually(t, "claims", func() bool { return len(heard.Of(ClaimStarted)) == 4 })
		m.group.mu.Lock()
		m.group.Emit(logrus.ErrorLevel, event.Event{Kind: event.HistoryDiffers, Text: "the snapshot differs"})
		m.notice(member.Notice{Kind: member.UpgradeNeeded})
		m.group.mu.Unlock()
		own.Wait(t, HistoryDiffers)
		e := own.Wait(t, UpgradeNeeded)
		assert.ErrorIs(t, e.Err, ErrUpgradeNeeded)
		assert.ErrorIs(t, m.Healthy(), ErrUpgradeNeeded)
	})
}

func TestEachKindOfBadCoordinationRecordCausesAForeignRecordEvent(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.SkipAudit = "the test writes foreign records"
		m := b.marshaler("a")
		heard := listen(t, m)
		b.AppendRecords([]byte("nonsense"), []byte("more nonsense"), testenv.ForeignHeartbeat(), testenv.ForeignHeartbeat())
		b.forgeNext(m, func(f *testenv.FakeMember) {
			f.Seq += 1000
			f.Heartbeat()
		})
		heard.WaitText(t, ForeignRecord, "names this process")
		heard.WaitText(t, ForeignRecord, "has never joined")
		heard.WaitText(t, ForeignRecord, "cannot be read")
		assert.Len(t, heard.Of(ForeignRecord), 3, "repeats of one kind must still be suppressed")
		_ = m.Close(within(t, time.Millisecond)) // the group would ignore the member's Leave, whose sequence number is below the forged record's
	})
}

package main

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// newFixedGroup returns a deadLetterGroup that has finished some messages, and whose bug has been fixed since.
func newFixedGroup(t *testing.T, settings map[string]string, messages string) *deadLetterGroup {
	cluster := testutil.NewCluster(t, testutil.WithTopic("dead", 1))
	require.NoError(t, cluster.CreateTopic("orders", 1, settings))
	s := &deadLetterGroup{fleet: &fleet{t, cluster}, options: marshal.RunOptions{DeadLetterTopic: "dead"}}
	s.start()
	s.produce(messages)
	s.waitForCommit(int64(len(strings.Fields(messages))))
	s.fixed.Store(true)
	return s
}

func (f *fleet) deny(key kmsg.Key, topic string) *kfake.FaultHandle {
	fault := kfake.Fault{Keys: []kmsg.Key{key}, Topic: topic, Err: kerr.TopicAuthorizationFailed, Count: -1}
	if key == kmsg.DescribeConfigs {
		fault.Topic, fault.Resource = "", topic
	}
	return f.Kfake().Fault(fault)
}

func TestReplayLeavesOutTheSupersededMessagesOfACompactedTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newFixedGroup(t, map[string]string{"cleanup.policy": "compact,delete"}, "expired=bug a=bug b=bug c=bug last=bug a=ok b=ok c=ok")
		denial := s.deny(kmsg.Fetch, "orders")
		assert.Contains(t, s.fails(3, "replay"), "-force")
		denial.Remove()

		require.NoError(t, s.DeleteRecords("orders", 0, 1))
		const leftOut = `  3 superseded by .*, and left out because the topic is compacted\n  1 possibly superseded, and left out because`
		assert.Regexp(t, `would replay 1 of 5 .*\n`+leftOut, s.succeeds("replay -n"))
		assert.Regexp(t, `Replayed 1 of 5 .*\n  1 handled\n`+leftOut, s.fails(1, "replay"))
		assert.Equal(t, []int64{4}, s.takeReplayed())
		s.succeeds("replay -topic orders -partition 0 -offset 0")
		assert.Equal(t, []int64{0}, s.takeReplayed())

		_, preview := s.paste(s.succeeds("replay"), "replay -n -force")
		assert.Contains(t, preview, "would replay 3 of 3")
		s.succeeds("replay -force -no-superseded")
		assert.Empty(t, s.takeReplayed())
		s.succeeds("replay -force -key a")
		assert.Equal(t, []int64{1}, s.takeReplayed())

		s.deny(kmsg.DescribeConfigs, "orders")
		assert.Contains(t, s.succeeds("replay"), "Could not check whether orders is compacted")
		assert.Equal(t, []int64{2, 3}, s.takeReplayed())
	})
}

func TestReplayOfEventsDeliversAllAndReadsNoSourcePartition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newFixedGroup(t, nil, "a=bug a=bug a=ok")
		s.stop()
		var fetches atomic.Int32
		s.OnFetch("orders", 0, func(*kmsg.FetchResponseTopicPartition) { fetches.Add(1) })
		s.fails(1, "replay -timeout 2s") // nobody but the command runs
		assert.Zero(t, fetches.Load())
		s.start()
		assert.Contains(t, s.succeeds("replay"), "Replayed 2 of 2 ")
		assert.Equal(t, []int64{0, 1}, s.takeReplayed())
	})
}

func TestReplayLeavesOutTheDeadLettersThatAreOlderThanTheGroupsHistory(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newFixedGroup(t, nil, "a=bug b=bug c=bug")
		s.stop()
		time.Sleep(3 * time.Hour)
		s.start()
		s.succeeds("replay -key a")
		s.succeeds("replay -key b")
		assert.Equal(t, []int64{0, 1}, s.takeReplayed(), "the group has kept its history")

		s.stop()
		time.Sleep(3 * time.Hour)
		shard := s.shard()
		_, end, err := s.Offsets(marshal.MarshalTopic, shard)
		require.NoError(t, err)
		require.NoError(t, s.DeleteRecords(marshal.MarshalTopic, shard, end))
		s.fixed.Store(false)
		s.start()
		s.produce("new=bug")
		s.waitForCommit(4)
		s.fixed.Store(true)

		const leftOut = `  3 older than the group's history, and left out\n`
		assert.Regexp(t, `would replay 1 of 4 .*\n`+leftOut, s.succeeds("replay -n"))
		out := s.fails(1, "replay")
		assert.Regexp(t, `Replayed 1 of 4 .*\n  1 handled\n`+leftOut, out)
		assert.Equal(t, []int64{3}, s.takeReplayed())
		assert.Regexp(t, `"selected":3,.*"undecided":3,"before_history":3,.*"omitted":3,`, s.fails(1, "replay -json"))
		for _, command := range []string{"deadletters", "discard -n", "replay -n -force"} {
			_, preview := s.paste(out, command)
			assert.Regexp(t, `has 3 waiting|would \w+ 3 of 3`, preview)
		}
		s.succeeds("replay -topic orders -partition 0 -offset 2")
		s.succeeds("replay -force")
		assert.Equal(t, []int64{0, 1, 2}, s.takeReplayed())
	})
}

func TestNewGroupsDeadLettersAreReplayedIfTheClocksDiffer(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{})
		m := testutil.Message{Value: []byte("v"), Time: time.UnixMilli(1_700_000_000_000)}
		_, err := s.Produce("orders", 0, m)
		require.NoError(t, err)
		s.waitForCommit(1)
		m.Headers, m.Time = oldHeaders("orders", "orders", "0", "timeout"), time.Now().Add(-50*time.Minute)
		_, err = s.Produce("dead", 0, m)
		require.NoError(t, err)
		assert.Contains(t, s.succeeds("replay -dead-letter-topic dead"), "1 handled")
	})
}

func TestMessageIsPossiblySupersededIfItsTopicHasGrown(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newFixedGroup(t, nil, "moved=bug stayed=bug stayed=ok")
		s.fixed.Store(false)
		old := testutil.Message{Key: []byte("of an earlier release"), Value: []byte("v"), Time: time.UnixMilli(1_700_000_000_000)}
		_, err := s.Produce("orders", 0, old, testutil.Text("bug")) // nothing supersedes a message without a key
		require.NoError(t, err)
		old.Headers, old.Time = oldHeaders("orders", "orders", "3", "timeout"), time.Now()
		_, err = s.Produce("dead", 0, old)
		require.NoError(t, err)
		s.waitForCommit(5)
		s.stop()

		client, err := kgo.NewClient(kgo.SeedBrokers(s.Addrs()...), kgo.Dialer(s.DialContext))
		require.NoError(t, err)
		defer client.Close()
		_, err = (&kmsg.CreatePartitionsRequest{Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: "orders", Count: 2}}}).RequestWith(t.Context(), client)
		require.NoError(t, err)
		_, err = s.Produce("orders", 1, testutil.Message{Key: []byte("moved"), Value: []byte("ok")})
		require.NoError(t, err)
		s.start()
		s.produce("later=bug")
		s.waitFor("its dead letter", func() bool { return s.endOffset("dead") == 5 })
		s.fixed.Store(true)

		assert.Contains(t, s.succeeds("deadletters"), "Possibly superseded: 1 of 5. The topic of such a message has gained partitions")
		assert.Regexp(t, `(?s)Replayed 3 of 5 .*1 superseded by .*1 possibly superseded, and left out.*has gained partitions`, s.fails(1, "replay -no-superseded -force"))
		assert.Equal(t, []int64{3, 4, 5}, s.takeReplayed())
		assert.Contains(t, s.succeeds("replay"), "Replayed 2 of 2 ", "they may be events")
	})
}

func TestDeadLettersOfATopicThatIsNoLongerReadAreRefusedAtOnce(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newFixedGroup(t, nil, "a=bug drained=bug")
		require.NoError(t, s.CreateTopic("other", 1, nil))
		m, err := marshal.NewMarshaler("w2", "orders", s.Addrs(), s.network(), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer m.Terminate()
		c, err := m.NewConsumer([]string{"other"}, marshal.ConsumerOptions{})
		require.NoError(t, err)
		s.waitFor("its claim", func() bool { return c.GetCurrentLoad() == 1 })
		s.succeeds("drain -client w1")
		assert.Contains(t, s.succeeds("replay -key drained"), "1 handled", "a drained worker keeps what no other can take")
		s.stop()
		began := time.Now()
		assert.Contains(t, s.fails(1, "replay"), "1 refused")
		assert.Less(t, time.Since(began), time.Second)
		s.succeeds("discard -all")
		assert.Empty(t, s.export(""))
	})
}

func TestEachRowOfErrorsSelectsOnlyItsOwnDeadLetters(t *testing.T) {
	for _, length := range []int{0, 300, 3000} {
		t.Run(fmt.Sprint(length), func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				f := &fleet{t, testutil.NewCluster(t, testutil.WithTopic("orders", 1), testutil.WithTopic("dead", 1))}
				causes := []string{"connection refused", "connection refused by the proxy", "no such column"}
				for _, cause := range causes {
					_, err := f.Produce("orders", 0, testutil.Text(cause))
					require.NoError(t, err)
				}
				m, err := marshal.NewMarshaler("w1", "orders", f.Addrs(), f.network(), marshal.WithLogger(testutil.Logger(t)))
				require.NoError(t, err)
				defer m.Terminate()
				c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{})
				require.NoError(t, err)
				go func() {
					_ = c.Run(t.Context(), func(_ context.Context, m *marshal.Message) error {
						return marshal.Permanent(fmt.Errorf("saving%s: %s", strings.Repeat("é", length), m.Value))
					}, marshal.RunOptions{DeadLetterTopic: "dead"})
				}()
				time.Sleep(time.Second)
				rows := regexp.MustCompile(`offset \d +(.*)`).FindAllStringSubmatch(f.succeeds("deadletters"), -1)
				require.Len(t, rows, len(causes))
				for _, row := range rows {
					assert.Contains(t, causes, strings.TrimSuffix(row[1][strings.LastIndex(row[1], ": ")+2:], "$"))
					_, out, _ := f.command("discard", "-n", "-group", "orders", "-error", row[1])
					assert.Contains(t, out, "would discard 1 of 3")
				}
			})
		})
	}
}

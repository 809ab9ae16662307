package deadletters

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/admin/control"
	"github.com/kafka-marshal/marshal/internal/consume/reader"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/run/deadletter"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

var sent = time.UnixMilli(1_700_000_000_000)

// planTest has a source topic "t" and a dead-letter topic "dead", with one partition each.
type planTest struct {
	*testenv.Broker
	extension.Replays
	t    *testing.T
	done []int64 // the offsets in "dead" that are already replayed or discarded
}

func newPlanTest(t *testing.T) *planTest {
	t.Parallel()
	return &planTest{Broker: testenv.NewBroker(t, testutil.WithTopic("t", 1), testutil.WithTopic("dead", 1)), t: t}
}

// produce writes a message, and a dead letter of the group "g" for each of causes. The key "-" stands for a nil key.
func (p *planTest) produce(key string, causes ...string) {
	m := &sarama.ConsumerMessage{Topic: "t", Key: []byte(key), Value: []byte("v"), Timestamp: sent}
	if key == "-" {
		m.Key = nil
	}
	var err error
	m.Offset, err = p.Produce("t", 0, testutil.Message{Key: m.Key, Value: m.Value, Time: sent})
	require.NoError(p.t, err)
	for _, cause := range causes {
		p.writeDeadLetter(m, deadletter.Failure{Group: "g", Error: cause})
	}
}

func (p *planTest) writeDeadLetter(m *sarama.ConsumerMessage, f deadletter.Failure) {
	letter := testutil.Message{Key: m.Key, Value: m.Value}
	for _, h := range deadletter.Headers(m, f) {
		letter.Headers = append(letter.Headers, kmsg.Header{Key: string(h.Key), Value: h.Value})
	}
	_, err := p.Produce("dead", 0, letter)
	require.NoError(p.t, err)
}

// NextWaiting returns the first offset from l.Offset on whose dead letter is neither replayed nor
// discarded, according to p.done. It overrides the method of the embedded Replays.
func (p *planTest) NextWaiting(l extension.Letter) int64 {
	for slices.Contains(p.done, l.Offset) {
		l.Offset++
	}
	return l.Offset
}

func (p *planTest) backlog() *Backlog {
	ctx, client := testenv.Within(p.t, testenv.Patience), p.Client()
	topic, err := reader.Describe(ctx, client, "dead")
	spans := reader.Spans(topic, true)
	require.NoError(p.t, err)
	require.NoError(p.t, reader.Measure(ctx, client, spans))
	return &Backlog{Client: client, Group: "g", Spans: spans, Marks: p}
}

func (p *planTest) plan(limit int, filter Filter) *Plan {
	ctx, b := testenv.Within(p.t, testenv.Patience), p.backlog()
	plan, err := b.Plan(ctx, limit, filter.Match, func(name string) error {
		if name == "" {
			return errors.New("empty")
		}
		return nil
	})
	require.NoError(p.t, err)
	require.NoError(p.t, plan.Compare(ctx, b.Client, false))
	return plan
}

func outcomes(r *Request) (all []string) {
	r.Outcomes(nil, func(item *control.ReplayItem, o extension.ReplayOutcome) {
		all = append(all, fmt.Sprintf("%s@%d %v", item.Key.Topic, item.Offset, o))
	})
	return all
}

func TestDeadLetterIsSupersededByALaterHandledMessageWithItsKey(t *testing.T) {
	p := newPlanTest(t)
	p.produce("replayed", "x")      // offset 0: superseded by offset 1
	p.produce("replayed", "x")      // offset 1: already replayed
	p.produce("handled", "x", "x")  // 2: superseded by 3, and has two dead letters
	p.produce("handled")            // 3
	p.produce("handled", "x")       // 4
	p.produce("both dead", "x")     // 5
	p.produce("both dead", "other") // 6: waiting, but not selected
	p.produce("-", "x")             // 7
	p.produce("")                   // 8
	p.produce("-")                  // 9
	p.produce("", "x")              // 10
	p.produce("-")                  // 11
	p.done = []int64{1}
	plan := p.plan(100, Filter{Error: "x"})
	r := plan.Request(true)
	assert.Equal(t, []string{"t@4 pending", "t@5 pending", "t@7 pending", "t@10 pending"}, outcomes(r))
	assert.Equal(t, []int{3, 3}, []int{r.Superseded, r.Omitted})

	r = plan.Request(false)
	assert.Equal(t, []int{3, 0, 7}, []int{r.Superseded, r.Omitted, len(r.Items)})

	plan.entries[0].requested = true
	assert.Equal(t, 2, plan.Request(true).Omitted, "a recorded request cannot be left out")
}

func TestReplayDetectsSourceMessagesThatAreGoneOrDifferFromTheDeadLetter(t *testing.T) {
	p := newPlanTest(t)
	p.produce("deleted", "x")
	p.produce("k", "x")
	require.NoError(t, p.DeleteRecords("t", 0, 1))
	for _, change := range []func(m *sarama.ConsumerMessage){
		func(m *sarama.ConsumerMessage) { m.Key = []byte("other") },
		func(m *sarama.ConsumerMessage) { m.Value = []byte("other") },
		func(m *sarama.ConsumerMessage) { m.Timestamp = sent.Add(time.Millisecond) },
		func(m *sarama.ConsumerMessage) { m.Offset = 2 },
		func(m *sarama.ConsumerMessage) { m.Partition = 1 },
		func(m *sarama.ConsumerMessage) { m.Partition = -1 },
		func(m *sarama.ConsumerMessage) { m.Topic = "" },
		func(m *sarama.ConsumerMessage) { m.Topic = "missing" },
	} {
		m := &sarama.ConsumerMessage{Topic: "t", Offset: 1, Key: []byte("k"), Value: []byte("v"), Timestamp: sent}
		change(m)
		p.writeDeadLetter(m, deadletter.Failure{Group: "g"})
	}
	assert.ElementsMatch(t, []string{
		"t@0 pending", "t@1 pending", "t@1 differs", "t@1 differs", "t@1 differs", "t@2 gone", "t@1 gone", "t@1 gone", "@1 gone", "missing@1 gone",
	}, outcomes(p.plan(100, Filter{}).Request(false)))
}

// A dead letter's Gap is the number of offsets directly before it that hold no dead letter of the group.
func TestReplayPlanObeysItsLimitAndCountsOtherGroupsDeadLettersAsGaps(t *testing.T) {
	p := newPlanTest(t)
	foreign := func() {
		p.writeDeadLetter(&sarama.ConsumerMessage{Topic: "t"}, deadletter.Failure{Group: "h", Error: "x"})
	}
	foreign()
	foreign()
	p.produce("a", "x")
	p.produce("b", "not selected")
	foreign()
	p.produce("c", "x")
	for range 5 {
		p.produce("-", "x")
	}
	plan := p.plan(2, Filter{Error: "x"})
	require.Equal(t, 2, plan.Len())
	assert.Equal(t, 5, plan.Deferred)
	assert.Len(t, plan.waiting, 4)
	first, second := plan.entries[0].Letter, plan.entries[1].Letter
	assert.Equal(t, []int64{2, 2, 5, 1}, []int64{first.Offset, first.Gap, second.Offset, second.Gap})
}

package combine

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// problemsOfOutputs runs two workers on six partitions of five messages, with and without ExactlyOnce. It passes
// the group's problems to check. outputsOf returns what a message emits.
func problemsOfOutputs(t *testing.T, prepare func(*fixture), outputsOf func(*marshal.Message) []marshal.Output, check func(*testing.T, *marshal.Admin, []marshal.Problem)) {
	for _, exactlyOnce := range []bool{false, true} {
		t.Run(fmt.Sprint("ExactlyOnce=", exactlyOnce), func(t *testing.T) {
			withFixture(t, 6, func(t *testing.T, s *fixture) {
				s.co.ExactlyOnce = exactlyOnce
				prepare(s)
				for _, id := range []string{"a", "b"} {
					s.start(id, func(_ context.Context, _ *process, batch []*marshal.Message) error {
						return batch[0].Emit(outputsOf(batch[0])...)
					})
				}
				time.Sleep(10 * time.Second)
				for partition := range int32(6) {
					s.put(partition, 5, distinctKey)
				}
				time.Sleep(time.Minute)
				admin := s.operator()
				state, err := admin.State(bg, "g")
				must(t, err)
				check(t, admin, state.Problems)
			})
		})
	}
}

func TestWhyReportsATopicThatRefusesEveryWriteAsOneProblem(t *testing.T) {
	for name, c := range rounds.Cases(t, map[string]struct {
		topic string
		err   *kerr.Error
	}{
		"missing":   {"absent", nil},
		"long name": {strings.Repeat("long", 62), nil},
		"ACL":       {"out", kerr.TopicAuthorizationFailed},
		"invalid":   {"out", kerr.InvalidRecord},
		"too large": {"out", kerr.MessageTooLarge},
	}, "missing", "ACL") {
		t.Run(name, func(t *testing.T) {
			problemsOfOutputs(t, func(s *fixture) {
				if c.err != nil {
					s.k.Kfake().Fault(kfake.Fault{Keys: testutil.Writes, Topic: c.topic, Err: c.err, Count: -1})
				}
			}, func(msg *marshal.Message) []marshal.Output {
				return []marshal.Output{{Topic: "dlq", Key: msg.Key}, {Topic: c.topic, Key: msg.Key}}
			}, func(t *testing.T, admin *marshal.Admin, problems []marshal.Problem) {
				named := "topic " + c.topic[:min(len(c.topic), 150)]
				require.Len(t, problems, 1)
				assert.Equal(t, "output_failing", problems[0].Code)
				assert.Contains(t, problems[0].Text, named)
				assert.Contains(t, problems[0].Text, "6 partitions on a, b")

				why, err := admin.Why(bg, "g", "t", 3)
				must(t, err)
				require.Len(t, why.Problems, 1)
				assert.Contains(t, why.Problems[0].Text, named)
				assert.EqualValues(t, 3, why.Problems[0].Partition)
			})
		})
	}
}

func TestWhySeparatesTwoRefusingTopicsAndARefusedMessage(t *testing.T) {
	problemsOfOutputs(t, func(s *fixture) {
		refuse(s.k, "out")
		s.k.Kfake().Fault(kfake.Fault{Keys: testutil.Writes, Topic: "dlq", Err: kerr.MessageTooLarge, Count: -1})
	}, func(msg *marshal.Message) []marshal.Output {
		switch {
		case msg.Partition < 2:
			return []marshal.Output{{Topic: "out"}}
		case msg.Partition < 4:
			return []marshal.Output{{Topic: "absent"}}
		case msg.Partition == 4 && msg.Offset == 2:
			return []marshal.Output{{Topic: "dlq"}}
		}
		return nil
	}, func(t *testing.T, _ *marshal.Admin, problems []marshal.Problem) {
		require.Len(t, problems, 3)
		assert.Contains(t, problems[0].Text, "topic out ")
		assert.Contains(t, problems[1].Text, "topic absent ")
		assert.Contains(t, problems[2].Text, "too large")
		assert.Equal(t, "marshal skip -group g -topic t -partition 4 -offset 2", problems[2].Command)
	})
}

func TestWhyReportsAnyPersistentProduceErrorAsOneProblem(t *testing.T) {
	for _, err := range rounds.First(1, []*kerr.Error{kerr.InvalidTimestamp, kerr.PolicyViolation, kerr.NotEnoughReplicas, {Code: 999}}) {
		t.Run(fmt.Sprint("code ", err.Code), func(t *testing.T) {
			problemsOfOutputs(t, func(s *fixture) {
				s.k.Kfake().Fault(kfake.Fault{Keys: testutil.Writes, Topic: "out", Err: err, Count: -1})
			}, func(msg *marshal.Message) []marshal.Output {
				return []marshal.Output{{Topic: "out", Key: msg.Key}}
			}, func(t *testing.T, _ *marshal.Admin, problems []marshal.Problem) {
				require.Len(t, problems, 1)
				assert.Equal(t, "output_failing", problems[0].Code)
				assert.Regexp(t, "topic out .* 6 partitions on a, b", problems[0].Text)
			})
		})
	}
}

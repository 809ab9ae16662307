package diagnose

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

func TestOutputFailuresAreReportedOncePerTopicUnlessAMessageIsAtFault(t *testing.T) {
	const (
		missing  = "the topic of an output is missing; create it or correct the handler"
		large    = "an output is too large; raise max.message.bytes of its topic"
		code     = "an output failed with INVALID_TIMESTAMP"
		oldCode  = "writing an output failed with broker error 32 (The timestamp of the message is out of acceptable range)"
		skip     = `blocked orders/\d [^\n]*\[marshal skip [^\n]*\n`
		notBlame = `blocked orders/\d [^\n]*\[\]\n`
	)
	refused := func(what, topic string, failing int) Condition {
		reason := what + " (topic " + topic + ")"
		return Condition{Kind: "blocked", Cause: extension.CauseOutput, Failing: failing, Reason: reason[:min(len(reason), extension.MaxConditionReason)]}
	}
	merged := func(topic string) string { return `output_failing /-1 outputs to ` + topic + ` have [^\n]*\[\]\n` }
	stalled := Condition{Kind: "retrying", Cause: extension.CauseOutput, Reason: "an output could not be written"}
	long := strings.Repeat("x", 249)
	for name, c := range map[string]struct {
		first, second Condition
		want          string
	}{
		"one topic":                          {refused(missing, "x", 1), refused(missing, "x", 1), merged("topic x")},
		"two releases":                       {refused(oldCode, "x", 1), refused(code, "x", 1), merged("topic x")},
		"two topics":                         {refused(missing, "x", 9), refused(missing, "xy", 9), notBlame + notBlame},
		"a failing topic and a bad message":  {refused(missing, "x", 9), refused(code, "y", 1), notBlame + skip},
		"a failing topic and large messages": {refused(code, "x", 9), refused(large, "x", 9), notBlame + skip},
		"a few large messages":               {refused(large, "x", 1), refused(large, "x", 1), skip + skip},
		"all are too large":                  {refused(large, "x", 9), refused(large, "x", 9), merged("topic x")},
		"two sizes":                          {refused(large+" above 9000", "x", 9), refused(large+" above 20000", "x", 9), `output_failing .* above 20000 \[\]\n`},
		"the Partitioner":                    {refused("the Partitioner has failed", "x", 1), refused("the Partitioner has failed", "x", 1), skip + skip},
		"slow outputs":                       {refused("the outputs take too long to write", "x", 1), refused("the outputs take too long to write", "x", 1), skip + skip},
		"full checkpoints":                   {refused("the checkpoint is full", "x", 9), refused("the checkpoint is full", "x", 9), notBlame + notBlame},
		"truncated at two lengths":           {refused(oldCode, long, 1), refused(code, long, 1), merged(`topic x{209}\.\.\.`)},
		"truncated and complete":             {refused(oldCode, long[:200], 1), refused(code, long[:200], 1), merged(`topic x{200}`)},
		"two long names":                     {refused(code, "a"+long[1:], 9), refused(code, "b"+long[1:], 9), notBlame + notBlame},
		"no room for the name":               {refused(code+long, "x", 1), refused(code+long, "x", 1), `output_failing /-1 outputs have .*\n`},
		"a stalled transaction":              {stalled, stalled, `output_failing /-1 outputs have .*\n`},
	} {
		s := &groupBuilder{w: lease.NewWorld(lease.TopicID{}), now: time.Unix(1e9, 0)}
		s.join("a", lease.Interest{}, first)
		s.join("b", lease.Interest{}, second)
		s.Conditions = map[lease.Key]Condition{first: c.first, second: c.second}
		var got strings.Builder
		g := NewGroup("g", s.w, s.Reports, new(policy.Planner).PlanWith(s.w, &s.ext), s.now)
		for _, p := range g.Partitions([]Partition{{Key: first, End: 9}, {Key: second, End: 9}}) {
			fmt.Fprintf(&got, "%s %s/%d %s [%s]\n", p.Code, p.Topic, p.Partition, p.Text, p.Command)
		}
		assert.Regexp(t, "^"+c.want+"$", got.String(), name)
	}
}

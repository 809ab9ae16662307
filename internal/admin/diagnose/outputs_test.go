package diagnose

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestOutputFailuresAreReportedOncePerTopicUnlessAMessageIsAtFault(t *testing.T) {
	const (
		missing  = "the topic of an output is missing; create it or correct the handler"
		large    = "an output is too large; raise max.message.bytes of its topic"
		code     = "an output failed with INVALID_TIMESTAMP"
		oldCode  = "writing an output failed with broker error 32 (The timestamp of the message is out of acceptable range)"
		skip     = "skip;"
		notBlame = "no skip;"
	)
	refused := func(what, topic string, failing int) extension.Condition {
		reason := what + " (topic " + topic + ")"
		return extension.Condition{Kind: extension.ConditionBlocked, Cause: extension.CauseOutput, Failing: failing, Reason: reason[:min(len(reason), extension.MaxConditionReason)]}
	}
	merged := func(topic string, cut bool, size int) string { return fmt.Sprintf("%q %t %d;", topic, cut, size) }
	stalled := extension.Condition{Kind: extension.ConditionRetrying, Cause: extension.CauseOutput, Reason: "an output could not be written"}
	long := strings.Repeat("x", 249)
	for name, c := range map[string]struct {
		first, second extension.Condition
		want          string
	}{
		"one topic":                          {refused(missing, "x", 1), refused(missing, "x", 1), merged("x", false, 0)},
		"two releases":                       {refused(oldCode, "x", 1), refused(code, "x", 1), merged("x", false, 0)},
		"two topics":                         {refused(missing, "x", 9), refused(missing, "xy", 9), notBlame + notBlame},
		"a failing topic and a bad message":  {refused(missing, "x", 9), refused(code, "y", 1), notBlame + skip},
		"a failing topic and large messages": {refused(code, "x", 9), refused(large, "x", 9), notBlame + skip},
		"a few large messages":               {refused(large, "x", 1), refused(large, "x", 1), skip + skip},
		"all are too large":                  {refused(large, "x", 9), refused(large, "x", 9), merged("x", false, 0)},
		"two sizes":                          {refused(large+" above 9000", "x", 9), refused(large+" above 20000", "x", 9), merged("x", false, 20000)},
		"the Partitioner":                    {refused("the Partitioner has failed", "x", 1), refused("the Partitioner has failed", "x", 1), skip + skip},
		"slow outputs":                       {refused("the outputs take too long to write", "x", 1), refused("the outputs take too long to write", "x", 1), skip + skip},
		"full checkpoints":                   {refused("the checkpoint is full", "x", 9), refused("the checkpoint is full", "x", 9), notBlame + notBlame},
		"truncated at two lengths":           {refused(oldCode, long, 1), refused(code, long, 1), merged(long[:209], true, 0)},
		"truncated and complete":             {refused(oldCode, long[:200], 1), refused(code, long[:200], 1), merged(long[:200], false, 0)},
		"two long names":                     {refused(code, "a"+long[1:], 9), refused(code, "b"+long[1:], 9), notBlame + notBlame},
		"no room for the name":               {refused(code+long, "x", 1), refused(code+long, "x", 1), merged("", true, 0)},
		"a stalled transaction":              {stalled, stalled, merged("", true, 0)},
	} {
		got := ""
		for _, f := range findingsFor(lease.Interest{}, c.first, c.second) {
			switch o := f.Example.Output; verdicts([]*Finding{f})[0] {
			case verdict{Error, OutputFailing, Plain, 0}:
				got += merged(o.Topic, o.Cut, o.Size)
			case verdict{Error, Blocked, Unwritten, Skip}:
				got += skip
			case verdict{Error, Blocked, Unwritten, 0}:
				got += notBlame
			}
		}
		assert.Equal(t, c.want, got, name)
	}
}

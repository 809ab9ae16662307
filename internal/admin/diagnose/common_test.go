package diagnose

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/forwarding"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// findingsFor returns the findings of two partitions whose owners each publish one of the conditions.
func findingsFor(interest lease.Interest, conditions ...extension.Condition) []*Finding {
	s, keys := newBuilder(), []lease.Key{first, second}
	owners := []lease.InstanceID{s.Join("a", interest, first), s.Join("b", interest, second)}
	for i, c := range conditions {
		c.Key = keys[i]
		s.Publish(owners[i], c)
	}
	return s.group().All([]Partition{{Key: first, End: 9}, {Key: second, End: 9}}, nil)
}

func TestFindingDependsOnTheCauseThatTheOwnerReports(t *testing.T) {
	type condition = extension.Condition
	const retrying, blocked, stalled, throttled = extension.ConditionRetrying, extension.ConditionBlocked, extension.ConditionStalled, extension.ConditionThrottled
	outage := condition{Kind: retrying, Cause: extension.CauseOutage, Failing: 1}
	hung := condition{Kind: stalled, Cause: extension.CauseOutage}
	like := condition{Kind: retrying, Cause: extension.CauseUnproven, Failing: 1, Letters: 7}
	letters := condition{Kind: extension.ConditionDeadLettering, PerHour: 360_000, Percent: 100}
	slowCall := condition{Kind: stalled, Cause: extension.CauseUsual, Reason: extension.ReasonHandlerRunning}
	failsWith := func(class string) condition {
		return condition{Kind: retrying, Failing: 2, Reason: extension.FailedWith + class}
	}
	for name, c := range map[string]struct {
		conditions []condition
		want       []verdict
	}{
		"one message on an idle topic":   {[]condition{outage}, only(Error, Retrying, Plain, Skip)},
		"every partition":                {[]condition{outage, outage}, only(Error, DependencyDown, Plain, 0)},
		"every handler hangs":            {[]condition{hung, hung}, only(Error, DependencyDown, AllHang, 0)},
		"one worker":                     {[]condition{{Kind: retrying, Cause: extension.CauseOutage, Failing: 9}}, only(Error, DependencyDown, Plain, 0)},
		"Unavailable":                    {[]condition{{Kind: throttled, Cause: extension.CauseUnavailable}}, only(Error, DependencyDown, Unavailable, 0)},
		"MaxOutage on an idle topic":     {[]condition{{Kind: retrying, Cause: extension.CauseUnproven}}, only(Warning, Retrying, Unproven, Peek)},
		"later messages have finished":   {[]condition{{Kind: stalled, Cause: extension.CausePassed}}, only(Warning, Stalled, Plain, Skip)},
		"one of a failed batch":          {[]condition{{Kind: retrying, Batch: true}}, only(Error, Retrying, InBatch, 0)},
		"one of a hung batch":            {[]condition{{Kind: stalled, Batch: true}}, only(Error, Stalled, InBatch, 0)},
		"one of several uncommitted":     {[]condition{{Kind: stalled, Batch: true, Reason: extension.ReasonUncommitted}}, only(Error, Stalled, InDoubt, Peek)},
		"a batch that fills":             {[]condition{{Kind: throttled, Cause: extension.CauseGathering}}, only(Info, Batching, Plain, 0)},
		"one refused output":             {[]condition{{Kind: blocked, Cause: extension.CauseOutput, Failing: 1}}, only(Error, Blocked, Unwritten, Skip)},
		"many refused outputs":           {[]condition{{Kind: blocked, Cause: extension.CauseOutput, Failing: 20}}, only(Error, Blocked, Unwritten, 0)},
		"an output that is retried":      {[]condition{{Kind: retrying, Cause: extension.CauseOutput, Failing: 1}}, only(Error, Retrying, Unwritten, 0)},
		"unknown cause":                  {[]condition{{Kind: retrying, Cause: 31}}, only(Error, Retrying, Plain, Skip)},
		"dead letters":                   {[]condition{letters, letters}, only(Error, DeadLettering, Plain, ListDeadLetters)},
		"postponed messages":             {[]condition{{Kind: throttled, Cause: extension.CauseDelayed}}, only(Info, Delayed, Plain, 0)},
		"same error as dead letters":     {[]condition{outage, like}, only(Error, DependencyDown, Plain, ListDeadLetters)},
		"one with that error":            {[]condition{like}, only(Warning, Retrying, Unproven, Peek)},
		"a slow call beside timeouts":    {[]condition{failsWith(extension.ClassTimeout), slowCall}, only(Error, Retrying, PartlyDown, Peek)},
		"the word timeout in a type":     {[]condition{failsWith("an error of type app.badtimeoutValue"), slowCall}, []verdict{{Error, Retrying, Plain, Skip}, {Info, Stalled, Plain, 0}}},
		"an outage has ended":            {[]condition{{Kind: retrying, Cause: extension.CauseOutage, Failing: 99, Successes: extension.SuccessesAgain}}, only(Warning, DependencyDown, Recovering, 0)},
		"the same error as OnDeadLetter": {[]condition{{Kind: retrying, Cause: extension.CauseOutage, Failing: 3, Letters: 1, LettersToCallback: true}}, only(Error, DependencyDown, Plain, 0)},
		"a few, to OnDeadLetter":         {[]condition{{Kind: letters.Kind, Cause: extension.CauseCallback, PerHour: 600, Percent: 10}}, only(Warning, DeadLettering, Plain, 0)},
	} {
		assert.Equal(t, c.want, verdicts(findingsFor(lease.Interest{}, c.conditions...)), name)
	}
	_, same := findingsFor(lease.Interest{}, like, like)[0].Conditions.RepeatingLetters()
	assert.Equal(t, 14, same, "each owner counts its own dead letters")
}

func TestForwardersFaultIsAnErrorIfWaitingCannotCureIt(t *testing.T) {
	for kind, want := range map[forwarding.Kind][]verdict{
		forwarding.TooManyRequests:      only(Warning, Postponed, Plain, Peek),
		forwarding.WrongURLOrCredential: only(Error, Postponed, Misconfigured, Peek),
	} {
		reason := extension.FailedWith + extension.FaultClass(forwarding.Fault{Kind: kind})
		c := extension.Condition{Kind: extension.ConditionRetrying, Cause: extension.CausePostponed, Failing: 9, Reason: reason}
		assert.Equal(t, want, verdicts(findingsFor(asForwarder, c, c)), kind)
	}
}

package extension

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/forwarding"
	"github.com/kafka-marshal/marshal/internal/forwarding/forwardingtest"
)

// Released workers publish these reasons, so the test spells them out. If it fails, restore the constant.
func TestReasonsOfReleasedWorkersYieldTheirFacts(t *testing.T) {
	output := func(o OutputFacts) Facts { return Facts{Output: o} }
	for reason, want := range map[string]Facts{
		"OnAssigned has not returned":                               {HookRunning: true},
		"OnAssigned has not returned for all co-partitioned topics": {HookRunning: true},
		"OnAssigned keeps failing":                                  {HookFailing: true},
		"a hook of the previous claim has not returned":             {HookBlocked: true},
		"the message was delivered and is not committed":            {Uncommitted: true},
		"the service is at its capacity":                            {AtCapacity: true},

		"the handler failed with a timeout":                                                 {TimedOut: true},
		"the handler failed with a timeout and postponed the message with RetryAfter":       {TimedOut: true},
		"dead-letter topic timeouts is missing; the handler failed with an error":           {},
		"the handler failed with an error; dead-lettering failed with a timeout":            {},
		"the handler failed with an error; neither DeadLetterTopic nor OnDeadLetter is set": {NoLetterTopic: true},
		"the handler failed with an error of type forward.badGateway (502 Bad Gateway)": {
			Fault: forwarding.Fault{Kind: forwarding.BadGateway, Status: "502 Bad Gateway"},
		},

		"an output is too large; raise max.message.bytes of its topic above 9000 (topic t)": output(OutputFacts{Topic: "t", OfMessage: true, Sharable: true, Size: 9000}),
		"an output is rejected as invalid; a compacted topic needs a key (topic t)":         output(OutputFacts{Topic: "t", OfMessage: true, Sharable: true}),
		"the Partitioner has failed on an output; see the owner's log (topic t)":            output(OutputFacts{Topic: "t", OfMessage: true, Sharable: true}),
		"the outputs take too long to write for any transaction (topic t)":                  output(OutputFacts{Topic: "t", OfMessage: true, Sharable: true}),
		"the checkpoint is full; finish or skip the earlier messages (topic t)":             output(OutputFacts{Topic: "t"}),
		"the partition of an output has no leader (topic t":                                 output(OutputFacts{Topic: "t", Cut: true, Sharable: true}),
	} {
		c := Condition{Kind: ConditionBlocked, Reason: reason}
		if want.Output.Topic != "" {
			c.Cause = CauseOutput
		}
		got := c.read().Facts
		got.Output.Problem = ""
		assert.Equal(t, want, got, reason)
	}
	// This release only writes these, but earlier ones also read them.
	assert.Equal(t,
		[]string{"the handler has not returned", "the forwarder has reached its share of -rate", "it is one of a batch, for which ", "; recent dead letters had the same error"},
		[]string{ReasonHandlerRunning, ReasonForwardRate, batchPrefix, lettersSuffix})
}

func ofForwarder(reason string) Condition {
	c := Condition{Reason: reason}
	c.setFacts(true)
	return c
}

func TestFailureReasonIsRestatedInTheForwardersTerms(t *testing.T) {
	const paused = " and paused the worker with Unavailable"
	for reason, want := range map[string]string{
		"an error of type forward.errorStatus (500 Internal Server Error)":    "the service answered 500 Internal Server Error",
		"an error of type forward.errorStatus (599); sending it to topic dlq": "the service answered 599; sending it to topic dlq",
		"an error of type forward.noConnection" + paused:                      "the forwarder cannot connect to the service",
		"an error of type forward.ofALaterRelease":                            "the request failed",
		"an error; neither DeadLetterTopic nor OnDeadLetter is set":           "the request failed; -dead-letter-topic is not set",
		"a timeout": "the service did not answer within -request-timeout",
	} {
		assert.Equal(t, want, ofForwarder(FailedWith+reason).Reason)
	}
}

func TestTruncatedFailureReasonNamesNoGoTypeAndNoWrongHTTPStatus(t *testing.T) {
	const start = "dead-letter topic dlq is missing; "
	failed := start + FailedWith + FaultClass(forwarding.Fault{Kind: forwarding.Rejection, Status: "422 Unprocessable Entity"})
	reason := failed + " and postponed the message with RetryAfter"
	for end := len(start); end <= len(reason); end++ {
		c := ofForwarder(reason[:end])
		assert.Empty(t, forwardingtest.LibraryWords(c.Reason))
		assert.Equal(t, end >= len(failed), c.Fault.Status != "", c.Reason)
	}
}

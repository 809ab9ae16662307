package explain

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/forwarding"
	"github.com/kafka-marshal/marshal/internal/forwarding/forwardingtest"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// publishes makes a member report a condition for the message at offset 7 in each of the given partitions.
func (s *groupBuilder) publishes(id lease.InstanceID, c extension.Condition, keys ...lease.Key) {
	var all []extension.Condition
	for _, c.Key = range keys {
		c.Offset = 7
		all = append(all, c)
	}
	s.Publish(id, all...)
}

// diagnosis returns the problems of both partitions and of the members, one on each line.
func (s *groupBuilder) diagnosis() string {
	partitions := []diagnose.Partition{s.Partition, s.Partition}
	partitions[0].Key, partitions[1].Key = first, second
	var text strings.Builder
	for _, f := range s.group().All(partitions, nil) {
		what, advice, _ := Finding(f, "billing", s.Now)
		fmt.Fprintf(&text, "%s %s: %s. %s\n", f.Severity, f.Code, what, advice)
	}
	return text.String()
}

const (
	failedWith     = "the handler failed with "
	withRetryAfter = " and postponed the message with RetryAfter"
	withPause      = " and paused the worker with Unavailable"
)

// forwarderConditions returns a condition of each kind and cause that a forwarder can publish.
func forwarderConditions() (all []extension.Condition) {
	add := func(kind extension.ConditionKind, reason string, causes ...extension.Cause) {
		for _, cause := range causes {
			for _, n := range []int{1, 10, 50} {
				c := extension.Condition{Kind: kind, Cause: cause, Reason: reason, Attempts: n, Failing: n, Full: n > 1, PerHour: n, Percent: n}
				if all = append(all, c); kind == extension.ConditionRetrying {
					c.Letters = n
					all = append(all, c)
				}
			}
		}
	}
	causes := []extension.Cause{extension.CauseNone, extension.CauseOutage, extension.CauseUnproven}
	for _, class := range []string{"a timeout", extension.FaultClass(forwarding.Fault{Kind: forwarding.Rejection, Status: "400 Bad Request"})} {
		reason := failedWith + class
		add(extension.ConditionRetrying, reason, causes...)
		add(extension.ConditionRetrying, reason+withRetryAfter, extension.CausePostponed, extension.CauseUnavailable)
		add(extension.ConditionRetrying, reason+withPause, extension.CauseUnavailable)
		add(extension.ConditionBlocked, reason+"; neither DeadLetterTopic nor OnDeadLetter is set", causes[:2]...)
		add(extension.ConditionBlocked, "dead-letter topic dlq is missing; "+reason, causes[:2]...)
		add(extension.ConditionDeadLettering, reason, extension.CauseNone)
	}
	for _, reason := range []string{"the topic of an output is missing; create it or correct the handler", "an output is too large"} {
		add(extension.ConditionRetrying, reason+" (topic replies)", extension.CauseOutput)
		add(extension.ConditionBlocked, reason+" (topic replies)", extension.CauseOutput)
	}
	add(extension.ConditionStalled, "the handler has not returned", extension.CauseNone, extension.CauseOutage, extension.CauseUsual, extension.CausePassed)
	add(extension.ConditionUnread, "the application is busy or not reading", extension.CauseNone, extension.CauseUsual)
	add(extension.ConditionThrottled, "the handler paused the worker with Unavailable", extension.CauseUnavailable)
	add(extension.ConditionThrottled, "the handler has postponed messages, and the last is due within a minute", extension.CauseDelayed)
	add(extension.ConditionThrottled, extension.ReasonAtCapacity, extension.CauseNone)
	add(extension.ConditionThrottled, extension.ReasonForwardRate, extension.CauseNone)
	add(extension.ConditionHotKey, "many messages have the same key as this one", extension.CauseNone)
	add(extension.ConditionFailed, "no leader", extension.CauseNone)
	add(extension.ConditionNotStarted, "looking up the start offset", extension.CauseNone)
	add(extension.ConditionPassedBack, "it came back", extension.CauseNone)
	for _, c := range all {
		for successes := extension.SuccessesNone; c.Kind.NamesMessage() && successes <= extension.SuccessesAgain; successes++ {
			other := c
			other.Successes = successes
			all = append(all, other)
		}
		var details []extension.Detail
		switch {
		case c.Cause == extension.CausePostponed, c.Cause == extension.CauseDelayed:
			details = []extension.Detail{extension.DetailQueued}
		case c.Kind == extension.ConditionStalled:
			details = []extension.Detail{extension.DetailNoTimeout}
		case c.Kind == extension.ConditionBlocked, c.Kind == extension.ConditionDeadLettering:
			details = []extension.Detail{extension.DetailPermanent, extension.DetailAttempts}
		}
		for _, c.Detail = range details {
			all = append(all, c)
		}
	}
	return all
}

// forwarderSituations returns the states of a group in which no forwarder reports a condition.
func forwarderSituations() []func(*groupBuilder) {
	owner := func(s *groupBuilder) lease.InstanceID { return s.Join("a", asForwarder, first, second) }
	of := func(topic string, partitions int32) lease.Interest {
		i := subscription(topic, partitions)
		i.Options = lease.Forwarder
		return i
	}
	return []func(*groupBuilder){
		func(s *groupBuilder) {},
		func(s *groupBuilder) { owner(s) },
		func(s *groupBuilder) { owner(s); s.Wait(5) },
		func(s *groupBuilder) { owner(s); s.Wait(11) },
		func(s *groupBuilder) { owner(s); s.Wait(5); s.Join("b", asForwarder) },
		func(s *groupBuilder) { owner(s); s.Wait(11); s.Join("b", asForwarder) },
		func(s *groupBuilder) { owner(s); s.Join("a", asForwarder) },
		func(s *groupBuilder) { a := owner(s); s.Join("a", asForwarder); s.Heartbeat(a, 0) },
		func(s *groupBuilder) { owner(s); s.Join("b", asForwarder); s.Join("c", asForwarder) },
		func(s *groupBuilder) { s.Join("a", asForwarder, first); s.Join("b", asForwarder, second) },
		func(s *groupBuilder) { s.Heartbeat(owner(s), 5) },
		func(s *groupBuilder) { s.Heartbeat(owner(s), 5); s.Unchanged = time.Hour },
		func(s *groupBuilder) { owner(s); s.Unchanged = time.Hour },
		func(s *groupBuilder) { owner(s); s.Pause(first) },
		func(s *groupBuilder) { owner(s); s.Drain() },
		func(s *groupBuilder) { s.Join("a", asForwarder) },
		func(s *groupBuilder) { s.Join("a", of("orders", 0)) },
		func(s *groupBuilder) { s.Join("a", of("orders", 1), first) },
		func(s *groupBuilder) { s.Join("a", of("bills", 1)) },
		func(s *groupBuilder) { s.Crash(); s.Crash(); owner(s) },
	}
}

func TestDiagnosisOfAForwarderUsesNoTermsOfTheGoLibrary(t *testing.T) {
	situations := forwarderSituations()
	for _, c := range forwarderConditions() {
		for _, keys := range [][]lease.Key{{first}, {first, second}} {
			situations = append(situations, func(s *groupBuilder) { s.publishes(s.Join("a", asForwarder, first, second), c, keys...) })
		}
	}
	lines, digits := map[string]bool{}, regexp.MustCompile(`\d+`)
	for _, arrange := range situations {
		for _, late := range []bool{false, true} {
			s := newBuilder()
			s.Late = late
			arrange(s)
			for line := range strings.Lines(digits.ReplaceAllString(s.diagnosis(), "0")) {
				lines[line] = true
			}
		}
	}
	diagnosis := strings.Join(slices.Sorted(maps.Keys(lines)), "")
	assert.Empty(t, forwardingtest.LibraryWords(diagnosis))
	assert.NotRegexp(t, `(?m)\. $`, diagnosis, "a problem without advice")

	// A new problem code needs a case in forwarderConditions or forwarderSituations, or a place in this list.
	neverDiagnosed := []string{
		"batching", "paused_locally", "owner_parked", "maximum_claims", "released_after_stall", "set_split", "mixed_claims",
		"notice", "hung_member", // these need a library worker
		"dead_letters_expiring", // package deadletters finds this in the topic's settings
	}
	for _, code := range documentedCodes(t) {
		assert.True(t, strings.Contains(diagnosis, " "+code+": ") || slices.Contains(neverDiagnosed, code), "no situation has the code %s", code)
	}
}

func TestMixedGroupAdvisesForwardersAndLibraryWorkersInTheirOwnTerms(t *testing.T) {
	s := newBuilder()
	a, b := s.Join("a", asForwarder, first), s.Join("b", lease.Interest{}, second)
	s.Late = true
	assert.Regexp(t, `\Awarning behind: .*the service.*\nwarning behind: .*the handler.*\n\z`, s.diagnosis())

	timeouts := extension.Condition{Kind: extension.ConditionRetrying, Cause: extension.CauseUnproven, Failing: 50, Reason: failedWith + "a timeout"}
	s.Late = false
	s.publishes(a, timeouts, first)
	assert.Regexp(t, `\Aerror dependency_down: .*-request-timeout.*\n\z`, s.diagnosis())
	assert.Empty(t, forwardingtest.LibraryWords(s.diagnosis()))

	s.publishes(b, timeouts, second)
	assert.Regexp(t, `\Aerror dependency_down: .*MaxOutage.* For the forwarders: .*-max-outage.*\n\z`, s.diagnosis())
}

func TestAdviceOnDeadLettersFitsTheForwardersFlags(t *testing.T) {
	s := newBuilder()
	letters := extension.Condition{Kind: extension.ConditionDeadLettering, PerHour: 600, Percent: 90, Detail: extension.DetailAttempts}
	letters.Reason = failedWith + extension.FaultClass(forwarding.Fault{Kind: forwarding.ErrorStatus, Status: "500 Internal Server Error"})
	s.publishes(s.Join("a", asForwarder, first, second), letters, first)
	assert.Regexp(t, `\Aerror dead_lettering: .*answered 500.*With -max-attempts 0.*pause the topic`, s.diagnosis())
	s.Pause(first)
	assert.NotContains(t, s.diagnosis(), "pause the topic")
}

func TestEachKindOfFailedHTTPRequestHasItsOwnAdvice(t *testing.T) {
	for fault, advice := range map[forwarding.Fault]string{
		{Kind: forwarding.TooLargeForNow, Status: "413 Request Entity Too Large"}:     "too large only for now",
		{Kind: forwarding.WrongURLOrCredential, Status: "415 Unsupported Media Type"}: "Check -content-type",

		{Kind: forwarding.FirstBreak}:                "crashed or restarted",
		{Kind: forwarding.BrokenConnection}:          "it is sent alone",
		{Kind: forwarding.ReplyWithoutContentLength}: "cut off would look complete",
		{Kind: forwarding.EncodedReply}:              "Turn compression off",
		{Kind: forwarding.ReplyTooLarge}:             "Make the service's reply smaller",
	} {
		s := newBuilder()
		retrying := extension.Condition{Kind: extension.ConditionRetrying, Attempts: 3, Failing: 1, Reason: failedWith + extension.FaultClass(fault)}
		s.publishes(s.Join("a", asForwarder, first, second), retrying, first)
		diagnosis := s.diagnosis()
		assert.Contains(t, diagnosis, fault.String())
		assert.Contains(t, diagnosis, advice)
		assert.Empty(t, forwardingtest.LibraryWords(diagnosis))
	}
}

// A drained forwarder has no subscription to carry its option, but keeps the partitions that have no successor.
func TestForwarderWithoutItsOptionIsRecognizedByItsErrors(t *testing.T) {
	s := newBuilder()
	fault := forwarding.Fault{Kind: forwarding.WrongURLOrCredential, Status: "401 Unauthorized"}
	s.publishes(s.Owner(), extension.Condition{
		Kind: extension.ConditionRetrying, Cause: extension.CausePostponed, Failing: 20,
		Reason: failedWith + extension.FaultClass(fault) + withRetryAfter,
	}, first, second)
	assert.Regexp(t, `\Aerror postponed: the service answered 401 Unauthorized.* in 2 partitions on a\. .*-header-file.*\n\z`, s.diagnosis())
	assert.Empty(t, forwardingtest.LibraryWords(s.diagnosis()))
}

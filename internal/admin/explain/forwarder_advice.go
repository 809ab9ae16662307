package explain

import (
	"slices"
	"strings"

	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/forwarding"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
)

var failureCodes = []diagnose.Code{diagnose.Retrying, diagnose.Blocked, diagnose.Stalled, diagnose.Postponed, diagnose.DependencyDown, diagnose.DeadLettering}

const (
	unanswered     = "A request that the service does not answer ends at -request-timeout, and is then sent again."
	overloadAdvice = "The service may be overloaded. If so, set -concurrency to the number of its workers, divided among the forwarders."
	csrfAdvice     = "The route may demand a CSRF token, which the forwarder does not send; if so, exempt it."
	acceptAdvice   = `Laravel redirects an invalid request unless -header-file has "Accept: application/json".`
	ownRateAdvice  = "If it refuses only some keys, and the others are slow, set -adapt-rate=false."
	capacityAdvice = "The forwarder sends as much as the service can take; its progress line shows the limits. " +
		"If the lag keeps growing, give the service more workers or instances, or raise its own rate limit. " +
		"If a single request takes most of -request-timeout, raise that. If requests time out under load, lower -concurrency. " + ownRateAdvice
)

// forwarderAdvice says what the user of a forwarder should check if its messages fail, and what becomes of them.
// It returns "" for any other finding. sources are the forwarders' conditions that the finding accounts for.
func (t *teller) forwarderAdvice(sources diagnose.Conditions) string {
	switch {
	case t.Code == diagnose.OutputFailing:
		return "The outputs are the service's replies. The forwarders' logs have the error, and the forwarders keep retrying the writes. " +
			"If only some replies are refused, run marshal why with -topic and -partition to find a message to skip."
	case t.Case == diagnose.Recovering:
		return "Wait: the forwarder sends those messages again by itself."
	case !slices.Contains(failureCodes, t.Code):
		return ""
	}
	var sentences []string
	say := func(text string) {
		if text != "" && !slices.Contains(sentences, text) {
			sentences = append(sentences, text)
		}
	}
	if t.Case == diagnose.PartlyDown {
		say("Check each instance of the service, and each shard or system that it calls.")
	}
	faults := sources.Faults()
	for _, fault := range faults[:min(len(faults), 3)] {
		if (t.quoted.Kind == "" || fault.String() != t.quoted.String()) && fault.Kind != forwarding.Unknown {
			say("For some messages, " + fault.String() + ".")
		}
		say(faultAdvice(fault))
	}
	for _, r := range sources {
		say(outlook(r))
		say(handoverAdvice(r.Owner))
	}
	if t.Code == diagnose.DeadLettering && t.Severity == diagnose.Error && sources.Has(isUnpaused) {
		say("If good messages are among them, pause the topic until the cause is fixed.")
	}
	say(t.skipAdvice())
	if t.Action.Verb == diagnose.ListDeadLetters {
		say("List the dead letters to see their errors; marshal replay sends them again.")
	}
	return strings.Join(sentences, " ")
}

// handoverAdvice says what becomes of the partitions of a forwarder that has left its topics to the other members.
func handoverAdvice(m *diagnose.Member) string {
	return optional(m.Unconnected && !m.Subscribes("") && m.Held > 0,
		"After a minute, it hands its partitions to the other members. It keeps any with a message that may have crashed "+
			"another forwarder's service too. If its service will not return, stop the forwarder or drain it.")
}

// faultAdvice says what a fault may mean, and what to check.
func faultAdvice(f forwarding.Fault) string {
	const (
		response = "The forwarder's log has the response. "
		capacity = "If the service is at its capacity, give it more or raise its own rate limit. Otherwise, read its log or that of its proxy."
		flags    = "check -url (http or https), -content-type, -max-header-bytes and the latest deploy. " + csrfAdvice
	)
	switch f.Kind {
	case forwarding.WrongURLOrCredential:
		return "Probably a wrong URL or credential. " + response + settingsAdvice(f.Code())
	case forwarding.AboutTheMessage:
		advice := "The service accepts most messages, and gives that answer for these. It should answer 422 if a message can never succeed, " +
			"which makes it a dead letter. " + response
		if f.Code()/100 == 3 {
			advice += acceptAdvice
		}
		return strings.TrimSpace(advice)
	case forwarding.ErrorStatus:
		if f.Code() == forwarding.StatusCSRF {
			return csrfAdvice
		}
		if f.IsPHPError() {
			return "Turn display_errors off, so that PHP answers 500, and log_errors on, so that PHP's log has the error."
		}
	case forwarding.TooManyRequests:
		return capacity + " " + ownRateAdvice
	case forwarding.ServiceUnavailable:
		return capacity + " If requests time out at a proxy, lower -concurrency. " + ownRateAdvice
	case forwarding.AskedToWait:
		return capacity
	case forwarding.TooLargeForNow:
		return "The service calls the message too large only for now. Read its log."
	case forwarding.BadGateway:
		return "That status usually comes from a proxy, so check the instances behind it. " + overloadAdvice
	case forwarding.Rejection:
		return response + "If the messages are not at fault, " + flags
	case forwarding.RejectsNearlyEverything:
		return response + "The service accepts hardly any message, so " + flags
	case forwarding.NoConnection:
		return "The forwarder's log says why it cannot connect. Start the service if it has stopped; otherwise check -url, the network and, " +
			"for https, the certificate."
	case forwarding.TimedOut:
		return overloadAdvice + " Otherwise, find out what it waits for. Only if it needs this long for a request without any load, " +
			"raise -request-timeout. If it has capacity to spare and most keys hang, set a high -concurrency and -adapt-rate=false."
	case forwarding.FirstBreak:
		return "The service may have crashed or restarted. Read its log."
	case forwarding.BrokenConnection:
		return "The message may crash the service, so it is sent alone. Read the service's log. " +
			"If the server only closes the connection after a panic, as Go's net/http does, make it answer 500 instead."
	case forwarding.ReplyWithoutContentLength:
		return "A reply that is cut off would look complete, so make the service send either."
	case forwarding.EncodedReply:
		return "The readers of -output-topic could not know of that encoding. Turn compression off in the service or its proxy."
	case forwarding.ReplyTooLarge:
		return "The forwarder's log has the limit. Make the service's reply smaller."
	}
	return "The forwarder's log has the error. Read the service's log too, and check what the service calls and its latest deploy."
}

// settingsAdvice names the flag that a status is about.
func settingsAdvice(code int) string {
	switch {
	case code == 401, code == 403:
		return "A token may have expired: check the credential in -header-file or -url. A change to that file needs no restart. " + csrfAdvice
	case code == 404, code == 405:
		return "Check that the service takes POST requests at -url."
	case code == 415:
		return "Check -content-type, and the content-type header of the messages that have one."
	case code/100 == 3:
		return "Redirects are not followed, so set -url to the final address. If they lead to a login page, check -header-file. " + acceptAdvice
	}
	return "Check -url, -header-file and -content-type."
}

// outlook says what becomes of the message of a condition.
func outlook(c *diagnose.Condition) string {
	switch {
	case c.Cause == extension.CauseOutput:
		return "The outputs are the service's replies. The forwarder's log has the error, and the forwarder keeps retrying the write."
	case c.Cause == extension.CauseUsual:
		return "This is normal if the service takes this long. " + unanswered
	case c.Kind == extension.ConditionStalled:
		return "Find out what the service waits for. If it is overloaded, lower -concurrency. " + unanswered
	case c.Kind == extension.ConditionDeadLettering && c.Detail == extension.DetailAttempts:
		return "Messages have used up -max-attempts, which good ones also do while a part of the service is down. " +
			"With -max-attempts 0 they wait instead, and 400 or 422 still makes a dead letter of a bad one."
	case c.Kind == extension.ConditionDeadLettering:
		return ""
	case c.Kind == extension.ConditionBlocked && c.NoLetterTopic:
		return "A message that the forwarder has given up on blocks its key. A restart sends it again, and with -dead-letter-topic it can become a dead letter."
	case c.Kind == extension.ConditionBlocked:
		return "A message that the forwarder has given up on blocks its key until it can be written to the topic of -dead-letter-topic."
	case c.Cause == extension.CauseUnavailable:
		return "The forwarder resumes by itself, and no message becomes a dead letter for this."
	case c.Fault.Kind == forwarding.BrokenConnection:
		return "Such breaks count towards -max-attempts only once the service has answered another message."
	case c.Cause == extension.CausePostponed && (c.Fault.Kind == forwarding.BadGateway || c.Fault.Kind == forwarding.ErrorStatus):
		return "If this goes on for about five minutes while other messages succeed, it counts as the message's last attempt."
	case c.Cause == extension.CausePostponed && c.Fault.Kind == forwarding.TimedOut:
		return "If this goes on for about 20 minutes while other messages succeed, it counts as the message's last attempt."
	case c.Cause == extension.CausePostponed:
		return "The messages wait and are sent again; none becomes a dead letter for this."
	case c.Cause == extension.CauseUnproven:
		return "This may be an outage, so these failures do not count towards -max-attempts until other requests succeed or -max-outage has passed."
	case c.Kind == extension.ConditionRetrying:
		return "The forwarder gives up on a message after -max-attempts, unless that is 0, as it is by default without -dead-letter-topic."
	}
	return ""
}

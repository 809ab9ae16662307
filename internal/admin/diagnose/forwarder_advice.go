package diagnose

import (
	"slices"
	"strconv"
	"strings"

	"github.com/kafka-marshal/marshal/internal/forwarding"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// forwarderAdvice returns the advice for a problem of forwarders, or "" if the usual advice fits them. sources
// are the conditions behind the problem, and member is one of the forwarders.
func (g *Group) forwarderAdvice(p Problem, sources sharing, member *lease.Instance) string {
	switch p.Code {
	case "retrying", "blocked", "stalled", "postponed", "dependency_down", "dead_lettering":
		return g.failureAdvice(p, sources)
	case "output_failing":
		return "The outputs are the service's replies. The forwarders' logs have the error, and the forwarders keep retrying the writes. " +
			"If only some replies are refused, run marshal why with -topic and -partition to find a message to skip."
	case "hot_key":
		return "More forwarders or a higher -concurrency cannot help. Look at the key, and then make the service faster for it, " +
			"or spread its messages over more keys. Use -order none only if the order of a key's messages does not matter."
	case "delayed":
		return "Nothing has failed. The forwarder sends them again shortly."
	case "behind":
		if len(sources) > 0 { // the service is at its capacity
			return ""
		}
		advice := "If the lag keeps growing, make the service answer faster. If the service has capacity to spare, "
		if strings.Contains(p.Advice, addPartitions) { // a shared backlog is also about other owners
			return advice + "add partitions, or raise -concurrency unless -order is partition. " +
				"More forwarders cannot help, because its owner has no other partition."
		}
		return advice + "add forwarders, or raise -concurrency. With -order partition, add partitions instead."
	case "stuck":
		if strings.Contains(p.Text, openTransaction) {
			return "Unless -read-committed is off, the forwarder waits until the producer commits or aborts it. " +
				"Kafka aborts it after the producer's transaction.timeout.ms. If it lasts longer, run kafka-transactions find-hanging."
		}
		if member.Load.InFlight > 0 {
			return "Read the logs of the forwarder and of the service. " + unanswered
		}
		return "An open transaction in the topic may hold it back. Otherwise the forwarder's log says what it waits for."
	case "unread":
		return "The forwarder is sending as many requests as it may, and they have not ended. Read the service's log. " + unanswered
	case "failed":
		if sources.has(func(r *report) bool { return r.Replayed }) {
			return ""
		}
		return "Check the partition's leader and the forwarders' ACLs. If a batch is corrupt or too large to read, or the offset is " +
			"out of range, marshal seek can pass it; the messages that it passes are never sent."
	case "crash_loop":
		return "Read the forwarders' last output, and check their memory limit and their connection to Kafka. " +
			"If they run out of memory, raise that limit or lower -concurrency."
	case "awaiting_lease":
		return "Wait. Stopping a forwarder with SIGTERM, and letting it finish, avoids this delay."
	case "duplicate_client":
		return "Give each forwarder its own -id, or leave that flag out."
	case "mixed_claims":
		return "A forwarder claims single partitions, so make the other workers do the same."
	case "maximum_claims", "released_after_stall":
		return "Start another forwarder, or undrain one that is drained."
	}
	return ""
}

const openTransaction = ", behind an open transaction that begins at offset "

const unanswered = "A request that the service does not answer ends at -request-timeout, and is then sent again."

const (
	overloadAdvice = "The service may be overloaded. If so, set -concurrency to the number of its workers, divided among the forwarders."
	csrfAdvice     = "The route may demand a CSRF token, which the forwarder does not send; if so, exempt it."
	acceptAdvice   = `Laravel redirects an invalid request unless -header-file has "Accept: application/json".`
	ownRateAdvice  = "If it refuses only some keys, and the others are slow, set -adapt-rate=false."
)

// failureAdvice says what to check for the faults that sources name, and what becomes of the messages.
func (g *Group) failureAdvice(p Problem, sources sharing) string {
	var sentences []string
	say := func(text string) {
		if text != "" && !slices.Contains(sentences, text) {
			sentences = append(sentences, text)
		}
	}
	if p.Code == "dependency_down" && p.Severity != Error { // requests succeed again
		return "Wait: the forwarder sends those messages again by itself."
	}
	if strings.Contains(p.Text, partlyDown) {
		say("Check each instance of the service, and each shard or system that it calls.")
	}
	faults := sources.faults()
	for _, fault := range faults[:min(len(faults), 3)] {
		if !strings.Contains(p.Text, fault.String()) && fault.Kind != forwarding.Unknown {
			say("For some messages, " + fault.String() + ".")
		}
		say(faultAdvice(fault))
	}
	for _, r := range sources {
		say(outlook(r.Condition))
		say(g.handoverAdvice(r.owner))
	}
	unpaused := sources.has(func(r *report) bool { _, _, paused := g.pauseOf(r.key); return !paused })
	if p.Code == "dead_lettering" && p.Severity == Error && unpaused {
		say("If good messages are among them, pause the topic until the cause is fixed.")
	}
	switch {
	case strings.HasPrefix(p.Command, "marshal skip"):
		say(skipAdvice(p.Command))
	case strings.HasPrefix(p.Command, "marshal deadletters"):
		say("List the dead letters to see their errors; marshal replay sends them again.")
	}
	return strings.Join(sentences, " ")
}

// needsOperator reports whether a fault lasts until a flag or the service is changed.
func needsOperator(f forwarding.Fault) bool {
	switch f.Kind {
	case forwarding.WrongURLOrCredential, forwarding.AboutTheMessage, forwarding.RejectsNearlyEverything,
		forwarding.ReplyWithoutContentLength, forwarding.EncodedReply:
		return true
	}
	return false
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
		return "Probably a wrong URL or credential. " + response + settingsAdvice(f.Status)
	case forwarding.AboutTheMessage:
		advice := "The service accepts most messages, and gives that answer for these. It should answer 422 if a message can never succeed, " +
			"which makes it a dead letter. " + response
		if strings.HasPrefix(f.Status, "3") {
			advice += acceptAdvice
		}
		return strings.TrimSpace(advice)
	case forwarding.ErrorStatus:
		if f.Status == strconv.Itoa(forwarding.StatusCSRF) {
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
func settingsAdvice(status string) string {
	switch code, _, _ := strings.Cut(status, " "); {
	case code == "401", code == "403":
		return "A token may have expired: check the credential in -header-file or -url. A change to that file needs no restart. " + csrfAdvice
	case code == "404", code == "405":
		return "Check that the service takes POST requests at -url."
	case code == "415":
		return "Check -content-type, and the content-type header of the messages that have one."
	case strings.HasPrefix(code, "3"):
		return "Redirects are not followed, so set -url to the final address. If they lead to a login page, check -header-file. " + acceptAdvice
	}
	return "Check -url, -header-file and -content-type."
}

// outlook says what becomes of the message of a condition.
func outlook(c Condition) string {
	switch {
	case c.Cause == extension.CauseOutput:
		return "The outputs are the service's replies. The forwarder's log has the error, and the forwarder keeps retrying the write."
	case c.Cause == extension.CauseUsual:
		return "This is normal if the service takes this long. " + unanswered
	case c.Kind == "stalled":
		return "Find out what the service waits for. If it is overloaded, lower -concurrency. " + unanswered
	case c.Kind == "dead_lettering" && c.Detail == extension.DetailAttempts:
		return "Messages have used up -max-attempts, which good ones also do while a part of the service is down. " +
			"With -max-attempts 0 they wait instead, and 400 or 422 still makes a dead letter of a bad one."
	case c.Kind == "dead_lettering":
		return ""
	case c.Kind == "blocked" && strings.Contains(c.Reason, forwarding.NoDeadLetterTopic):
		return "A message that the forwarder has given up on blocks its key. A restart sends it again, and with -dead-letter-topic it can become a dead letter."
	case c.Kind == "blocked":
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
	case c.Kind == "retrying":
		return "The forwarder gives up on a message after -max-attempts, unless that is 0, as it is by default without -dead-letter-topic."
	}
	return ""
}

package forwarding

import "strings"

// Reword restates a log line, an error, a notice or a reason of the library for the user of a forwarder.
func Reword(text string) string { return rewording.Replace(text) }

// NoDeadLetterTopic is part of the restated reason of a message that has nowhere to go.
const NoDeadLetterTopic = "-dead-letter-topic is not set"

var rewording = func() *strings.Replacer {
	var pairs []string
	for _, p := range phrases {
		pairs = append(pairs, p.library, p.forwarder)
	}
	return strings.NewReplacer(pairs...)
}()

// phrases holds the library's texts that a forwarder can produce, and that name something of the Go API. They
// are whole phrases, so that a topic's name or a quoted response stays as it is. Where two begin at the same
// place, the earlier applies. A test checks that the library still has each of them.
var phrases = []struct{ library, forwarder string }{
	// Failed requests.
	{"retrying because the handler postponed the message with RetryAfter", "so its key waits"},
	{"retrying because the handler paused the worker with Unavailable", "so all requests wait"},
	{"the handler paused the worker with Unavailable", "all requests wait until the service is back"},
	{"neither DeadLetterTopic nor OnDeadLetter is set", NoDeadLetterTopic},
	{"correct DeadLetterTopic", "correct -dead-letter-topic"},
	{"if TopicPattern matches dead-letter topics, set ExcludePattern; then", "if -topic names a dead-letter topic, remove it there; then"},
	{"the handler has postponed messages", "messages wait to be sent again"},
	{"the worker has reached its share of RateLimit", "the forwarder has reached its share of -rate"},

	// Slow requests.
	{"the handler has not returned", "the service has not answered yet"},
	{"check for a hung handler or a missing Commit, or set StallTimeout if handlers may take this long",
		"a request that the service does not answer ends at -request-timeout"},
	{"is paused at MaxInFlight or its share of MaxBufferedBytes: the handler of", "is paused because too many of its messages are waiting: the request for"},
	{"the handler of skipped offset", "the request for skipped offset"},
	{"; handlers should return when their context ends", ""},
	{"Run is returning while cancelled calls are still running", "stopping while cancelled requests have not ended"},
	{"the application is busy or not reading", "the forwarder is busy with other requests"},
	{"the application is not reading; check for a hung handler, or call Pause", "the forwarder is busy with other requests; check the service"},
	{"after DrainTimeout expired", "after the wait for its requests timed out"},
	{"so Run starts fewer handlers than Concurrency", "so the forwarder sends fewer requests than its concurrency limit"},
	{"goroutines wait", "tasks wait"},
	{"goroutines are waiting", "tasks are waiting"},

	// Replies.
	{"create it or correct the handler", "create it or correct -output-topic"},
	{"; correct the handler", "; correct -output-topic"},
	{"emit less, or raise", "make the replies smaller, or raise"},
	{"ExactlyOnce: ", "-exactly-once: "},
	{"ExactlyOnce needs topic IDs", "-exactly-once needs topic IDs"},
	{"without ExactlyOnce", "without -exactly-once"},
	{"set the option on it or stop it", "turn that on for it or stop it"},

	// Claims and leases.
	{"starting at StartOffset", "starting where -start says"},
	{"because StartOffset does not apply", "because -start does not apply"},
	{"set by a Seek", "set by a seek"},
	{" (FastReclaim takes over from a single crashed instance in about a second)", ""},
	{"A longer lease (WithLease, up to", "A longer lease (-lease, up to"},
	{"WithLease allows no longer lease", "-lease allows no longer lease"},
	{"use the same ClaimEntireTopic on all members", "a forwarder claims single partitions, so make the other members do the same"},
	{", or with a higher MaxBufferedBytes", ""},
	{"add workers or raise MaxBufferedBytes (now", "add forwarders (each has"},
	{"use fewer topics in one Marshaler", "name fewer topics in -topic"},
	{"; raise MaxBatchBytes", "; a forwarder cannot read it, so pass it with marshal seek"},
	{"RunOptions.MaxOutage is", "-max-outage is"},
	{"a time.Duration counts nanoseconds, so write the unit", "check the unit"},
	{" * time.Second", "s"},

	// Properties in the file of -config that have no effect.
	{"use ConsumerOptions.StartOffset and OnOutOfRange", "use -start"},
	{"commit every message, or use Run", "a message is committed once the service has accepted it"},
	{"pass the group to NewMarshaler", "use -group"},
	{"use a stable client ID and RunOptions.KeepPartitions", "use -id"},
	{"use WithLease", "use -lease"},
	{"use ConsumerOptions.StallTimeout", "use -request-timeout"},
	{"use ConsumerOptions.MaxInFlight", "use -concurrency"},
	{"use ConsumerOptions.ExcludePattern", "only the topics of -topic are read"},
	{"TopicPattern never matches them", "only the topics of -topic are read"},
	{"use ConsumerOptions.ExactlyOnce, which", "use -exactly-once, which"},
	{"ConsumerOptions.ExactlyOnce chooses", "-exactly-once chooses"},
	{"set RunOptions.Partitioner, or outputs are", "replies are"},
	{"Emit takes bytes", "replies are written as they arrive"},
	{"use ConsumerOptions.CommitInterval", noFlag},
	{"use ConsumerOptions.MaxBufferedBytes and MaxInFlight", noFlag},
	{"see ConsumerOptions.CoPartition and Weight", noFlag},
	{"use ReadLag", noFlag},
	{"call interceptors from the handler", noFlag},
}

const noFlag = "marshal forward has no such setting"

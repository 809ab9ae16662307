package forwarding

import "strings"

// Reword restates a log line, an error, a notice or a reason of the library for the user of a forwarder.
func Reword(text string) string { return rewording.Replace(text) }

var rewording = strings.NewReplacer(phrases...)

// phrases holds the library's texts that a forwarder can produce, and that name something of the Go API, each
// followed by its replacement. They are whole phrases, so that a topic's name or a quoted response stays as it is.
// Where two begin at the same place, the earlier applies. A test checks that the library still has each of them.
var phrases = []string{
	// Workers publish these in the reasons of their conditions. They are wire values, which forwarders
	// of earlier releases also publish, so their phrases must stay.
	"the handler paused the worker with Unavailable", "all requests wait until the service is back",
	"neither DeadLetterTopic nor OnDeadLetter is set", "-dead-letter-topic is not set",
	"if TopicPattern matches dead-letter topics, set ExcludePattern; then", "if -topic names a dead-letter topic, remove it there; then",
	"the handler has postponed messages", "messages wait to be sent again",
	"the worker has reached its share of RateLimit", "the forwarder has reached its share of -rate",
	"the handler has not returned", "the service has not answered yet",
	"the application is busy or not reading", "the forwarder is busy with other requests",
	"correct the handler", "correct -output-topic",
	"emit less, or raise", "make the replies smaller, or raise",

	// These tell a Go user which option or call is involved. A line that need not do so is worded for
	// both audiences, and has no phrase.
	"retrying because the handler postponed the message with RetryAfter", "so its key waits",
	"retrying because the handler paused the worker with Unavailable", "so all requests wait",
	"correct DeadLetterTopic", "correct -dead-letter-topic",
	"check for a hung handler or a missing Commit, or set StallTimeout if handlers may take this long",
	"a request that the service does not answer ends at -request-timeout",
	"is paused at MaxInFlight or its share of MaxBufferedBytes: the handler of", "is paused because too many of its messages are waiting: the request for",
	"; handlers should return when their context ends", "",
	"the application is not reading; check for a hung handler, or call Pause", "the forwarder is busy with other requests; check the service",
	"ConsumerOptions.ExactlyOnce", "-exactly-once",
	"without ExactlyOnce, so the outputs of its partitions can be repeated; set the option on it",
	"without -exactly-once, so the outputs of its partitions can be repeated; turn that on for it",
	"at StartOffset", "where -start says",
	"use WithLease", "use -lease",
	" (FastReclaim takes over from a single crashed instance in about a second)", "",
	"use the same ClaimEntireTopic on all members", "a forwarder claims single partitions, so make the other members do the same",
	", or with a higher MaxBufferedBytes", "",
	"; raise MaxBatchBytes", "; a forwarder cannot read it, so pass it with marshal seek",
	"RunOptions.MaxOutage is", "-max-outage is",
	"a time.Duration counts nanoseconds, so write the unit", "check the unit",
	" * time.Second", "s",

	// These name what replaces a property in the file of -config.
	"use ConsumerOptions.StartOffset and OnOutOfRange", "use -start",
	"commit every message, or use Run", "a message is committed once the service has accepted it",
	"pass the group to NewMarshaler", "use -group",
	"use a stable client ID and RunOptions.KeepPartitions", "use -id",
	"use ConsumerOptions.StallTimeout", "use -request-timeout",
	"use ConsumerOptions.MaxInFlight", "use -concurrency",
	"use ConsumerOptions.ExcludePattern", "only the topics of -topic are read",
	"set RunOptions.Partitioner, or outputs are", "replies are",
	"use ConsumerOptions.CommitInterval", noFlag,
	"use ConsumerOptions.MaxBufferedBytes and MaxInFlight", noFlag,
	"see ConsumerOptions.CoPartition and Weight", noFlag,
	"use ReadLag", noFlag,
}

const noFlag = "marshal forward has no such setting"

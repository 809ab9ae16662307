package diagnose

import (
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

var plainWord = regexp.MustCompile(`^[\w@+:,./-]+$`)

const (
	kafkaGroupsTool  = "kafka-consumer-groups.sh"
	kafkaConfigsTool = "kafka-configs.sh"
)

// IsKafkaCommand reports whether a problem's command runs one of Kafka's tools, whose connection flags
// differ from those of marshal.
func IsKafkaCommand(command string) bool {
	return strings.HasPrefix(command, kafkaGroupsTool+" ") || strings.HasPrefix(command, kafkaConfigsTool+" ")
}

// AlterTopicCommand returns the command that gives a topic some settings, which must need no quotes.
func AlterTopicCommand(topic, settings string) string {
	return kafkaConfigsTool + " --alter --entity-type topics" + Flag("-entity-name", topic) + " --add-config " + settings
}

// Flag returns a space, a flag and its value, quoted so that a shell passes the value on unchanged.
func Flag(name, value string) string {
	if strings.HasPrefix(value, "-") {
		return " -" + name + "=" + quote(value)
	}
	return " -" + name + " " + quote(value)
}

func quote(word string) string {
	switch {
	case plainWord.MatchString(word):
		return word
	case utf8.ValidString(word) && !strings.ContainsFunc(word, func(r rune) bool { return !unicode.IsPrint(r) }):
		// A backslash goes outside the quotes too, because fish treats it as an escape inside them.
		return "'" + strings.NewReplacer(`'`, `'\''`, `\`, `'\\'`).Replace(word) + "'"
	}
	var b strings.Builder
	for i := range len(word) {
		if plainWord.MatchString(word[i : i+1]) {
			b.WriteByte(word[i])
		} else {
			fmt.Fprintf(&b, `\%03o`, word[i])
		}
	}
	return "$'" + b.String() + "'"
}

// Command returns the command line that applies a verb to a topic or partition.
func Command(verb, group string, k lease.Key) string {
	line := "marshal " + verb + Flag("group", group) + Flag("topic", k.Topic)
	if k.Partition != lease.WholeTopic {
		line += fmt.Sprint(" -partition ", k.Partition)
	}
	return line
}

// peek returns the command line that shows a message.
func peek(k lease.Key, offset int64) string {
	return fmt.Sprint("marshal peek", Flag("topic", k.Topic), " -partition ", k.Partition, " -offset ", offset)
}

// MemberCommand returns the command line that applies a verb to a member.
func MemberCommand(verb, group, client string) string {
	return "marshal " + verb + Flag("group", group) + Flag("client", client)
}

package explain

import (
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

var plainWord = regexp.MustCompile(`^[\w@+:,./-]+$`)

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

// MemberCommand returns the command line that applies a verb to a member.
func MemberCommand(verb, group, client string) string {
	return "marshal " + verb + Flag("group", group) + Flag("client", client)
}

// command returns the command line of the finding's action, if it has one.
func (t *teller) command() string {
	switch a := t.Action; a.Verb {
	case diagnose.Peek:
		return fmt.Sprint("marshal peek", Flag("topic", a.Key.Topic), " -partition ", a.Key.Partition, " -offset ", a.Offset)
	case diagnose.Skip, diagnose.SkipToDeadLetter:
		return fmt.Sprint(Command("skip", t.group, a.Key), " -offset ", a.Offset, optional(a.Verb == diagnose.SkipToDeadLetter, " -dead-letter"))
	case diagnose.Why:
		return Command("why", t.group, a.Key)
	case diagnose.Resume:
		return Command("resume", t.group, a.Key)
	case diagnose.Undrain:
		return MemberCommand("undrain", t.group, t.Control.Client)
	case diagnose.ListDeadLetters:
		return "marshal deadletters" + Flag("group", t.group)
	case diagnose.DeleteOffsets:
		return "kafka-consumer-groups.sh --delete-offsets" + Flag("-group", t.group) + Flag("-topic", a.Key.Topic)
	}
	return ""
}

package deadletter

import (
	"regexp"
	"strings"
)

// MaxError is how many bytes of an error are examined. Run writes no more, but any producer can
// write to the topic.
const MaxError = 1024

// MaxVariants is how many different errors of one shape are kept apart.
const MaxVariants = 5

// Variable matches the parts of an error that often differ from message to message: quoted strings,
// and words that contain a digit or an @.
var Variable = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|\B'[^']*'\B|[\w.+-]*[\d@](?:[\w.+@-]*\w)?`)

// ReplaceParts returns text with the selected parts replaced. Each part is a start and an end index.
func ReplaceParts(text string, parts [][]int, with string, selected func(i int) bool) string {
	var b strings.Builder
	end := 0
	for i, p := range parts {
		if selected(i) {
			b.WriteString(text[end:p[0]])
			b.WriteString(with)
			end = p[1]
		}
	}
	return b.String() + text[end:]
}

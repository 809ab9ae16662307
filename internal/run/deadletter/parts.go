package deadletter

import (
	"regexp"
	"strings"

	"github.com/kafka-marshal/marshal/internal/forwarding"
)

// MaxError is how many bytes of an error are examined. Run writes no more, but any producer can
// write to the topic.
const MaxError = 1024

// Shorten limits an error to MaxError bytes. It leaves out the middle, because a wrapped error has its
// cause at the end.
func Shorten(text string) string {
	const gap = "..."
	if len(text) <= MaxError {
		return text
	}
	return strings.ToValidUTF8(text[:MaxError/2]+gap+text[len(text)-MaxError/2+len(gap):], "")
}

// MaxVariants is how many different errors of one shape are kept apart.
const MaxVariants = 5

const variableWords = `\B'[^']*'\B|[\w.+-]*[\d@](?:[\w.+@-]*\w)?`

var (
	// variable matches the parts of an error that often differ from message to message: quoted strings,
	// and words that contain a digit or an @.
	variable = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|` + variableWords)
	// variableInJSON is the same inside a JSON string.
	variableInJSON = regexp.MustCompile(`\\".*?\\"|` + variableWords)
	// reasonField matches the name of a JSON field in which services say what is wrong.
	reasonField = regexp.MustCompile(`(?i)^"(error|(error_?)?(message|msg|description|code)|detail|title|reason)"$`)
)

// Readable returns an error with a service's response as the service has sent it. A forwarder stores
// that with escapes.
func Readable(text string) string {
	before, body, after := forwarding.CutBody(text)
	return before + body + after
}

// Divide returns the Readable start of an error, and the parts of that which often differ from message
// to message. Each part is a start and an end index. A service's response is divided like any other
// text, although it is in quotes.
func Divide(text string) (readable string, parts [][]int) {
	before, body, after := forwarding.CutBody(text[:min(len(text), MaxError)])
	return before + body + after, appendParts(appendParts(nil, before, 0), body, len(before))
}

// appendParts appends the variable parts of text, which starts at an offset in the error.
func appendParts(parts [][]int, text string, offset int) [][]int {
	previous := []int{0, 0}
	for _, p := range variable.FindAllStringIndex(text, -1) {
		if text[p[0]] == '"' && strings.TrimSpace(text[previous[1]:p[0]]) == ":" && reasonField.MatchString(text[previous[0]:previous[1]]) {
			for _, inner := range variableInJSON.FindAllStringIndex(text[p[0]:p[1]], -1) {
				parts = append(parts, []int{offset + p[0] + inner[0], offset + p[0] + inner[1]})
			}
		} else {
			parts = append(parts, []int{offset + p[0], offset + p[1]})
		}
		previous = p
	}
	return parts
}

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

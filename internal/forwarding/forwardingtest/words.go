// Package forwardingtest checks the texts that users of "marshal forward" get.
package forwardingtest

import (
	"regexp"
	"strings"
)

var libraryWord = regexp.MustCompile(`\b[A-Z][a-z]+([A-Z][a-z]*)+\b|\bforward\.\w|of type|[hH]andler|application|goroutine|callback|` +
	`\b(Run|Commit|Emit|Seek|Pause|Postpone|Permanent|Concurrency|Partitioner|Marshaler|Consumer)\b|\bUnavailable\b`)

// httpTerms look like names of the library.
var httpTerms = strings.NewReplacer("Service Unavailable", "", "Permanent Redirect", "", "application/", "")

// LibraryWords returns the lines of a text that name something of the Go API, which the user of
// "marshal forward" does not have.
func LibraryWords(text string) (lines []string) {
	for line := range strings.Lines(text) {
		if word := libraryWord.FindString(httpTerms.Replace(line)); word != "" {
			lines = append(lines, word+" in: "+line)
		}
	}
	return lines
}

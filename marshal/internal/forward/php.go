package forward

import (
	"bytes"
	"encoding/json"
	"index/suffixarray"
	"iter"
	"regexp"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/forwarding"
	"github.com/kafka-marshal/marshal/marshal/internal/forward/flow"
)

// With display_errors on, PHP answers 200 to an uncaught exception, and appends the error to the page.

// phpFailure returns the result of a 2xx response whose page has such an error. It quotes nothing of the page,
// because an exception's text and its stack trace can hold passwords, and parts of the message in any form.
func phpFailure(code int) result {
	fault := forwarding.Fault{Kind: forwarding.ErrorStatus, Status: statusText(code)}
	text := forwarding.Returned + fault.Status + " with PHP's fatal error in the page; " +
		"turn display_errors off, so that PHP answers 500, and log_errors on, so that PHP's log has the error"
	// As a 2xx, the request would be a success to the alert rules.
	return result{outcome: flow.Failed, status: broken, err: forwarding.Error{Fault: fault, Text: text}}
}

// hasPHPError reports whether the page that answers m shows that a PHP script has died. A healthy service may
// quote such an error, so one does not count if m has it too, or if the page is JSON, which PHP's own would break.
func hasPHPError(page []byte, m *marshal.Message) bool {
	var sent *suffixarray.Index // a batch of log lines can have thousands of errors to look up
	for text := range phpErrors(page) {
		if sent == nil {
			if json.Valid(page) {
				return false
			}
			parts := [][]byte{m.Value, m.Key}
			for _, h := range m.Headers {
				parts = append(parts, h.Value)
			}
			sent = suffixarray.New(plainText(bytes.Join(parts, nil)))
		}
		if sent.Lookup(plainText(text), 1) == nil {
			return true
		}
	}
	return false
}

// phpErrorText matches an error up to its line number.
var phpErrorText = regexp.MustCompile(`(?s)^(?:.*?(?: on line (?:<[bi]>)?|\.php:)\d+|.*)`)

// maxPHPErrorText keeps the search of a page linear, even if it has many errors.
const maxPHPErrorText = 500

// phpErrors yields the start of each error in a page that is of a kind that ends a PHP script.
func phpErrors(page []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for _, name := range []string{"Fatal error", "Parse error"} {
			for from := 0; ; {
				i := bytes.Index(page[from:], []byte(name))
				if i < 0 {
					break
				}
				at := from + i
				from = at + len(name)
				text := page[at:min(at+maxPHPErrorText, len(page))]
				if isPHPError(page[:at], name, text[len(name):]) && !yield(phpErrorText.Find(text)) {
					return
				}
			}
		}
	}
}

// phpLocation matches a line that ends as PHP's errors do.
var phpLocation = regexp.MustCompile(`^.* in .+ on line \d`)

// isPHPError reports whether the text around the name of an error has one of PHP's forms: HTML, Xdebug's table, or a
// line of its own. A healthy importer may print "Parse error" for a row, so that line must name PHP or a script.
func isPHPError(before []byte, name string, after []byte) bool {
	follows := func(text string) bool { return bytes.HasSuffix(before, []byte(text)) }
	switch {
	case follows("<b>"):
		return bytes.HasPrefix(after, []byte("</b>:"))
	case !bytes.HasPrefix(after, []byte(": ")):
		return false
	case follows("( ! )</span> "):
		return true
	}
	before, named := bytes.CutSuffix(before, []byte("PHP "))
	startsLine := len(before) == 0 || follows("\n")
	return startsLine && (named || name == "Fatal error" || phpLocation.Match(after))
}

// notPlain matches the escapes of JSON and HTML, also an entity that is cut off, and all but ASCII letters and digits.
var notPlain = regexp.MustCompile(`\\+(?:u[[:xdigit:]]{4}|[nrt])|&#?[[:alnum:]]+(?:;|$)|[^[:alnum:]]`)

// plainText returns what remains the same of a text if a service escapes or unescapes it.
func plainText(text []byte) []byte { return notPlain.ReplaceAll(text, nil) }

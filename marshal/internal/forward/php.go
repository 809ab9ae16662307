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
	for line := range phpErrors(page) {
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
		if sent.Lookup(plainText(line), 1) == nil {
			return true
		}
	}
	return false
}

// phpErrorLine matches the first line of an error, up to its line number.
var phpErrorLine = regexp.MustCompile(`^(?:.*? on line (?:<[bi]>)?\d+|.*)`)

// maxPHPErrorLine keeps the search of a page linear, even if the page is one line with many errors.
const maxPHPErrorLine = 500

// phpErrors yields the first line of each error in a page that is of a kind that ends a PHP script.
func phpErrors(page []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		lastLocation := bytes.LastIndex(page, []byte(" on line "))
		for _, name := range []string{"Fatal error", "Parse error"} {
			for from := 0; ; {
				i := bytes.Index(page[from:], []byte(name))
				if i < 0 {
					break
				}
				at := from + i
				from = at + len(name)
				if isPHPError(page[:at], page[from:], at < lastLocation) && !yield(phpErrorLine.Find(page[at:min(at+maxPHPErrorLine, len(page))])) {
					return
				}
			}
		}
	}
}

// isPHPError reports whether the text around the name of an error has one of PHP's forms: HTML, Xdebug's table, or a
// line of its own. Other programs print such lines too, so a line must name PHP or an uncaught exception, or PHP's
// "on line" must follow.
func isPHPError(before, after []byte, located bool) bool {
	follows := func(text string) bool { return bytes.HasSuffix(before, []byte(text)) }
	if follows("<b>") {
		return bytes.HasPrefix(after, []byte("</b>:"))
	}
	before, named := bytes.CutSuffix(before, []byte("PHP "))
	uncaught := bytes.HasPrefix(after, []byte(": Uncaught "))
	startsLine := len(before) == 0 || follows("\n")
	return bytes.HasPrefix(after, []byte(": ")) && (startsLine && (named || uncaught || located) || follows("( ! )</span> "))
}

// notPlain matches the escapes of JSON and HTML, and all but ASCII letters and digits.
var notPlain = regexp.MustCompile(`\\+u[[:xdigit:]]{4}|&#?[[:alnum:]]+;|[^[:alnum:]]`)

// plainText returns what remains the same of a text if a service escapes or unescapes it.
func plainText(text []byte) []byte { return notPlain.ReplaceAll(text, nil) }

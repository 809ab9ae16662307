package forward

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/run"
)

// With display_errors on, PHP answers 200 to an uncaught exception, and appends the error to the page. The status
// still commits the message, but the log must not stay silent.

// phpExcerpt is how much of such an error is kept. It exceeds maxQuote, so that secrets are still whole when they
// are removed.
const phpExcerpt = 2 << 10

// findPHPError returns the start of an error in a page that has ended a PHP script, or nil.
func findPHPError(page []byte) []byte {
	for _, name := range []string{"Fatal error", "Parse error"} {
		for from := 0; ; {
			i := bytes.Index(page[from:], []byte(name))
			if i < 0 {
				break
			}
			at := from + i
			if from = at + len(name); isPHPError(page[:at], page[from:]) {
				return page[at:min(at+phpExcerpt, len(page))]
			}
		}
	}
	return nil
}

// isPHPError reports whether the text around the name of an error has one of PHP's forms: HTML, Xdebug's table, or a
// line of its own. A reply that only quotes such a line in a JSON string has none.
func isPHPError(before, after []byte) bool {
	follows := func(text string) bool { return bytes.HasSuffix(before, []byte(text)) }
	if follows("<b>") {
		return bytes.HasPrefix(after, []byte("</b>:"))
	}
	before = bytes.TrimSuffix(before, []byte("PHP "))
	return bytes.HasPrefix(after, []byte(": ")) && (len(before) == 0 || follows("\n") || follows("( ! )</span> "))
}

var pageBuffers = sync.Pool{New: func() any { return new([8 * phpExcerpt]byte) }}

// discardPage reads a body to its end, and returns what findPHPError finds in it.
func discardPage(body io.Reader) (phpError string, err error) {
	buffer := pageBuffers.Get().(*[8 * phpExcerpt]byte)
	defer pageBuffers.Put(buffer)
	for n := 0; ; {
		var read int
		read, err = body.Read(buffer[n:])
		if n += read; n < len(buffer) && err == nil {
			continue
		}
		if found := findPHPError(buffer[:n]); len(found) > len(phpError) { // it may have been cut off before
			phpError = string(found)
		}
		switch {
		case err == io.EOF:
			return phpError, nil
		case err != nil:
			return "", err
		}
		n = copy(buffer[:], buffer[n-phpExcerpt:])
	}
}

// phpWarnings limits the log lines about such pages.
type phpWarnings struct {
	limiter problems.Limiter
	pages   atomic.Int64 // so far
}

// add logs that a message was committed although its page has an error, which must hold no credential.
func (w *phpWarnings) add(ctx context.Context, m *marshal.Message, phpError string) {
	pages := w.pages.Add(1)
	if !w.limiter.Allow("", time.Now()) {
		return
	}
	contents := []string{string(m.Value), string(m.Key)}
	for _, h := range m.Headers {
		contents = append(contents, string(h.Value))
	}
	run.Warn(ctx, m.Offset, fmt.Sprintf("%s/%d: offset %d is committed because the service answered 2xx, but the page has PHP's fatal error "+
		"(pages with one so far: %d); turn display_errors off, so that PHP answers 500: %s", m.Topic, m.Partition, m.Offset, pages, quote(redact(phpError, contents))))
}

package forward

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// outcome is what a request means for its message.
type outcome int

const (
	accepted  outcome = iota // commit it
	rejected                 // make it a dead letter
	failed                   // count an attempt
	keyWaits                 // retry it later, without counting an attempt
	down                     // the whole worker waits
	broken                   // the connection broke before the response was complete
	abandoned                // the claim is ending, or the worker is stopping
)

// result describes one request.
type result struct {
	outcome outcome
	err     error         // nil if accepted or abandoned
	reply   []byte        // the body to emit, if accepted
	delay   time.Duration // for keyWaits and down; 0 selects Run's backoff
	reused  bool          // a connection that had served another request broke before any status arrived
}

const (
	// MaxReply is the size of the largest reply that is emitted. With its key, such a reply usually still
	// fits in a topic with Kafka's default max.message.bytes.
	MaxReply = 1_000_000

	maxQuote         = 200                    // bytes of a body in an error
	probeInterval    = 500 * time.Millisecond // while no connection can be made
	unavailableDelay = time.Second            // after a 503 without Retry-After
)

// statusResult is the result of a status other than 2xx. body is the start of the body, without secrets.
func statusResult(status int, retryAfter time.Duration, body string) result {
	text := strings.TrimSpace(fmt.Sprintf("the service returned %d %s", status, http.StatusText(status)))
	if body = strings.TrimSpace(body); body != "" {
		text += ": " + quote(body)
	}
	err := errors.New(text)

	switch status {
	case http.StatusBadRequest, http.StatusRequestEntityTooLarge, http.StatusUnprocessableEntity, http.StatusRequestHeaderFieldsTooLarge:
		return result{outcome: rejected, err: err}
	case http.StatusTooManyRequests:
		return result{outcome: keyWaits, err: tooManyRequests{err}, delay: retryAfter}
	case http.StatusServiceUnavailable:
		return result{outcome: down, err: err, delay: cmp.Or(retryAfter, unavailableDelay)}
	}
	if isMisdirected(status) {
		err = fmt.Errorf("probably a wrong URL or credential; check -url, -header-file and -content-type: %w", err)
		return result{outcome: keyWaits, err: wrongURLOrCredential{err}}
	}
	return result{outcome: failed, err: err}
}

// isMisdirected reports whether a status says more about the forwarder's settings than about the message.
func isMisdirected(status int) bool {
	switch status {
	case http.StatusUnauthorized, http.StatusForbidden, http.StatusNotFound, http.StatusMethodNotAllowed, http.StatusUnsupportedMediaType:
		return true
	}
	return status/100 == 3
}

// parseRetryAfter reads a Retry-After header, which holds seconds or a date. It returns 0 if the header
// is missing, invalid or in the past.
func parseRetryAfter(value string, now time.Time) time.Duration {
	const longest = 24 * time.Hour // as in RetryAfter
	seconds, err := strconv.ParseUint(value, 10, 32)
	if err == nil || errors.Is(err, strconv.ErrRange) {
		return min(time.Duration(seconds)*time.Second, longest)
	}
	if date, err := http.ParseTime(value); err == nil {
		return min(max(date.Sub(now), 0), longest)
	}
	return 0
}

// quote returns the start of a text from the service, with everything escaped that is not printable.
func quote(text string) string {
	if len(text) > maxQuote {
		return strconv.Quote(text[:maxQuote]) + "..."
	}
	return strconv.Quote(text)
}

package forward

import (
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/forwarding"
	"github.com/kafka-marshal/marshal/marshal/internal/forward/flow"
)

// result describes one request.
type result struct {
	outcome flow.Outcome
	status  status
	err     error         // nil if accepted or abandoned
	reply   []byte        // the body to emit, if accepted
	delay   time.Duration // from Retry-After, if that applies
	reused  bool          // a connection that had served another request broke before any status arrived
}

const (
	// MaxReply is the size of the largest reply that is emitted. With its key, such a reply usually still
	// fits in a topic with Kafka's default max.message.bytes.
	MaxReply = 1_000_000

	maxQuote = 200 // bytes of a body in an error

	// largeHeaders is the size of Marshal-Headers above which it may be the reason for a rejection. Many servers
	// allow 8 KB for one header, or for all together.
	largeHeaders = 4 << 10
)

// faultf returns an error of which the group learns only the kind.
func faultf(kind forwarding.Kind, format string, args ...any) forwarding.Error {
	return forwarding.Error{Fault: forwarding.Fault{Kind: kind}, Text: fmt.Sprintf(format, args...)}
}

// refusal describes a response whose status is not 2xx.
type refusal struct {
	status      int
	retryAfter  string // the header
	body        string // its start, without secrets
	headerBytes int    // of the request's Marshal-Headers
}

// result returns what the response means, if it arrives at the given time.
func (r refusal) result(now time.Time) result {
	status := strings.TrimSpace(fmt.Sprint(r.status, " ", http.StatusText(r.status)))
	text := forwarding.Returned + status
	if r.headerBytes > largeHeaders && (r.status == http.StatusBadRequest || r.status == http.StatusRequestHeaderFieldsTooLarge) {
		text += fmt.Sprintf(" (Marshal-Headers has %d bytes; if the server allows fewer, set -max-header-bytes below its limit)", r.headerBytes)
	}
	if body := strings.TrimSpace(r.body); body != "" {
		text += ": " + quote(body)
	}
	as := func(kind forwarding.Kind) error {
		return forwarding.Error{Fault: forwarding.Fault{Kind: kind, Status: status}, Text: text}
	}
	delay := parseRetryAfter(r.retryAfter, now)

	switch r.status {
	case http.StatusRequestEntityTooLarge:
		if r.retryAfter != "" { // RFC 9110 calls that temporary
			return result{outcome: flow.Deferred, err: as(forwarding.TooLargeForNow), delay: delay}
		}
		fallthrough
	case http.StatusBadRequest, http.StatusUnprocessableEntity, http.StatusRequestHeaderFieldsTooLarge:
		return result{outcome: flow.Rejected, err: as(forwarding.Rejection)}
	case http.StatusTooManyRequests:
		return result{outcome: flow.Throttled, err: as(forwarding.TooManyRequests), delay: delay}
	case http.StatusServiceUnavailable:
		if delay > 0 {
			return result{outcome: flow.Down, err: as(forwarding.AskedToWait), delay: delay}
		}
		return result{outcome: flow.Unavailable, err: as(forwarding.ServiceUnavailable)}
	case http.StatusBadGateway, http.StatusGatewayTimeout:
		return result{outcome: flow.BadGateway, err: as(forwarding.BadGateway)}
	}
	if isMisdirected(r.status) {
		text = "probably a wrong URL or credential; check -url, -header-file and -content-type: " + text
		return result{outcome: flow.Deferred, err: as(forwarding.WrongURLOrCredential)}
	}
	return result{outcome: flow.Failed, err: as(forwarding.ErrorStatus)}
}

// contentEncoding returns the first encoding that a response's body has, or "".
func contentEncoding(h http.Header) string {
	for name := range strings.SplitSeq(strings.Join(h.Values("Content-Encoding"), ","), ",") {
		if name = strings.TrimSpace(name); name != "" && !strings.EqualFold(name, "identity") {
			return name
		}
	}
	return ""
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

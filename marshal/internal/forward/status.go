package forward

import (
	"net/http"
	"strconv"
)

// status says how a request has ended, for the metrics. It is a standard HTTP status code, or one of the constants.
// So a service cannot make the number of series grow without bound.
type status int

const (
	otherCode status = iota // above 599; 1 to 5 stand for the nonstandard codes of 1xx to 5xx

	noConnection status = iota + 5
	broken              // the connection broke or a PHP script died before the response was complete
	timedOut
	cancelled // by the forwarder, because the claim was ending or the message was skipped

	statusLimit status = 600
)

func statusOf(code int) status {
	switch {
	case code < 100 || code >= int(statusLimit):
		return otherCode
	case http.StatusText(code) == "":
		return status(code / 100)
	}
	return status(code)
}

// String returns the value of the label.
func (s status) String() string {
	switch s {
	case otherCode:
		return "other"
	case 1, 2, 3, 4, 5:
		return strconv.Itoa(int(s)) + "xx"
	case noConnection:
		return "no_connection"
	case broken:
		return "broken"
	case timedOut:
		return "timeout"
	case cancelled:
		return "cancelled"
	}
	return strconv.Itoa(int(s))
}

// usualStatuses are exported even at 0, so that a rule can see their first increase.
var usualStatuses = []status{
	noConnection, broken, timedOut, cancelled,
	200, 201, 202, 204, 301, 302, 307, 308, 400, 401, 403, 404, 405, 413, 415, 422, 429, 431, 500, 502, 503, 504,
}

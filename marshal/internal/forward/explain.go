package forward

import (
	"fmt"
	"strings"

	"github.com/kafka-marshal/marshal"
)

// A worker publishes only the type of a handler's error, because its text could quote a message. So these
// types are named for the readers of the status page, and Explain recognizes them. The names cross
// releases, and must not change.
type (
	wrongURLOrCredential      struct{ error }
	tooManyRequests           struct{ error }
	brokenConnection          struct{ error }
	replyWithoutContentLength struct{ error }
)

var explanations = []struct {
	err      error
	severity string
	advice   string
}{
	{wrongURLOrCredential{}, "error", "Probably a wrong URL or credential: the service answers marshal forward with a redirect, 401, 403, " +
		"404, 405 or 415. The forwarder's log has the response. Check -url, -header-file and -content-type. The messages wait, and none becomes a dead letter."},
	{tooManyRequests{}, "warning", "The service answers marshal forward with 429 Too Many Requests. The message is sent again after Retry-After. " +
		"If that happens often, set -rate."},
	{brokenConnection{}, "warning", "The connection broke while marshal forward sent this message alone, so the message may crash the service. " +
		"Read the service's log. Such breaks count towards -max-attempts only once the service has answered another message."},
	{replyWithoutContentLength{}, "error", "The service replies to marshal forward without Content-Length or chunked encoding, so a reply that " +
		"is cut off would look complete. Make the service send either. The messages wait, and none becomes a dead letter."},
}

// Explain gives a waiting message the advice that fits a forwarder, if that is what has postponed it.
func Explain(p *marshal.Problem) {
	for _, e := range explanations {
		if p.Code == "postponed" && strings.Contains(p.Text, fmt.Sprintf("an error of type %T ", e.err)) {
			p.Severity, p.Advice = e.severity, e.advice
		}
	}
}

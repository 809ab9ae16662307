package forwarding

import (
	"strconv"
	"strings"
)

// Returned starts the error about a response. The status follows, and then the start of the body as a
// quoted Go string. Dead letters of every release have that form, so it must not change.
const Returned = "the service returned "

// StatusCSRF is Laravel's status for a request without a CSRF token.
const StatusCSRF = 419

// CutBody splits an error around the body that it quotes, and undoes the escapes in the body. The
// quotation marks stay in before and after. If it quotes no body, before is all of the error.
func CutBody(text string) (before, body, after string) {
	_, rest, _ := strings.Cut(text, Returned)
	at := strings.Index(rest, `: "`)
	if at < 0 {
		return text, "", ""
	}
	start := len(text) - len(rest) + at + len(": ")
	quoted, err := strconv.QuotedPrefix(text[start:])
	if err != nil {
		return text, "", ""
	}
	body, _ = strconv.Unquote(quoted) // QuotedPrefix has checked it
	return text[:start+1], body, text[start+len(quoted)-1:]
}

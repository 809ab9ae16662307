package forward

import (
	"errors"
	"net/http"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/kafka-marshal/marshal/internal/typed"
)

// headerLine is one line of a header file. No message shows its name or value, because a token can
// be in the place of either.
type headerLine struct {
	name, value string
	dropped     string // what surrounded the header, such as "the quotes around the line"
}

var (
	headerName = regexp.MustCompile("^[\\w!#$%&'*+.^`|~-]+$")
	// ownHeader matches the headers that describe the message or the connection.
	ownHeader = regexp.MustCompile(`(?i)^(marshal-.*|ce-.*|traceparent|tracestate|content-(type|length)|transfer-encoding|host|connection)$`)

	// curlOption matches a line of a curl command, or of curl's own configuration file.
	curlOption = regexp.MustCompile(`^(?:(?:-H|--header)[\s=]+|header\s*=\s*)(.*?)(?:\s+[\\^` + "`" + `])?$`)
	// schemeGap matches a scheme and a no-break space or the like, as copied from a web page.
	schemeGap = regexp.MustCompile(`(?i)^(bearer|basic) *[^\P{Z} ][\p{Z}]*`)
)

// parseHeaderLine reads "Name: value". Its errors complete "line 3 ...".
func parseHeaderLine(line string) (headerLine, error) {
	var h headerLine
	if option := curlOption.FindStringSubmatch(line); option != nil {
		line, _ = typed.Unquote(option[1])
		h.dropped = "curl's option and its quotes"
	} else if inner, quoted := typed.Unquote(strings.TrimSuffix(line, ",")); quoted {
		line, h.dropped = inner, "the quotes around the line"
	}
	name, value, hasColon := strings.Cut(line, ":")
	h.name, h.value = typed.Trim(name), typed.Trim(value)
	if inner, quoted := typed.Unquote(h.name); quoted { // as in JSON
		h.name, h.dropped = inner, "the quotes around the name"
		if inner, quoted := typed.Unquote(strings.TrimSuffix(h.value, ",")); quoted {
			h.value, h.dropped = inner, "the quotes around the name and the value"
		}
	}
	h.value = schemeGap.ReplaceAllString(h.value, "$1 ")

	const form = `is not of the form "Name: value"`
	switch valid := headerName.MatchString(h.name); {
	case !valid && strings.HasPrefix(line, "curl "):
		return h, errors.New(form + ": it is a curl command; keep only the header")
	case !valid && strings.Contains(h.name, "="):
		return h, errors.New(form + ": it has = in the place of the colon")
	case !valid && strings.ContainsAny(h.name, typed.QuotationMarks):
		return h, errors.New(form + ": remove the quotes")
	case !valid || !hasColon:
		return h, errors.New(form)
	case h.value == "":
		return h, errors.New(form + ": the value is empty")
	case strings.ContainsFunc(h.value, func(r rune) bool { return r != '\t' && unicode.IsControl(r) }):
		return h, errors.New("has a control character")
	case ownHeader.MatchString(h.name):
		return h, errors.New("has a header that marshal forward sets itself")
	}
	return h, nil
}

// warnings says what is probably mistyped. earlier holds the headers of the lines above.
func (h headerLine) warnings(earlier http.Header) []string {
	var warnings []string
	if h.dropped != "" {
		warnings = append(warnings, "ignoring "+h.dropped)
	}
	if strings.ContainsAny(h.name, typed.QuotationMarks) {
		warnings = append(warnings, "the name has quotes; it is sent as typed")
	} else if strings.ContainsAny(h.name, "$%") {
		warnings = append(warnings, "the name has a variable that was not expanded; it is sent as typed")
	}
	if fault := h.fault(); fault != "" {
		warnings = append(warnings, fault+"; it is sent as typed")
	}
	if strings.EqualFold(h.name, "Authorization") && earlier.Get(h.name) != "" {
		warnings = append(warnings, "an earlier line has the same header; both are sent, and most services read only the first")
	}
	return warnings
}

var (
	entityTagHeader  = regexp.MustCompile(`(?i)^(etag|if-(none-)?match|if-range)$`) // their values have quotes
	credentialHeader = regexp.MustCompile(`(?i)(authorization|auth|token|key|secret|password)$`)

	schemeAndToken = regexp.MustCompile(`(?i)^(bearer|basic|token|api-?key)(:?)(?:\s+(.*))?$`)
	// noValue matches what jq, JavaScript, Python and Go print for a missing value.
	noValue = regexp.MustCompile(`(?i)^(null|undefined|none|nil)$`)
)

// fault says why the value is probably not what was meant, or returns "".
func (h headerLine) fault() string {
	if !utf8.ValidString(h.value) {
		return "the value is not UTF-8"
	}
	if fault := typed.SecretFault(h.value); fault != "" && !(entityTagHeader.MatchString(h.name) && fault == "is in quotes") {
		return "the value " + fault
	}
	credential := credentialHeader.MatchString(h.name)
	switch m := schemeAndToken.FindStringSubmatch(h.value); {
	case m != nil && m[2] != "" && credential:
		return "the value has a colon after its scheme"
	case m != nil && (credential || strings.EqualFold(m[1], "bearer") && m[3] != ""):
		return tokenFault(m[1], m[3])
	case !credential:
		return ""
	case noValue.MatchString(h.value):
		return "the value is a program's word for a missing value"
	case strings.HasPrefix(h.value, "#"):
		return "the value seems to be only a comment"
	case strings.HasPrefix(strings.ToLower(h.value), strings.ToLower(h.name)+":"):
		return "the value repeats the header's name"
	case strings.Count(h.value, `"`)%2 == 1:
		return "the value has unmatched quotes"
	}
	return ""
}

// tokenFault is like fault for the text that follows an authentication scheme.
func tokenFault(scheme, token string) string {
	switch fault := typed.SecretFault(token); {
	case token == "":
		return "the value has a scheme but no token"
	case fault != "":
		return "the token " + fault
	case noValue.MatchString(token):
		return "the token is a program's word for a missing value"
	case schemeAndToken.MatchString(token):
		return "the value has two schemes"
	case strings.HasPrefix(token, "$"), strings.HasPrefix(token, "{") && strings.HasSuffix(token, "}"):
		return "the token has a variable that was not expanded"
	case strings.EqualFold(scheme, "basic") && strings.Contains(token, ":"):
		return "the user and password are not in base64"
	case strings.Contains(strings.TrimRight(token, "="), "="): // parameters, as in Token token="a", id="b"
		return ""
	case strings.ContainsAny(token, typed.QuotationMarks):
		return "the token has quotes"
	case strings.ContainsAny(token, " \t"):
		return "more text follows the token"
	}
	return ""
}

package main

import (
	"cmp"
	"errors"
	"net/url"
	"strconv"
	"strings"

	"github.com/kafka-marshal/marshal/internal/typed"
)

// parseServiceURL does not quote text in its errors, because a URL can hold credentials.
func parseServiceURL(text string) (*url.URL, error) {
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || strings.Contains(u.RawQuery, " ") {
		return nil, usagef("-url: use an http or https URL, as in http://localhost:8080/orders; this one %s", urlFault(text, err))
	}
	if port, err := strconv.ParseUint(cmp.Or(u.Port(), "80"), 10, 16); err != nil || port == 0 {
		return nil, usagef("-url: the port must be a number from 1 to 65535")
	}
	return u, nil
}

// urlFault says why text is not a service's URL. err is that of url.Parse, if any.
func urlFault(text string, err error) string {
	_, quoted := typed.Unquote(text)
	scheme, _, hasScheme := strings.Cut(strings.ToLower(text), "://")
	switch {
	case quoted || strings.ContainsAny(text[:1], `"'`):
		return "is in quotes, as an env file passes them on, so remove them"
	case typed.Unexpanded(text) != "":
		return "seems to contain a variable that was not expanded"
	case strings.ContainsFunc(text, typed.Invisible):
		return "contains a space, so remove that and any comment, or write it as %20"
	case !hasScheme:
		return "has no scheme, so start it with http:// or https://"
	case scheme != "http" && scheme != "https":
		return "has another scheme"
	case errors.As(err, new(url.EscapeError)):
		return "has a % that starts no escape, so write that as %25"
	case err == nil:
		return "has no host"
	}
	return "has an invalid host or port, or a password that is not percent-encoded"
}

// urlWarning returns a warning about a valid URL that is probably not what was meant, or "".
func urlWarning(text string) string {
	if strings.ContainsFunc(text, typed.Invisible) {
		return "-url contains a space, which is sent percent-encoded; remove it and any comment, or write it as %20"
	}
	if u, err := url.Parse(text); err == nil && strings.HasSuffix(u.Host, ":") {
		return "-url has no port after its colon, so the default port is used; check for a variable that is not set"
	}
	return ""
}

package typed

import (
	"regexp"
	"strings"
)

// CutScheme splits an address such as kafka://host:9092/ into its scheme, which may be empty, and
// the rest without a final slash.
func CutScheme(addr string) (scheme, rest string) {
	scheme, rest, ok := strings.Cut(addr, "://")
	if !ok {
		scheme, rest = "", addr
	}
	return scheme, strings.TrimSuffix(rest, "/")
}

var credentials = regexp.MustCompile(`[@?]|:[^,]*=`)

// MayHoldCredentials reports whether text has the user or the query of a URL, or a setting after an
// address, as in host:9092;password=secret.
func MayHoldCredentials(text string) bool { return credentials.MatchString(text) }

var (
	tlsProtocol = regexp.MustCompile(`(?i)^(ssl|sasl_ssl|tls|https|.*\+ssl)$`)
	tlsSuffix   = regexp.MustCompile(`(?i)(ssl|tls|^https|^kafkas)$`)
	negatedTLS  = regexp.MustCompile(`(?i)(no|non|not|without)m?(ssl|tls)$|(^|[_.+-])(no|non|not|without)[_.+-]m?(ssl|tls)$`)
)

// NamesTLS reports whether the scheme of an address is the name of an encrypted protocol, such as SASL_SSL.
func NamesTLS(scheme string) bool { return tlsProtocol.MatchString(scheme) }

// SuggestsTLS reports whether the scheme of an address sounds like an encrypted connection, as INTERNAL_TLS
// does and NOTLS does not. That proves nothing, because a Kafka listener may have any name.
func SuggestsTLS(scheme string) bool {
	return tlsSuffix.MatchString(scheme) && !negatedTLS.MatchString(scheme)
}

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

var (
	// The short words must end the setting's name, because they also occur in names such as keycloak.
	secretSetting = regexp.MustCompile(`(?i)((passw|passphrase|secret|token|credential|authorization|signature|jaas)[\w.-]*|` +
		`pass|pwd?|key|auth|sig|jwt|psk|bearer)\s*=`)

	portInList  = regexp.MustCompile(`:\d+,`)
	urlPassword = regexp.MustCompile(`:[^/@:\]][^:\]]*@`)         // not unix:@name, ssh://user@host or the end of an IPv6 address
	credentials = regexp.MustCompile(`[@?]|:[^,]*=|=[^,:]*(,|$)`) // not name=host:port
)

// HoldsSecret reports whether a list of addresses has a password, as in user:password@host, or a setting
// that is named like a secret. A password may contain commas.
func HoldsSecret(list string) bool {
	return secretSetting.MatchString(list) || urlPassword.MatchString(portInList.ReplaceAllString(list, ","))
}

// MayHoldCredentials reports whether a list of addresses has the user or the query of a URL, or a setting,
// as in host:9092;name=value. It is true whenever HoldsSecret is.
func MayHoldCredentials(list string) bool {
	return credentials.MatchString(list) || HoldsSecret(list)
}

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

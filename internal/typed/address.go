package typed

import "strings"

// CutScheme splits an address such as kafka://host:9092/ into its scheme, which may be empty, and
// the rest without a final slash.
func CutScheme(addr string) (scheme, rest string) {
	scheme, rest, ok := strings.Cut(addr, "://")
	if !ok {
		scheme, rest = "", addr
	}
	return scheme, strings.TrimSuffix(rest, "/")
}

// AsksForTLS reports whether the scheme of an address promises an encrypted connection.
func AsksForTLS(scheme string) bool {
	scheme = strings.ToLower(scheme)
	return strings.HasSuffix(scheme, "ssl") || strings.HasSuffix(scheme, "tls") || scheme == "https" || scheme == "kafkas"
}

package krb5conf

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/jcmturner/gokrb5/v8/iana/etypeID"
)

// libdefaults lists the settings that gokrb5's client uses, apart from the encryption types, and
// how each value is rewritten. All other settings are left out, so their values cannot be refused.
var libdefaults = []struct {
	tag     string
	rewrite func(string) string
}{
	{"default_realm", strings.TrimSpace},
	{"canonicalize", boolean},
	{"forwardable", boolean},
	{"proxiable", boolean},
	{"noaddresses", boolean},
	{"extra_addresses", commaList},
	{"preferred_preauth_types", commaList},
	{"clockskew", duration},
	{"ticket_lifetime", duration},
	{"renew_lifetime", duration},
	{"kdc_default_options", flags},
	{"udp_preference_limit", udpLimit},
}

// translate returns a krb5.conf that gokrb5 reads as MIT Kerberos reads p.
func translate(p *profile) (string, error) {
	var text strings.Builder
	text.WriteString("[libdefaults]\n")
	for _, setting := range libdefaults {
		if values := p.values("libdefaults", setting.tag); len(values) > 0 {
			line := fmt.Sprintf("%s = %s\n", setting.tag, setting.rewrite(values[0].value))
			if _, err := parse("[libdefaults]\n" + line); err != nil {
				return "", fmt.Errorf("%s: the value of %s is not valid", values[0].where, setting.tag)
			}
			text.WriteString(line)
		}
	}
	for _, tag := range []string{"default_tkt_enctypes", "default_tgs_enctypes"} {
		names, err := requestedEnctypes(p, tag)
		if err != nil {
			return "", err
		}
		if names != nil {
			fmt.Fprintf(&text, "%s = %s\n", tag, strings.Join(names, " "))
		}
	}
	realms, kdcs := kdcsByRealm(p)
	fmt.Fprintf(&text, "dns_lookup_kdc = %s\n[realms]\n", looksUpKDCs(p, kdcs))
	for _, realm := range realms {
		fmt.Fprintf(&text, "%s = {\nkdc = %s\n}\n", realm, strings.Join(kdcs[realm], "\nkdc = "))
	}
	text.WriteString("[domain_realm]\n")
	domains := domainRealms(p)
	for _, name := range slices.Sorted(maps.Keys(domains)) {
		fmt.Fprintf(&text, "%s = %s\n", name, domains[name])
	}
	return text.String(), nil
}

// looksUpKDCs returns the value of dns_lookup_kdc. Its default is true in MIT Kerberos and false in
// gokrb5. A file that lists the KDCs of its default realm keeps gokrb5's, and needs no translation.
func looksUpKDCs(p *profile, kdcs map[string][]string) string {
	if values := append(p.values("libdefaults", "dns_lookup_kdc"), p.values("libdefaults", "dns_fallback")...); len(values) > 0 {
		return strconv.FormatBool(boolean(values[0].value) == "true")
	}
	realm := p.values("libdefaults", "default_realm")
	return strconv.FormatBool(len(realm) == 0 || len(kdcs[realm[0].value]) == 0)
}

// kdcsByRealm returns the KDCs as host:port. gokrb5 cannot use an HTTPS proxy or a Unix socket.
func kdcsByRealm(p *profile) (realms []string, kdcs map[string][]string) {
	kdcs = map[string][]string{}
	for _, r := range p.relations {
		if len(r.path) != 3 || r.path[0] != "realms" || r.path[2] != "kdc" {
			continue
		}
		for _, addr := range split(r.value) {
			addr = strings.TrimPrefix(strings.TrimPrefix(addr, "tcp/"), "udp/") // as in Heimdal
			if strings.Contains(addr, "/") {
				continue
			}
			if _, _, err := net.SplitHostPort(addr); err != nil {
				addr = net.JoinHostPort(strings.Trim(addr, "[]"), "88")
			}
			realm := r.path[1]
			if kdcs[realm] == nil {
				realms = append(realms, realm)
			}
			kdcs[realm] = append(kdcs[realm], addr)
		}
	}
	return realms, kdcs
}

func split(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
}

func commaList(list string) string { return strings.Join(split(list), ",") }

func boolean(value string) string {
	switch strings.ToLower(value) {
	case "y", "yes", "true", "t", "1", "on":
		return "true"
	case "n", "no", "false", "f", "nil", "0", "off":
		return "false"
	}
	return value
}

var durationWords = strings.NewReplacer(
	"days", "d", "day", "d", "hours", "h", "hour", "h", "hrs", "h", "hr", "h",
	"minutes", "m", "minute", "m", "min", "m", "seconds", "s", "second", "s", "sec", "s")

// duration rewrites the forms that gokrb5 lacks: days-h:m:s, and units that are spelled out.
func duration(value string) string {
	var d, h, m, s int
	if _, err := fmt.Sscanf(value, "%d-%d:%d:%d", &d, &h, &m, &s); err == nil {
		return fmt.Sprintf("%dd%dh%dm%ds", d, h, m, s)
	}
	return durationWords.Replace(strings.ToLower(value))
}

// flags rewrites a number as the four bytes that gokrb5 expects.
func flags(value string) string {
	if len(value) == 8 && value[0] == '0' && !strings.HasPrefix(value, "0x") {
		return value // already in that form, without the prefix
	}
	if n, err := strconv.ParseUint(value, 0, 32); err == nil {
		return fmt.Sprintf("0x%08x", n)
	}
	return value
}

// udpLimit applies MIT Kerberos's bounds, beyond which gokrb5 refuses the value.
func udpLimit(value string) string {
	n, err := strconv.Atoi(value)
	switch {
	case err != nil:
		return value
	case n < 0:
		n = 1465
	}
	return strconv.Itoa(min(n, 32700))
}

// enctypeFamilies expands the names that stand for several types, or that gokrb5 does not know.
var enctypeFamilies = map[string][]string{
	"default": {"aes256-sha1", "aes128-sha1", "aes256-sha2", "aes128-sha2", "rc4-hmac"},
	"aes":     {"aes256-sha1", "aes128-sha1", "aes256-sha2", "aes128-sha2"},
	"rc4":     {"rc4-hmac"},
	"des3":    {"des3-cbc-sha1-kd"},
}

// requestedEnctypes returns the encryption types of tag, or nil for gokrb5's default.
func requestedEnctypes(p *profile, tag string) ([]string, error) {
	values := p.values("libdefaults", tag)
	inherited := len(values) == 0
	if inherited { // this is how a system's crypto policy applies
		if values = p.values("libdefaults", "permitted_enctypes"); len(values) == 0 {
			return nil, nil
		}
	}
	names := enctypes(values[0].value)
	if len(names) == 0 {
		return nil, fmt.Errorf("%s: %s has no supported encryption type; add aes256-cts-hmac-sha1-96", values[0].where, values[0].path[1])
	}
	if inherited {
		// Prefer gokrb5's own default types, for which every keytab has keys.
		rank := func(name string) int {
			if id := etypeID.EtypeSupported(name); id == etypeID.AES256_CTS_HMAC_SHA1_96 || id == etypeID.AES128_CTS_HMAC_SHA1_96 {
				return 0
			}
			return 1
		}
		slices.SortStableFunc(names, func(a, b string) int { return rank(a) - rank(b) })
	}
	return names, nil
}

// enctypes evaluates a list such as "DEFAULT -rc4", and returns the types that gokrb5 supports.
func enctypes(list string) (names []string) {
	for _, word := range split(strings.ToLower(list)) {
		family := []string{strings.TrimLeft(word, "+-")}
		if members, ok := enctypeFamilies[family[0]]; ok {
			family = members
		}
		for _, name := range family {
			id := etypeID.EtypeSupported(name)
			same := func(other string) bool { return etypeID.EtypeSupported(other) == id }
			if word[0] == '-' {
				names = slices.DeleteFunc(names, same)
			} else if id != 0 && !slices.ContainsFunc(names, same) {
				names = append(names, name)
			}
		}
	}
	return names
}

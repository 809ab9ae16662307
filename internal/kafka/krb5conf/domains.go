package krb5conf

import (
	"maps"
	"net/netip"
	"strings"

	"github.com/jcmturner/gokrb5/v8/config"
)

// domainRealms returns the [domain_realm] section with which gokrb5 finds the realms that MIT Kerberos
// finds. For a.b.c, MIT tries a.b.c, .b.c, b.c, .c and c, and takes the first value of the first name
// that exists. gokrb5 tries only a.b.c, .b.c and .c, so each name without a dot also gets one with a dot.
func domainRealms(p *profile) config.DomainRealm {
	var lowerCase, others []relation
	for _, r := range p.relations {
		switch {
		case len(r.path) != 2 || r.path[0] != "domain_realm":
		case r.tag == r.path[1]:
			lowerCase = append(lowerCase, r)
		default:
			others = append(others, r)
		}
	}
	realms := config.DomainRealm{}
	add := func(name, realm string) {
		if _, exists := realms[name]; !exists {
			realms[name] = realm
		}
	}
	for _, r := range lowerCase {
		add(r.tag, r.value)
	}
	for _, r := range lowerCase {
		if !strings.HasPrefix(r.tag, ".") {
			add("."+r.tag, r.value)
		}
	}
	// MIT never matches a name with capitals. gokrb5 does, so files in use may rely on one. It stays where
	// it contradicts no other name.
	asMIT := config.Config{DomainRealm: maps.Clone(realms)}
	for _, r := range others {
		if asMIT.ResolveRealm(r.path[1]) == "" {
			add(r.path[1], r.value)
		}
	}
	return realms
}

// FocusOn changes c, which was loaded from the Path of a [Config], so that it finds the realm of host
// regardless of case, and no other host's. An IP address has no domain, and matches only itself.
func FocusOn(c *config.Config, host string) {
	host = strings.TrimSuffix(host, ".")
	realm := c.ResolveRealm(strings.ToLower(host))
	if _, err := netip.ParseAddr(host); err == nil {
		realm = c.DomainRealm[strings.ToLower(host)]
	}
	c.DomainRealm = config.DomainRealm{host: realm}
}

// Package krb5conf reads krb5.conf as MIT Kerberos does, and translates it for gokrb5, the Kerberos
// library that sarama uses.
//
// gokrb5's own parser ignores include directives and refuses values that Linux distributions ship,
// such as dns_canonicalize_hostname = fallback. sarama accepts only a path, so [Load] returns the
// path of a translated copy whenever gokrb5 would not read the original correctly.
//
// profile.go parses the files, translate.go selects the settings that gokrb5 uses, domains.go
// maps hosts to realms, and copy.go stores the translation.
package krb5conf

import (
	"fmt"
	"reflect"

	"github.com/jcmturner/gokrb5/v8/config"
)

// Config is a Kerberos configuration.
type Config struct {
	Path         string  // a file from which gokrb5 can load it
	DefaultRealm string  // may be empty
	TicketCache  string  // default_ccache_name, with its type prefix and parameters; may be empty
	Skipped      []error // why included files could not be read
}

// Load reads the configuration at paths, which is a list of files and directories as in KRB5_CONFIG.
// Given the Path of an earlier result, it reads the original files again.
func Load(paths string) (Config, error) {
	paths = copies.sourceOf(paths)
	p, err := readProfile(paths)
	if err != nil {
		return Config{}, err
	}
	text, err := translate(p)
	if err != nil {
		return Config{}, err
	}
	translated, err := parse(text)
	if err != nil {
		return Config{}, fmt.Errorf("%s: %w", paths, err)
	}
	c := Config{Path: paths, DefaultRealm: translated.LibDefaults.DefaultRealm, Skipped: p.skipped}
	if values := p.values("libdefaults", "default_ccache_name"); len(values) > 0 {
		c.TicketCache = values[0].value
	}
	original, originalErr := parseFile(paths)
	if originalErr == nil && equivalent(original, translated) {
		return c, nil
	}
	if path, err := copies.store(paths, text); err == nil {
		c.Path = path
	} else if originalErr != nil {
		return Config{}, fmt.Errorf("%s has to be translated for the Kerberos library, but the translation cannot be stored: %w", paths, err)
	}
	return c, nil
}

func parseFile(path string) (*config.Config, error) {
	data, err := readFile(path)
	if err != nil {
		return nil, err
	}
	return parse(string(data))
}

// parse calls gokrb5's parser, which panics on a subsection within a realm.
func parse(text string) (c *config.Config, err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("the Kerberos library cannot parse it: %v", r)
		}
	}()
	return config.NewFromString(text)
}

// equivalent reports whether a client behaves the same with both configurations.
func equivalent(a, b *config.Config) bool {
	used := func(c *config.Config) []any {
		kdcs := map[string][]string{}
		for _, r := range c.Realms {
			if len(r.KDC) > 0 {
				kdcs[r.Realm] = r.KDC
			}
		}
		l := &c.LibDefaults
		return []any{
			kdcs, c.DomainRealm, l.DefaultRealm, l.DNSLookupKDC, l.Canonicalize, l.Forwardable, l.Proxiable, l.NoAddresses,
			l.ExtraAddresses, l.Clockskew, l.TicketLifetime, l.RenewLifetime, l.KDCDefaultOptions, l.UDPPreferenceLimit,
			l.PreferredPreauthTypes, l.DefaultTktEnctypeIDs, l.DefaultTGSEnctypeIDs,
		}
	}
	return reflect.DeepEqual(used(a), used(b))
}

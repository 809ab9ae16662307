package clientconfig

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/kafka-marshal/marshal/internal/suggest"
	"github.com/kafka-marshal/marshal/internal/typed"
)

// A kind says how a property is treated.
type kind int

const (
	unknown     kind = iota
	java             // a backslash starts an escape
	librdkafka       // Java has no such property, so a backslash is literal
	shared           // a store's password in both clients; both readings are tried
	ignored          // does not affect who is trusted or how the client identifies itself
	unsupported      // does, so ignoring it would be unsafe
)

const tokenCommand = "sasl.oauthbearer.token.command"

// kinds classifies properties. A name that ends in a dot is a prefix.
var kinds = indexNames(map[kind]string{
	java: `bootstrap.servers client.id client.rack isolation.level security.protocol
		ssl.protocol ssl.enabled.protocols ssl.cipher.suites ssl.endpoint.identification.algorithm
		ssl.truststore.type ssl.truststore.location ssl.truststore.password ssl.truststore.certificates
		ssl.keystore.type ssl.keystore.location ssl.keystore.key ssl.keystore.certificate.chain
		sasl.mechanism sasl.jaas.config sasl.kerberos.service.name
		sasl.oauthbearer.token.endpoint.url sasl.oauthbearer.scope sasl.oauthbearer.header.urlencode
		sasl.oauthbearer.client.credentials.client.id sasl.oauthbearer.client.credentials.client.secret`,
	librdkafka: `ssl.ca.location ssl.ca.pem ssl.certificate.location ssl.certificate.pem ssl.key.location ssl.key.pem
		enable.ssl.certificate.verification https.ca.location https.ca.pem
		sasl.username sasl.password sasl.kerberos.principal sasl.kerberos.keytab
		sasl.oauthbearer.client.id sasl.oauthbearer.client.secret sasl.oauthbearer.extensions
		sasl.oauthbearer.grant.type ` + tokenCommand,
	shared: `ssl.key.password ssl.keystore.password`,
	ignored: `security.providers security.inter.broker.protocol ssl.provider ssl.providers ssl.client.auth
		ssl.keymanager.algorithm ssl.trustmanager.algorithm ssl.secure.random.implementation ssl.ca.certificate.stores
		ssl.principal.mapping.rules sasl.enabled.mechanisms sasl.mechanism.inter.broker.protocol
		sasl.login. sasl.client.callback.handler.class
		sasl.kerberos.kinit.cmd sasl.kerberos.min.time.before.relogin sasl.kerberos.ticket.
		sasl.oauthbearer.method sasl.oauthbearer.config sasl.oauthbearer.jwks. sasl.oauthbearer.jwt. sasl.oauthbearer.expected.
		sasl.oauthbearer.clock.skew.seconds sasl.oauthbearer.scope.claim.name sasl.oauthbearer.sub.claim.name
		sasl.oauthbearer.allow.unverified.`,
	unsupported: `ssl.crl.location ssl.curves.list ssl.sigalgs.list ssl.engine.factory.class ssl.engine.location ssl.engine.id
		sasl.oauthbearer.assertion. sasl.oauthbearer.metadata.authentication.type`,
})

func indexNames(lists map[kind]string) map[string]kind {
	index := map[string]kind{}
	for k, list := range lists {
		for name := range strings.FieldsSeq(list) {
			index[name] = k
		}
	}
	return index
}

var aliases = map[string]string{"metadata.broker.list": "bootstrap.servers", "sasl.mechanisms": "sasl.mechanism"}

func canonicalName(name string) string {
	name = strings.ToLower(strings.Join(strings.FieldsFunc(name, typed.Invisible), ""))
	return cmp.Or(aliases[name], name)
}

// classify returns the entry of kinds that covers name. Messages show only that entry: where a
// separator is missing, the name includes the value.
func classify(name string) (string, kind) {
	if k, ok := kinds[name]; ok {
		return name, k
	}
	for prefix, k := range kinds {
		if strings.HasSuffix(prefix, ".") && strings.HasPrefix(name, prefix) {
			return prefix + "*", k
		}
	}
	return "", unknown
}

// settings holds properties by canonical name.
type settings map[string]property

// newSettings selects the properties that Marshal honours. The last occurrence of each counts.
func newSettings(all []property, read fileReader) (settings, error) {
	s, spelling := settings{}, map[string]string{}
	for _, p := range all {
		name := canonicalName(p.name)
		family, _, dotted := strings.Cut(name, ".")
		switch known, k := classify(name); k {
		case unknown:
			if dotted && (family == "ssl" || family == "sasl" || family == "security") {
				hint := suggest.Hint(name[:min(len(name), 100)], slices.Sorted(maps.Keys(kinds)))
				return nil, fmt.Errorf("line %d: unknown %s.* property%s", p.line, family, hint)
			}
		case unsupported:
			if p.value != "" {
				return nil, fmt.Errorf("line %d: %s is not supported", p.line, known)
			}
		case java, librdkafka, shared:
			// Java would ignore one of the two, and it is unclear which the author meant.
			if earlier, ok := s[name]; ok && name == "security.protocol" && spelling[name] != p.name && !p.is(earlier.value) {
				return nil, earlier.errorf("line %d sets it to another value, in another spelling", p.line)
			}
			spelling[name], p.name = p.name, name
			s[name] = p
		}
	}
	return s, resolveReferences(s, all, read)
}

// rereader returns a function that reads the file at path again and resolves its references to
// config providers. While there is no regular file at path, it uses the last known properties: a
// file with secrets may be deleted once it is loaded.
func rereader(path string, all []property, read fileReader) func() (settings, error) {
	if abs, err := filepath.Abs(path); err == nil && path != "" {
		path = abs
	}
	var last atomic.Pointer[[]property]
	last.Store(&all)
	return func() (settings, error) {
		if data, err := readRegularFile(path); err == nil {
			current, err := readProperties(data)
			if err != nil {
				return nil, err
			}
			last.Store(&current)
		}
		return newSettings(*last.Load(), read)
	}
}

// first returns the first of the named properties that has a value.
func (s settings) first(names ...string) property {
	for _, name := range names {
		if s[name].value != "" {
			return s[name]
		}
	}
	return property{}
}

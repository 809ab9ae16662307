package krb5conf

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestDomainRealmMappingMatchesMITKerberos(t *testing.T) {
	path := writeFile(t, `[domain_realm]
kafka.corp.test = KAFKA
kafka.corp.test = SECOND
special.kafka.corp.test = SPECIAL
both.corp.test = HOST
.both.corp.test = BELOW
.corp.test = CORP
.CAPS.corp.test = IGNORED
rooted.example. = IGNORED
0.1 = IGNORED
.LEGACY.example = LEGACY
10.0.0.2 = ADDRESS
`)
	for host, realm := range map[string]string{
		"kafka.corp.test": "KAFKA", "broker1.kafka.corp.test": "KAFKA", "a.b.kafka.corp.test": "KAFKA",
		"Broker1.KAFKA.corp.test": "KAFKA", "broker1.kafka.corp.test.": "KAFKA",
		"special.kafka.corp.test": "SPECIAL", "a.special.kafka.corp.test": "SPECIAL",
		"both.corp.test": "HOST", "a.both.corp.test": "BELOW",
		"notkafka.corp.test": "CORP", "a.caps.corp.test": "CORP",
		"corp.test": "", "rooted.example.": "", "a.rooted.example": "", "10.0.0.1": "",
		// MIT Kerberos finds no realm for the next two hosts. Marshal does, for compatibility with its
		// earlier releases.
		"a.legacy.example": "LEGACY", "10.0.0.2": "ADDRESS",
	} {
		c := asSaramaSees(t, path)
		FocusOn(c, host)
		assert.Equal(t, realm, c.ResolveRealm(host), host)
	}
	assert.Equal(t, "KAFKA", asSaramaSees(t, path).ResolveRealm("broker1.kafka.corp.test"), "in any sarama client")
}

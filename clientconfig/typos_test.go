package clientconfig

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

// typosOf returns the warnings about mistyped values, one on each line.
func typosOf(t *testing.T, c *Config) string {
	t.Helper()
	text := strings.Join(kafka.FileSettingsOf(c.Sarama).Typos, "\n")
	assert.NotContains(t, strings.ToLower(text), secret)
	return text
}

func TestBootstrapServersToleratesCommonTypos(t *testing.T) {
	const comment = "line 2: bootstrap.servers: ignoring the comment"
	for list, warning := range map[string]string{
		"a:1;b:2": "", "a:1 ; b:2;": "", "kafka://a:1/,kafka://b:2": "", `"a:1,b:2"`: "", `'a:1', 'b:2'`: "", "“a:1,b:2”": "",
		`["a:1", "b:2"]`: "", "a:1,\u00a0b:2\u200b": "",
		"a:1,b:2 # staging cluster": comment, "a:1,b:2#hunter2": comment, "a:1,b:2\t# owner=hunter2@corp, c:3": comment,
		`"a:1,b:2" # hunter2`: comment, "a:1,b:2 ; staging cluster": comment, "a:1,b:2 // hunter2": comment, `a\:1,b\:2 \# hunter2`: comment,
		"a:1,\\\n #c:3,\\\n b:2": comment, "a:1, # first \\\n b:2 # second, last": comment,
	} {
		c := mustParse(t, "# staging\r\nbootstrap.servers="+list+"\r\n")
		assert.Equal(t, []string{"a:1", "b:2"}, c.Brokers, list)
		if got := typosOf(t, c); warning == "" {
			assert.Empty(t, got, list)
		} else {
			assert.Contains(t, got, warning, list)
		}
	}
	for list, warning := range map[string]string{
		"a:1 hunter2": "a word without a port", "a:1 (hunter2)": "address 2 is not", "a: 1": "address 1 is not",
		`"a:1`: "unmatched quotes", "${HUNTER2}": "variable that was not expanded",
	} {
		assert.Regexp(t, "line 1: bootstrap.servers: .*"+warning, typosOf(t, mustParse(t, "bootstrap.servers="+list)), list)
	}

	t.Setenv("BROKERS", "a:1 # hunter2")
	c := mustParse(t, "config.providers=\"env\"\nconfig.providers.env.class=x.EnvVarConfigProvider # ours\nbootstrap.servers=${env:BROKERS}")
	assert.Equal(t, []string{"a:1"}, c.Brokers)
	assert.Contains(t, typosOf(t, c), "line 3: bootstrap.servers: ignoring the comment")
}

func TestTLSListenerNameWithAPlaintextProtocolWarnsOrIsRefused(t *testing.T) {
	const fine, warned, refused = "", "line 1: bootstrap.servers: a listener's name suggests TLS", "asks for TLS"
	protocols := []string{"", "security.protocol=plaintext", "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=u\nsasl.password=p"}
	for names, results := range map[string][3]string{
		"NOTLS notls NO_TLS NON-TLS NOSSL PLAIN_NO_SSL WITHOUT_SSL NO_MTLS": {fine, fine, fine},
		"INTERNAL SASL_PLAINTEXT my-listener.1 a%b 9093 TLS_OFF ":           {fine, fine, fine},
		"MTLS INTERNAL_TLS kafkas kafka+tls":                                {warned, warned, warned},
		"INTERNAL_SSL CASINO_SSL":                                           {refused, warned, refused},
		"SSL sasl_ssl TLS https kafka+ssl":                                  {refused, refused, refused},
	} {
		for name := range strings.SplitSeq(names, " ") {
			line := "bootstrap.servers=a:1," + name + "://b:2," + name + "://[::1]:3\n"
			assert.Empty(t, typosOf(t, mustParse(t, line+ssl)), name)
			for i, want := range results {
				if want == refused {
					assertRefused(t, line+protocols[i], refused)
					continue
				}
				c, err := Parse([]byte(line + protocols[i]))
				if !assert.NoError(t, err, name) {
					continue
				}
				assert.Equal(t, []string{"a:1", "b:2", "[::1]:3"}, c.Brokers, name)
				assert.False(t, c.Sarama.Net.TLS.Enable, name)
				if want == fine {
					assert.Empty(t, typosOf(t, c), name)
				} else {
					assert.Contains(t, typosOf(t, c), want, name)
				}
			}
		}
	}
}

func TestCommentsAndQuotesDoNotChangeASetting(t *testing.T) {
	lines := strings.Fields(`bootstrap.servers=a:1 security.protocol=SASL_SSL sasl.mechanism=PLAIN client.id=billing client.rack=eu-1
		isolation.level=read_committed compression.type=gzip compression.level=5 ssl.ca.location=testdata/ca.pem ssl.truststore.type=PEM
		ssl.enabled.protocols=TLSv1.3 enable.ssl.certificate.verification=false`)
	read := func(lines []string) (settings, typos string) {
		c := mustParse(t, strings.Join(lines, "\n")+"\nsasl.username=u\nsasl.password=p")
		s, tls := c.Sarama, c.Sarama.Net.TLS.Config
		return fmt.Sprint(c, s.ClientID, s.RackID, s.Consumer.IsolationLevel, s.Producer.Compression, s.Producer.CompressionLevel,
			tls.RootCAs != nil, tls.MinVersion, tls.InsecureSkipVerify), typosOf(t, c)
	}
	want, typos := read(lines)
	require.Empty(t, typos)
	for _, spelling := range []string{
		"%s=%s # hunter2, not TLSv1.2", "%s = %s\t#hunter2", "%s=%s\u00a0# hunter2", "%s=%s ; hunter2", "%s=%s // hunter2", `%s="%s" # hunter2`,
		`%s="%s"`, "%s: '%s'", "%s=“%s”", "%s=%s\u200b", "export %s=%s", "-X %s=%s",
	} {
		var respelled []string
		for _, line := range lines {
			name, value, _ := strings.Cut(line, "=")
			respelled = append(respelled, fmt.Sprintf(spelling, name, value))
		}
		got, typos := read(respelled)
		assert.Equal(t, want, got, spelling)
		for i, line := range lines {
			name, _, _ := strings.Cut(line, "=")
			warning := fmt.Sprintf("line %d: %s: ignoring the comment", i+1, name)
			assert.Equal(t, strings.Contains(spelling, secret), strings.Contains(typos, warning), "%s in %s", warning, spelling)
		}
	}
}

func TestNumberSignInAValueIsNotAlwaysAComment(t *testing.T) {
	ca, err := os.ReadFile("testdata/ca.pem")
	require.NoError(t, err)
	path := filepath.Join(t.TempDir(), "ca # new.pem")
	require.NoError(t, os.WriteFile(path, ca, 0o600))
	c := mustParse(t, ssl+"client.id=worker #1\nclient.rack=a#b\nssl.ca.location="+path)
	assert.Equal(t, "worker #1 a#b", c.Sarama.ClientID+" "+c.Sarama.RackID)
	assert.Empty(t, typosOf(t, c))
	assert.Equal(t, "worker #1", mustParse(t, "client.id= worker #1 # the first").Sarama.ClientID)
}

func TestACommentDoesNotTurnTheHostNameCheckOff(t *testing.T) {
	for _, value := range []string{" # https", `""`, "none # for now"} {
		c := mustParse(t, ssl+hostCheck+"="+value)
		assert.False(t, c.Sarama.Net.TLS.Config.InsecureSkipVerify, value)
		assert.Contains(t, typosOf(t, c), "line 2: "+hostCheck+": host names are still checked", value)
	}
}

func TestMistypedCredentialsAreSentAsTypedWithAWarning(t *testing.T) {
	for value, says := range map[string]string{
		`"hunter2"`: "is in quotes", "'hunter2'": "is in quotes", "“hunter2”": "is in quotes", "'hunter2';": "is in quotes",
		"${HUNTER2}": "not expanded", "$HUNTER2": "not expanded", "${env:hunter2}": "not expanded", "{{ HUNTER2 }}": "not expanded",
		"<hunter2>": "placeholder", "hunter2 # prod": "comment", "'hunter2' # prod": "is in quotes and seems to end in a comment",
		"hunter2\u200b": "invisible",
	} {
		c := mustParse(t, plain+"sasl.password="+value+"\nsasl.username="+value)
		assert.Equal(t, value, c.Sarama.Net.SASL.Password)
		assert.Equal(t, value, c.Sarama.Net.SASL.User)
		assert.Regexp(t, "line 4: sasl.password: .*"+says+".*\n.*line 5: sasl.username: .*"+says, typosOf(t, c))

		c = mustParse(t, plain+module+`password="`+strings.ReplaceAll(value, `"`, `\\"`)+`";`)
		assert.Equal(t, value, c.Sarama.Net.SASL.Password)
		assert.Regexp(t, "line 4: sasl.jaas.config: the value of password .*"+says, typosOf(t, c))

		c = mustParse(t, oauth+"sasl.oauthbearer.token.endpoint.url=https://localhost\nsasl.oauthbearer.client.id=a\nsasl.oauthbearer.client.secret="+value)
		assert.Regexp(t, "line 5: sasl.oauthbearer.client.secret: .*"+says, typosOf(t, c))
	}
}

func TestOrdinaryCredentialsGetNoWarning(t *testing.T) {
	for _, line := range []string{
		"sasl.password=pa$$word#1", "sasl.password=#a'b\"", "sasl.password=$ecret", "sasl.password=two words", "sasl.username=$ConnectionString\nsasl.password=p",
		module + `username="$ConnectionString" password='Endpoint=sb://x/;Key=k=';`, module + `password="p"; # was password="old"`,
		"sasl.password=p\nSASL_PASSWORD=other\n;client.id=a\nregistry.ssl.key.password=\"p\"\nacks=all # safe",
	} {
		assert.Empty(t, typosOf(t, mustParse(t, plain+line)), line)
	}
}

func TestMalformedPropertyLineIsIgnoredWithAWarning(t *testing.T) {
	for _, line := range []string{`"client.rack=hunter2"`, `"client.rack": "hunter2",`, "KAFKA_CLIENT_RACK=hunter2", "export CLIENT_RACK=hunter2", "client-rack: hunter2"} {
		assert.Contains(t, typosOf(t, mustParse(t, ssl+line)), "line 2 has no effect; write it as client.rack=VALUE", line)
	}
}

func TestConfigErrorNamesTheTypoThatIsTheLikelyCause(t *testing.T) {
	for text, cause := range map[string]string{
		ssl + "ssl.truststore.location=testdata/trust.jks\nssl.truststore.password='hunter2'": "line 3: ssl.truststore.password: the value is in quotes",
		ssl + "ssl.ca.location=${CERTS}/ca.pem":                                               "variable that was not expanded",
		ssl + "ssl.ca.location=~/ca.pem":                                                      "only a shell expands",
		"security.protocol=$HUNTER2":                                                          "variable that was not expanded",
		plain + `"sasl.password=hunter2"`:                                                     "line 4 has no effect; write it as sasl.password=VALUE, without quotes",
		plain + module + "password=“hunter2”;":                                                "not curly",
		utf16Text(binary.LittleEndian, "\ufeff"+ssl) + "isolation.level=read_committed":       "only partly in UTF-16",
	} {
		assertRefused(t, text, cause)
	}
}

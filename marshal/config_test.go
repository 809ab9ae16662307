package main

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/testutil"
)

// tempFile writes the lines to a temporary file named client.properties, and returns its path.
func tempFile(t *testing.T, lines ...string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "client.properties")
	require.NoError(t, os.WriteFile(name, []byte(strings.Join(lines, "\n")), 0o600))
	return name
}

// TestTheConfigFileSecuresEveryConnection runs commands that read and one that writes, against brokers
// that require TLS and a password.
func TestTheConfigFileSecuresEveryConnection(t *testing.T) {
	t.Parallel()
	for _, mechanism := range []string{sarama.SASLTypePlaintext, sarama.SASLTypeSCRAMSHA256, sarama.SASLTypeSCRAMSHA512} {
		t.Run(mechanism, func(t *testing.T) {
			t.Parallel()
			f := &fleet{t, testutil.NewCluster(t, testutil.WithTLS(), testutil.WithUser(mechanism, "user", `pass"word`), testutil.WithTopic("orders", 2), testutil.WithTopic("__marshal", 32))}
			ca := t.TempDir()
			require.NoError(t, f.Authority().Save(ca))
			pem := filepath.Join(ca, "ca.pem")
			config := func(password string) string {
				return tempFile(t, "# a comment", "security.protocol=SASL_SSL", "sasl.mechanism = "+mechanism, "ssl.ca.location="+pem, `sasl.jaas.config=org.apache.kafka.common.security.Module required \`,
					`   username="user" password="`+password+`";`, "request.timeout.ms=1000", "bootstrap.servers="+strings.Join(f.Addrs(), ", "))
			}
			code, out, errs := runCommand(t, "state", "-config", config(`pass\"word`))
			assert.Zero(t, code, errs)
			assert.Contains(t, out, "no groups found in __marshal")
			code, out, errs = runCommand(t, "seek", "-config", config(`pass\"word`), "-group", "g", "-topic", "orders", "-latest", "-force")
			assert.Zero(t, code, errs)
			assert.Contains(t, out, "orders  1          unknown  0")
			code, _, errs = runCommand(t, "verify", "-config", config("wrong"), "-timeout", "2s")
			assert.Equal(t, 3, code)
			assert.Contains(t, strings.ToLower(errs), "sasl", "the error should give the reason")
			assert.Contains(t, errs, "cannot connect to "+f.Addrs()[0], "the error should name the broker")
			assert.NotRegexp(t, "reached|answered|cannot reach|still trying", errs)
		})
	}
}

func TestConfigFileSetsUpMutualTLS(t *testing.T) {
	t.Parallel()
	f := &fleet{t, testutil.NewCluster(t, testutil.WithTopic("__marshal", 32), testutil.WithTLS(func(server *tls.Config, a *testutil.Authority) {
		server.ClientAuth, server.ClientCAs = tls.RequireAndVerifyClientCert, a.Pool()
	}))}
	dir := t.TempDir()
	require.NoError(t, f.Authority().Save(dir))
	own, err := f.Authority().Issue("operator", time.Now().Add(time.Hour))
	require.NoError(t, err)
	cert := filepath.Join(t.TempDir(), "operator.pem")
	require.NoError(t, testutil.SaveCertificate(cert, own))
	brokers := strings.Join(f.Addrs(), ",")
	trust := "ssl.truststore.location=" + filepath.Join(dir, "ca.pem")
	code, _, errs := runCommand(t, "state", "-brokers", brokers, "-config", tempFile(t, "security.protocol=ssl", "ssl.truststore.type=PEM", trust, "ssl.keystore.type=PEM", "ssl.keystore.location="+cert))
	assert.Zero(t, code, errs)
	code, _, errs = runCommand(t, "state", "-brokers", brokers, "-timeout", "2s", "-config", tempFile(t, "security.protocol=SSL", "ssl.truststore.type=PEM", trust))
	assert.Equal(t, 3, code)
	assert.NotEmpty(t, errs)
}

func TestConfigFileWithInvalidPropertiesIsRefused(t *testing.T) {
	empty := tempFile(t)
	for _, c := range []struct{ lines, says string }{
		{"nonsense", "line 1: expected name=value"},
		{"security.protocol=HTTPS", "security.protocol=HTTPS: use PLAINTEXT"},
		{"security.protocol=SASL_PLAINTEXT", "sasl.mechanism is not set"},
		{"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=NTLM", "sasl.mechanism=NTLM: use PLAIN"},
		{"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN", "no user"},
		{"security.protocol=SSL\nssl.truststore.location=/x.jks", "ssl.truststore.location: open /x.jks"},
		{"security.protocol=SSL\nssl.ca.location=/does/not/exist", "ssl.ca.location: open /does/not/exist"},
		{"security.protocol=SSL\nssl.ca.location=" + empty, "there is no certificate in"},
		{"security.protocol=SSL\nssl.certificate.location=" + empty, "client certificate"},
		{"sasl.mechanism=PLAIN\nsasl.username=u\nsasl.password=p", "sasl.mechanism is set but security.protocol is not, so the connection would be in plain text; set security.protocol=SASL_SSL or SASL_PLAINTEXT"},
		{"ssl.ca.location=" + empty, "ssl.ca.location is set but security.protocol is not, so the connection would be in plain text; set security.protocol=SSL or SASL_SSL"},
		{"bootstrap.servers=x:1\nssl.endpoint.identification.algorithm=", "security.protocol is not"},
		{"security.protocol=SSL\nssl.cipher.suites=x", "names no cipher suite"},
		{"sasl.oauthbearer.token.endpoint.url=x", "sasl.oauthbearer.token.endpoint.url is set but security.protocol is not"},
	} {
		code, _, errs := runCommand(t, "state", "-brokers", "127.0.0.1:1", "-config", tempFile(t, c.lines))
		assert.Equal(t, 2, code, c.lines)
		assert.Contains(t, errs, c.says, c.lines)
	}
}

func TestBrokersFlagAcceptsPlaintextPrefixButNotSASLOrCredentials(t *testing.T) {
	simulate(t, func(t *testing.T) {
		addr := testutil.NewCluster(t, testutil.WithTopic("__marshal", 32)).Addrs()[0]
		for prefix, want := range map[string]int{"PLAINTEXT://": 0, "SASL_SSL://": 2, "user:hunter2@": 2} {
			code, _, errs := runCommand(t, "state", "--bootstrap-server", prefix+addr)
			assert.Equal(t, want, code, errs)
			assert.NotContains(t, errs, "hunter2")
		}
	})
}

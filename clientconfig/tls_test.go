package clientconfig

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	pemTrust = "ssl.ca.location=testdata/ca.pem\n"
	pemChain = "ssl.certificate.location=testdata/cert.pem\n"
	pemPair  = pemChain + "ssl.key.location=testdata/key.pem\n"
)

func fixture(t *testing.T, name string) string {
	data, err := os.ReadFile("testdata/" + name)
	require.NoError(t, err)
	return string(data)
}

// handshake connects to a server named "broker" that requires a client certificate.
func handshake(t *testing.T, text, host string) (tls.ConnectionState, error) {
	pair, err := tls.LoadX509KeyPair("testdata/cert.pem", "testdata/key.pem")
	require.NoError(t, err)
	server := &tls.Config{Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: x509.NewCertPool()}
	server.ClientCAs.AppendCertsFromPEM([]byte(fixture(t, "ca.pem")))
	client := mustParse(t, ssl+text).Sarama.Net.TLS.Config
	client.ServerName = host
	client.Time = func() time.Time { return pair.Leaf.NotBefore } // the fixtures work on any date
	server.Time = client.Time
	l, err := tls.Listen("tcp", "127.0.0.1:0", server)
	require.NoError(t, err)
	defer l.Close()
	go func() {
		if conn, err := l.Accept(); err == nil {
			_, _ = conn.Write([]byte{1})
			_ = conn.Close()
		}
	}()
	conn, err := tls.Dial("tcp", l.Addr().String(), client)
	if err != nil {
		return tls.ConnectionState{}, err
	}
	defer conn.Close()
	_, err = io.ReadFull(conn, make([]byte, 1))
	return conn.ConnectionState(), err
}

func store(kind, file string) string {
	return fmt.Sprintf("ssl.%sstore.location=testdata/%s\nssl.%[1]sstore.password=store-hunter2\n", kind, file)
}

func TestTLSHandshakeWorksWithEveryKeystoreAndTruststoreFormat(t *testing.T) {
	inline := func(name, file, lineEnd string) string {
		return name + "=" + strings.ReplaceAll(strings.TrimSpace(fixture(t, file)), "\n", lineEnd) + "\n"
	}
	for _, text := range []string{
		pemTrust + pemPair,
		"ssl.ca.location=probe\n" + inline("ssl.ca.pem", "ca.pem", " ") + pemPair,
		"ssl.ca.location=testdata\n" + pemPair,
		"ssl.truststore.location=testdata/trust.jks\n" + pemPair,
		"ssl.truststore.location=" + tempFile(t, fixture(t, "trust.jks")+"\n") + "\n" + pemPair,
		"ssl.keystore.location=testdata/key.jks\nssl.key.password=key-hunter2\n" + pemTrust,
		store("trust", "trust.jks") + store("key", "key.jks") + "ssl.key.password=key-hunter2",
		store("trust", "trust.p12") + store("key", "openssl.p12") + "ssl.truststore.type=JKS\nssl.keystore.type=pkcs12",
		store("trust", "both.p12") + store("key", "both.p12"),
		pemTrust + pemChain + "ssl.key.location=testdata/key-pbes2.pem\n" + `ssl.key.password=key\hunter2`,
		pemTrust + pemChain + inline("ssl.keystore.key", "key-pbes2.pem", " ") + `ssl.key.password=key\\hunter2`,
		pemTrust + pemChain + "ssl.key.location=testdata/key-legacy.pem\nssl.key.password=key-hunter2",
		inline("ssl.truststore.certificates", "ca.pem", " \\\n ") + inline("ssl.keystore.certificate.chain", "cert.pem", "\\\r\n") + inline("ssl.keystore.key", "key.pem", `\n`),
		inline("ssl.ca.pem", "ca.pem", `\n`) + inline("ssl.certificate.pem", "cert.pem", "\\n\\\n") + inline("ssl.key.pem", "key.pem", ""),
	} {
		_, err := handshake(t, text, "broker")
		assert.NoError(t, err, text)
	}
	assert.Len(t, mustParse(t, ssl+store("key", "both.p12")).Sarama.Net.TLS.Config.Certificates[0].Certificate, 2, "the CA certificate must be sent only once")
}

func TestKeystoreAndTruststoreErrorsNameTheCause(t *testing.T) {
	for text, cause := range map[string]string{
		store("trust", "trust.jks") + "ssl.truststore.password=hunter2":                    "ssl.truststore.password is wrong",
		"ssl.truststore.location=testdata/trust.p12":                                       "ssl.truststore.password is wrong or missing",
		store("key", "openssl.p12") + "ssl.keystore.password=hunter2":                      "ssl.keystore.password is wrong",
		store("key", "key.jks"):                                                            "ssl.key.password is wrong",
		pemChain + "ssl.key.location=testdata/key-pbes2.pem\nssl.key.password=hunter2":     "ssl.key.password is wrong",
		pemChain + "ssl.key.location=testdata/key-pbes1.pem\nssl.key.password=key-hunter2": "convert it with openssl",
		pemPair + "ssl.certificate.location=testdata/ca.pem":                               "no certificate matches",
		"ssl.keystore.key=hunter2":                                                         "ssl.keystore.certificate.chain is not set",
		pemChain:                                                                           "no private key",
		"ssl.truststore.location=" + tempFile(t, fixture(t, "trust.jks")[:99]):             "damaged",
	} {
		assertRefused(t, ssl+text, cause)
	}
}

func TestTLSServerIsVerifiedUnlessAPropertyTurnsThatOff(t *testing.T) {
	const algorithm = "ssl.endpoint.identification.algorithm="
	for text, accepted := range map[string]bool{
		pemTrust: false, pemTrust + algorithm + "HTTPS": false, pemTrust + algorithm: true, pemTrust + algorithm + "none": true,
		algorithm: false, "enable.ssl.certificate.verification=false": true,
	} {
		_, err := handshake(t, pemPair+text, "another-host")
		if accepted {
			assert.NoError(t, err, text)
		} else {
			assert.ErrorAs(t, err, new(*tls.CertificateVerificationError), text)
		}
	}
}

func TestTLSVersionAndCipherSuitePropertiesAreApplied(t *testing.T) {
	for _, text := range []string{
		"ssl.protocol=TLSv1.2\nssl.cipher.suites=TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, OTHER",
		"ssl.enabled.protocols=TLSv1.2,TLSv1.1\nssl.cipher.suites=ECDHE-ECDSA-AES256-GCM-SHA384:OTHER",
	} {
		state, err := handshake(t, pemTrust+pemPair+text, "broker")
		require.NoError(t, err)
		assert.Equal(t, tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, state.CipherSuite, text)
	}
	assert.EqualValues(t, tls.VersionTLS12, mustParse(t, ssl+"ssl.protocol=TLSv1.3").Sarama.Net.TLS.Config.MinVersion)
	assert.EqualValues(t, tls.VersionTLS13, mustParse(t, ssl+"ssl.enabled.protocols=TLSv1.3").Sarama.Net.TLS.Config.MinVersion)
}

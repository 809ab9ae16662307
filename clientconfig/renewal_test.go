package clientconfig

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// An issuer is a certificate authority, with a server that trusts only the client certificates that the
// authority has signed.
type issuer struct {
	server     *tls.Config
	ca, client string // in PEM; client has the key and then the certificate
}

func newIssuer(t *testing.T) issuer {
	a, err := testutil.NewAuthority()
	require.NoError(t, err)
	pair, err := a.Issue("any", time.Now().Add(time.Hour))
	require.NoError(t, err)
	dir := t.TempDir()
	require.NoError(t, a.Save(dir))
	require.NoError(t, testutil.SaveCertificate(filepath.Join(dir, "client.pem"), pair))
	read := func(name string) string {
		data, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		return string(data)
	}
	server := &tls.Config{Certificates: []tls.Certificate{pair}, ClientCAs: a.Pool(), ClientAuth: tls.RequireAndVerifyClientCert}
	return issuer{server, read("ca.pem"), read("client.pem")}
}

func write(t *testing.T, path, text string) {
	t.Helper()
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
}

func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func TestRunningReaderUsesRenewedCertificates(t *testing.T) {
	old, renewed := newIssuer(t), newIssuer(t)
	var server atomic.Pointer[tls.Config]
	var own *tls.Config
	broker := testutil.NewCluster(t, testutil.WithTopic("t", 1), testutil.WithTLS(func(c *tls.Config, _ *testutil.Authority) {
		own = c.Clone()
		c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			if hello.ServerName == "localhost" { // the test's own producer
				return own, nil
			}
			return server.Load(), nil
		}
		server.Store(old.server)
	}))
	ca, client := tempFile(t, old.ca), tempFile(t, old.client)
	c := mustParse(t, ssl+"client.id=r\nssl.ca.location="+ca+"\nssl.keystore.location="+client)
	log, logs := testenv.CaptureLogs(t)
	r, err := marshal.NewReader(marshal.ReaderConfig{Brokers: broker.Addrs(), Topic: "t"}, marshal.WithSaramaConfig(c.Sarama), marshal.WithLogger(log))
	require.NoError(t, err)
	defer r.Close()
	readsAfterReconnecting := func() {
		t.Helper()
		broker.Faults().Kill("r")
		_, err := broker.Fill("t", 0, 1, 10)
		require.NoError(t, err)
		_, err = r.ReadMessage(testContext(t))
		require.NoError(t, err)
	}
	readsAfterReconnecting()

	write(t, client, renewed.client[:len(renewed.client)-100])
	readsAfterReconnecting()
	readsAfterReconnecting()
	warning := "the last good ones stay in use: " + client + " is incomplete"
	logs.WaitFor("warning", warning)
	assert.Equal(t, 1, logs.Count("warning", warning), logs.Lines())

	write(t, client, renewed.client)
	write(t, ca, renewed.ca)
	server.Store(renewed.server)
	readsAfterReconnecting()
}

// connect performs a TLS handshake in the way that a new connection of Marshal does.
func connect(t *testing.T, c *Config, server *tls.Config, host string) error {
	t.Helper()
	client, _ := kafka.FileSettingsOf(c.Sarama).RenewTLS(c.Sarama.Net.TLS.Config)
	client.ServerName = host
	l, err := tls.Listen("tcp", "127.0.0.1:0", server)
	require.NoError(t, err)
	defer l.Close()
	go func() {
		if conn, err := l.Accept(); err == nil {
			_, _ = conn.Write([]byte{1})
			_ = conn.Close()
		}
	}()
	conn, err := tls.DialWithDialer(new(net.Dialer), "tcp", l.Addr().String(), client)
	if err == nil {
		defer conn.Close()
		_, err = conn.Read(make([]byte, 1))
	}
	return err
}

func TestRenewedCertificatesAreReloadedFromEveryKindOfSource(t *testing.T) {
	old, renewed := newIssuer(t), newIssuer(t)
	inline := strings.NewReplacer("\n", " ").Replace
	for name, properties := range map[string]func(dir string, i issuer) string{
		"relative files": func(string, issuer) string { return "ssl.truststore.location=trust/ca\nssl.keystore.location=client" },
		"directory": func(dir string, _ issuer) string {
			return "ssl.ca.location=" + dir + "/trust\nssl.certificate.location=client\nssl.key.location=client"
		},
		"no host check": func(string, issuer) string {
			return "ssl.ca.location=trust/ca\nssl.keystore.location=client\nssl.endpoint.identification.algorithm="
		},
		"inline": func(_ string, i issuer) string {
			return "ssl.ca.pem=" + inline(i.ca) + "\nssl.certificate.pem=" + inline(i.client)
		},
		"provider": func(dir string, _ issuer) string {
			return "config.providers=d\nconfig.providers.d.class=x.DirectoryConfigProvider\n" +
				"ssl.truststore.certificates=${d:" + dir + "/trust:ca}\nssl.keystore.certificate.chain=${d:" + dir + ":client}"
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, os.Mkdir(dir+"/trust", 0o700))
			install := func(i issuer) {
				write(t, dir+"/trust/ca", i.ca)
				write(t, dir+"/client", i.client)
				write(t, dir+"/properties", ssl+properties(dir, i))
			}
			install(old)
			t.Chdir(dir)
			c, err := Load("properties")
			require.NoError(t, err)
			t.Chdir(t.TempDir())
			require.NoError(t, connect(t, c, old.server, "127.0.0.1"))

			for _, broken := range []issuer{{}, {ca: renewed.ca + old.ca[:200], client: renewed.client + old.ca[:200]}, {ca: renewed.ca[:99], client: renewed.client[:300]}} {
				install(broken)
				require.NoError(t, connect(t, c, old.server, "127.0.0.1"), "the last good files stay in use")
			}

			install(renewed)
			require.NoError(t, connect(t, c, renewed.server, "127.0.0.1"))
			assert.ErrorAs(t, connect(t, c, old.server, "127.0.0.1"), new(*tls.CertificateVerificationError), "the old authority is no longer trusted")
			for _, host := range []string{"127.0.0.2", "another-host"} { // names to verify; nothing connects to them
				if err := connect(t, c, renewed.server, host); name != "no host check" {
					assert.ErrorAs(t, err, new(x509.HostnameError))
				}
			}

			require.NoError(t, os.RemoveAll(dir))
			assert.NoError(t, connect(t, c, renewed.server, "127.0.0.1"), "the renewed files stay in use")
		})
	}
}

func TestRenewedKeystoreIsReloadedWithTheCurrentPassword(t *testing.T) {
	keys := tempFile(t, fixture(t, "key.jks"))
	text := ssl + "ssl.keystore.location=" + keys + "\nssl.keystore.password=store-hunter2\nssl.key.password="
	path := tempFile(t, text+"key-hunter2")
	c, err := Load(path)
	require.NoError(t, err)
	renew := func() error {
		_, err := kafka.FileSettingsOf(c.Sarama).RenewTLS(c.Sarama.Net.TLS.Config)
		return err
	}
	write(t, keys, fixture(t, "openssl.p12")[:500])
	if err := renew(); assert.Error(t, err) {
		assert.NotContains(t, err.Error(), secret)
	}
	write(t, keys, fixture(t, "trust.p12"))
	assert.ErrorContains(t, renew(), "no longer has a key")
	write(t, keys, fixture(t, "key-legacy.pem")+fixture(t, "cert.pem"))
	write(t, path, text+"wrong")
	assert.ErrorContains(t, renew(), "ssl.key.password is wrong")
	write(t, path, text+"key-hunter2")
	assert.NoError(t, renew())
}

func TestTLSRenewalKeepsChangesMadeByTheApplication(t *testing.T) {
	fromFile, fromCode := newIssuer(t), newIssuer(t)
	c := mustParse(t, ssl+"ssl.ca.location="+tempFile(t, fromFile.ca)+"\nssl.keystore.location="+tempFile(t, fromFile.client))
	c.Sarama.Net.TLS.Config.RootCAs.AppendCertsFromPEM([]byte(fromCode.ca))
	c.Sarama.Net.TLS.Config.Certificates = fromCode.server.Certificates
	assert.NoError(t, connect(t, c, fromCode.server, "localhost"))
}

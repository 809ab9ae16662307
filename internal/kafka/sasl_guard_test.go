package kafka

import (
	"context"
	"crypto/tls"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/jcmturner/gokrb5/v8/gssapi"
	"github.com/jcmturner/gokrb5/v8/iana/etypeID"
	"github.com/jcmturner/gokrb5/v8/iana/keyusage"
	"github.com/jcmturner/gokrb5/v8/messages"
	"github.com/jcmturner/gokrb5/v8/types"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
)

// acceptLogins makes a broker without SASL accept every mechanism. respond fills in the response to each token.
func acceptLogins(k *kfake.Cluster, respond func(token []byte, resp *kmsg.SASLAuthenticateResponse)) {
	control(k, kmsg.SASLHandshake, kmsg.Request.ResponseKind)
	control(k, kmsg.SASLAuthenticate, func(req kmsg.Request) kmsg.Response {
		resp := req.ResponseKind().(*kmsg.SASLAuthenticateResponse)
		respond(req.(*kmsg.SASLAuthenticateRequest).SASLAuthBytes, resp)
		return resp
	})
}

// openOnce opens one connection, without the retries of Dial.
func openOnce(t *testing.T, c *Client, user *sarama.Config, addr string) error {
	var err error
	c.set, err = newSettings("test", memnet.Configure(t, user))
	require.NoError(t, err)
	n, err := c.open(c.newOpening(addr))
	if err == nil {
		n.close()
	}
	return err
}

type tokenFunc func() (*sarama.AccessToken, error)

func (f tokenFunc) Token() (*sarama.AccessToken, error) { return f() }

type panickingDialer struct{}

func (panickingDialer) Dial(string, string) (net.Conn, error) { panic("boom") }

// panickingSCRAM is a SCRAM client that panics in the method whose name it holds.
type panickingSCRAM string

func (p panickingSCRAM) call(method string) error {
	if string(p) == method {
		panic("boom")
	}
	return nil
}

func (p panickingSCRAM) Begin(_, _, _ string) error  { return p.call("Begin") }
func (p panickingSCRAM) Step(string) (string, error) { return "", p.call("Step") }
func (p panickingSCRAM) Done() bool                  { return p.call("Done") == nil }

func kerberosConfig() *sarama.Config {
	c := sarama.NewConfig()
	c.Net.SASL.Enable, c.Net.SASL.Mechanism = true, sarama.SASLTypeGSSAPI
	c.Net.SASL.GSSAPI = sarama.GSSAPIConfig{
		AuthType: sarama.KRB5_USER_AUTH, Username: "u", Password: "pw", Realm: "TEST", ServiceName: "kafka", KerberosConfigPath: "unused",
	}
	return c
}

func TestAPanicDuringLoginIsAnError(t *testing.T) {
	withTokens := func(f tokenFunc) *sarama.Config {
		c := sarama.NewConfig()
		c.Net.SASL.Enable, c.Net.SASL.Mechanism, c.Net.SASL.TokenProvider = true, sarama.SASLTypeOAuth, f
		return c
	}
	withSCRAM := func(client sarama.SCRAMClient) *sarama.Config {
		c := scramConfig("pw")
		c.Net.SASL.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient { return client }
		return c
	}
	proxy, kerberos := sarama.NewConfig(), kerberosConfig()
	proxy.Net.Proxy.Enable, proxy.Net.Proxy.Dialer = true, panickingDialer{}
	kerberos.Net.SASL.GSSAPI.KerberosConfigPath = filepath.Join(t.TempDir(), "krb5.conf")
	kerberos.Net.SASL.GSSAPI.BuildSpn = func(_, _ string) string { panic("boom") }
	require.NoError(t, os.WriteFile(kerberos.Net.SASL.GSSAPI.KerberosConfigPath, []byte("[libdefaults]\ndefault_realm = TEST\n"), 0o600))

	for name, c := range map[string]struct {
		config *sarama.Config
		want   string
	}{
		"token provider":   {withTokens(func() (*sarama.AccessToken, error) { panic("boom") }), "the token provider panicked: boom"},
		"nil token":        {withTokens(func() (*sarama.AccessToken, error) { return nil, nil }), "neither a token nor an error"},
		"nil SCRAM client": {withSCRAM(nil), "the SCRAM client panicked"},
		"SCRAM Begin":      {withSCRAM(panickingSCRAM("Begin")), "the SCRAM client panicked: boom"},
		"SCRAM Step":       {withSCRAM(panickingSCRAM("Step")), "the SCRAM client panicked: boom"},
		"SCRAM Done":       {withSCRAM(panickingSCRAM("Done")), "the SCRAM client panicked: boom"},
		"proxy":            {proxy, "panicked: boom"},
		"Kerberos":         {kerberos, "Kerberos panicked: boom"},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			k := newCluster(t, kfake.NumBrokers(1))
			acceptLogins(k, func([]byte, *kmsg.SASLAuthenticateResponse) {})
			assert.ErrorContains(t, openOnce(t, dial(t, nil, k.ListenAddrs()...), c.config, k.ListenAddrs()[0]), c.want)
		})
	}
}

func TestAPanicInATLSCallbackIsAnError(t *testing.T) {
	t.Parallel()
	cert, roots := certificate(t)
	k := newCluster(t, kfake.NumBrokers(1), kfake.TLS(&tls.Config{Certificates: []tls.Certificate{cert}, ClientAuth: tls.RequestClientCert}))
	c := sarama.NewConfig()
	c.Net.TLS.Enable, c.Net.TLS.Config = true, &tls.Config{
		RootCAs: roots, GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { panic("boom") },
	}
	_, err := Dial(within(t, time.Minute), "test", k.ListenAddrs(), c)
	assert.ErrorIs(t, err, ErrAuthentication)
	assert.ErrorContains(t, err, "TLS callback panicked: boom")
}

// fakeKDC grants every ticket with the same session key.
type fakeKDC struct{ key types.EncryptionKey }

func (fakeKDC) Login() error               { return nil }
func (fakeKDC) Domain() string             { return "TEST" }
func (fakeKDC) CName() types.PrincipalName { return types.NewPrincipalName(1, "u") }
func (fakeKDC) Destroy()                   {}

func (f fakeKDC) GetServiceTicket(spn string) (messages.Ticket, types.EncryptionKey, error) {
	return messages.Ticket{TktVNO: 5, Realm: "TEST", SName: types.NewPrincipalName(1, spn)}, f.key, nil
}

func TestKerberosLogsInAndRenewsItsSession(t *testing.T) {
	simulate(t, func(t *testing.T) {
		kdc := fakeKDC{types.EncryptionKey{KeyType: etypeID.AES256_CTS_HMAC_SHA1_96, KeyValue: make([]byte, 32)}}
		var broken, refuse atomic.Bool
		original := newKerberosClient
		t.Cleanup(func() { newKerberosClient = original })
		newKerberosClient = func(*sarama.GSSAPIConfig) (sarama.KerberosClient, error) {
			if broken.Load() {
				panic("boom")
			}
			return kdc, nil
		}
		offer := gssapi.WrapToken{Flags: 1, EC: 12, Payload: []byte{1, 1, 0, 0}} // from the acceptor
		require.NoError(t, offer.SetCheckSum(kdc.key, keyusage.GSSAPI_ACCEPTOR_SEAL))
		challenge, err := offer.Marshal()
		require.NoError(t, err)

		k := newCluster(t, kfake.NumBrokers(1))
		var logins atomic.Int32
		acceptLogins(k, func(token []byte, resp *kmsg.SASLAuthenticateResponse) {
			switch {
			case refuse.Load():
				resp.ErrorCode, resp.ErrorMessage = int16(sarama.ErrSASLAuthenticationFailed), new("unknown principal")
			case token[0] == sarama.GSS_API_GENERIC_TAG:
				resp.SASLAuthBytes = challenge
			default:
				logins.Add(1)
				resp.SessionLifetimeMillis = time.Hour.Milliseconds()
			}
		})
		addr := k.ListenAddrs()[0]
		c := dial(t, kerberosConfig(), addr)
		n, err := c.pool(addr).acquire(t.Context(), need{})
		require.NoError(t, err)
		defer n.pool.release(n)
		afterExpiry := func(ctx context.Context) error {
			require.False(t, n.session.renewAt.IsZero(), "the session has a lifetime")
			n.session.renewAt = time.Now().Add(-time.Second)
			_, err := n.exchange(ctx, &request{msg: kmsg.NewPtrMetadataRequest(), lo: 4, hi: 12}, time.Minute)
			return err
		}
		before := logins.Load()
		require.Positive(t, before)
		require.NoError(t, afterExpiry(t.Context()))
		assert.Equal(t, before+1, logins.Load())
		assert.False(t, n.session.renewalDue())

		broken.Store(true)
		assert.ErrorContains(t, afterExpiry(t.Context()), "Kerberos panicked: boom")

		broken.Store(false)
		refuse.Store(true)
		_, err = c.open(c.newOpening(addr))
		assert.ErrorIs(t, err, ErrAuthentication)
		assert.ErrorContains(t, err, "unknown principal")
	})
}

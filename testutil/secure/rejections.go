package secure

import (
	"context"
	"crypto/tls"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// testRejections checks the errors of DialContext with wrong security settings. If the rejection is
// explicit, DialContext must return its cause at once. Otherwise it must return by its deadline, and
// say what to check.
func testRejections(t *testing.T, open func(*testing.T, Kind) *Brokers) {
	wrong := func(mechanism sarama.SASLMechanism) login {
		return login{mechanism: mechanism, user: Worker, password: func() string { return "wrong" }}
	}
	for _, c := range []struct {
		name         string
		kind         Kind
		credentials  login
		misconfigure func(*fixture, *sarama.Config)
		typed        bool     // the error is ErrAuthentication, and is returned at once
		wantText     []string // the error contains one of these
	}{
		{name: "wrong password of PLAIN", kind: SASL, credentials: wrong(sarama.SASLTypePlaintext), typed: true, wantText: []string{"authentication failed"}},
		{name: "wrong password of SCRAM-SHA-256", kind: SASL, credentials: wrong(sarama.SASLTypeSCRAMSHA256), typed: true, wantText: []string{"authentication failed", "credentials"}},
		{name: "wrong password of SCRAM-SHA-512", kind: SASLTLS, credentials: wrong(sarama.SASLTypeSCRAMSHA512), typed: true, wantText: []string{"authentication failed", "credentials"}},
		{name: "a user whom nobody knows", kind: SASL, credentials: loginAs(sarama.SASLTypeSCRAMSHA256, "stranger"), typed: true, wantText: []string{"authentication failed", "credentials"}},
		{name: "no credentials", kind: SASL, wantText: []string{"SASL"}},
		{name: "a mechanism that is not there", kind: SASL, credentials: loginAs(sarama.SASLTypeOAuth, Worker), typed: true, wantText: []string{"mechanism"}, misconfigure: func(_ *fixture, c *sarama.Config) {
			c.Net.SASL.TokenProvider = noToken{}
		}},
		{name: "an authority that is not trusted", kind: TLS, typed: true, wantText: []string{"certificate"}, misconfigure: func(l *fixture, c *sarama.Config) {
			other, err := testutil.NewAuthority()
			require.NoError(l.t, err)
			c.Net.TLS.Config.RootCAs = other.Pool()
		}},
		{name: "an expired certificate", kind: TLS, typed: true, wantText: []string{"expired"}, misconfigure: func(_ *fixture, c *sarama.Config) {
			c.Net.TLS.Config.Time = func() time.Time { return time.Now().AddDate(0, 0, 30) } // Apache Kafka does not load an expired certificate
		}},
		{name: "no client certificate", kind: MutualTLS, typed: true, wantText: []string{"client certificate"}, misconfigure: func(_ *fixture, c *sarama.Config) {
			c.Net.TLS.Config.Certificates = nil
		}},
		{name: "a client certificate of a stranger", kind: MutualTLS, typed: true, wantText: []string{"client certificate"}, misconfigure: func(l *fixture, c *sarama.Config) {
			other, err := testutil.NewAuthority()
			require.NoError(l.t, err)
			strange, err := other.Issue(Worker, time.Now().Add(time.Hour))
			require.NoError(l.t, err)
			c.Net.TLS.Config.Certificates = []tls.Certificate{strange}
			c.Net.TLS.Config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &strange, nil }
		}},
		{name: "plain where TLS is spoken", kind: TLS, wantText: []string{"TLS"}, misconfigure: func(_ *fixture, c *sarama.Config) {
			c.Net.TLS.Enable = false
		}},
		{name: "TLS where none is spoken", kind: Plain, wantText: []string{"TLS"}, misconfigure: func(_ *fixture, c *sarama.Config) {
			c.Net.TLS.Enable = true
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := newFixture(t, open, c.kind)
			cfg, _ := l.config(c.credentials)
			if c.misconfigure != nil {
				c.misconfigure(l, cfg)
			}
			scrams := c.credentials.mechanism == sarama.SASLTypeSCRAMSHA256 || c.credentials.mechanism == sarama.SASLTypeSCRAMSHA512
			typed := c.typed && !(l.Silent && scrams)
			most := 2500 * time.Millisecond // these cases wait for the whole timeout
			if typed {
				most = 10 * time.Second
			}
			ctx, cancel := context.WithTimeout(context.Background(), most)
			defer cancel()
			begin := time.Now()
			_, err := marshal.DialContext(ctx, "refused", l.Addrs, marshal.WithSaramaConfig(cfg), marshal.WithLogger(testutil.Logger(t)))
			took := time.Since(begin)
			require.Error(t, err)
			t.Logf("after %v: %v", took.Round(time.Millisecond), err)
			assert.Less(t, took, most+time.Second, "DialContext should return by its deadline")
			said := false
			for _, s := range c.wantText {
				said = said || contains(err, s)
			}
			assert.True(t, said, "the error should contain one of %v", c.wantText)
			if typed {
				assert.ErrorIs(t, err, marshal.ErrAuthentication)
				assert.NoError(t, ctx.Err(), "DialContext should fail at once, not at its deadline")
			}
		})
	}
}

type noToken struct{}

// Token implements sarama.AccessTokenProvider.
func (noToken) Token() (*sarama.AccessToken, error) { return &sarama.AccessToken{Token: "t"}, nil }

// serve makes the brokers present a certificate that is signed by a and expires in d.
func (l *fixture) serve(a *testutil.Authority, d time.Duration) {
	l.t.Helper()
	c, err := a.Issue("broker", time.Now().Add(d))
	require.NoError(l.t, err)
	l.Serve(c)
}

package kafka

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/IBM/sarama"
	"github.com/jcmturner/gokrb5/v8/credentials"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const maxTicketCache = 16 << 20

// ReadTicketCache reads a Kerberos ticket cache. Given a truncated one, gokrb5's own loader panics or
// takes the missing bytes for zeros.
func ReadTicketCache(path string) (cache *credentials.CCache, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxTicketCache+1))
	if err != nil {
		return nil, err
	}
	if len(data) > maxTicketCache {
		return nil, fmt.Errorf("the Kerberos ticket cache %q is larger than 16 MiB", path)
	}
	defer func() {
		if recover() != nil || err != nil || len(cache.GetEntries()) == 0 {
			cache, err = nil, fmt.Errorf("the Kerberos ticket cache %q is empty or damaged; run kinit", path)
		}
	}()
	cache = new(credentials.CCache)
	return cache, cache.Unmarshal(slices.Clip(data))
}

// kerberosLogin logs in with GSSAPI. sarama would do that on a goroutine of its own, where a panic
// ends the process, and gokrb5 panics on files that are damaged or being rewritten. So sarama only
// opens the connection, and its authenticator is called from here.
type kerberosLogin struct {
	auth      sarama.GSSAPIKerberosAuth
	handshake bool
	progress  func() // called after each response
}

// newKerberosClient is replaced by tests, which have no KDC.
var newKerberosClient = newRealmFinder

// newKerberosLogin returns an error if the ticket cache is unusable, which saves a connection.
func newKerberosLogin(c *sarama.Config, progress func()) (*kerberosLogin, error) {
	config := c.Net.SASL.GSSAPI
	if config.AuthType == sarama.KRB5_CCACHE_AUTH {
		if _, err := ReadTicketCache(config.CCachePath); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrAuthentication, err)
		}
	}
	translateKrb5Conf(&config)
	auth := sarama.GSSAPIKerberosAuth{Config: &config, NewKerberosClientFunc: newKerberosClient}
	return &kerberosLogin{auth: auth, handshake: c.Net.SASL.Handshake, progress: progress}, nil
}

// loginWithKerberos starts or renews the session, if the mechanism is GSSAPI. No response may be
// due. It uses version 1 of both requests, which every broker since Kafka 2.2 accepts.
func (n *conn) loginWithKerberos() (err error) {
	k := n.session.kerberos
	if k == nil {
		return nil
	}
	defer recoverLogin("Kerberos", &err)
	// n may already hold the next request, so the login has its own buffer and correlation IDs.
	own := &conn{addr: n.addr, nc: n.nc, form: n.form, history: new(dialHistory), readTimeout: n.readTimeout, writeTimeout: n.writeTimeout}
	roundTrip := func(req kmsg.Request, resp kmsg.Response) error {
		defer k.progress()
		own.encode(req)
		if err := own.flush(); err != nil {
			return err
		}
		return own.receive(resp, time.Until(n.deadline(n.readTimeout)))
	}
	if k.handshake {
		resp := kmsg.SASLHandshakeResponse{Version: 1}
		err := roundTrip(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: sarama.SASLTypeGSSAPI}, &resp)
		if err = cmp.Or(err, loginError(resp.ErrorCode, nil)); err != nil {
			return err
		}
	}
	return k.auth.AuthorizeV2(n.broker, func(token []byte) (*sarama.SaslAuthenticateResponse, error) {
		resp := kmsg.SASLAuthenticateResponse{Version: 1}
		err := roundTrip(&kmsg.SASLAuthenticateRequest{Version: 1, SASLAuthBytes: token}, &resp)
		if err = cmp.Or(err, loginError(resp.ErrorCode, resp.ErrorMessage)); err != nil {
			return nil, err
		}
		n.session.mu.Lock()
		defer n.session.mu.Unlock()
		n.session.begin(resp.SessionLifetimeMillis)
		return &sarama.SaslAuthenticateResponse{SaslAuthBytes: resp.SASLAuthBytes}, nil
	})
}

// loginError returns the error that sarama returns for the other mechanisms, or nil for code 0.
func loginError(code int16, message *string) error {
	switch {
	case code == 0:
		return nil
	case message == nil:
		return sarama.KError(code)
	}
	return fmt.Errorf("%w: %s", sarama.KError(code), *message)
}

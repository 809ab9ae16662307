package kafka

import (
	"fmt"
	"net"
	"time"

	"github.com/IBM/sarama"
)

// IOLimit is how long a broker may be silent before a request is overdue and other routes are tried.
// It is short because a lease lasts only seconds. An overdue request has not failed.
const IOLimit = 2 * time.Second

// settings holds the parts of the user's configuration that the client uses.
type settings struct {
	clientID string
	rack     string
	user     *sarama.Config // never nil; only Net and the Producer's compression are read
	logins   *loginSource

	dialTimeout, readTimeout, writeTimeout time.Duration
}

func newSettings(name string, user *sarama.Config) (settings, error) {
	if user == nil {
		user = sarama.NewConfig()
		user.ClientID = name
	}
	own := *user // a copy, so that later changes have no effect
	s := settings{clientID: own.ClientID, rack: own.RackID, user: &own, logins: &loginSource{config: &own}}
	s.dialTimeout = timeoutOrDefault(own.Net.DialTimeout)
	s.readTimeout = timeoutOrDefault(own.Net.ReadTimeout)
	s.writeTimeout = timeoutOrDefault(own.Net.WriteTimeout)
	if s.clientID == "" || s.clientID == sarama.NewConfig().ClientID {
		s.clientID = name
	}
	if err := s.config(&dialer{}).Validate(); err != nil {
		return s, fmt.Errorf("sarama configuration: %w", err)
	}
	return s, nil
}

// timeoutOrDefault returns sarama's default for a timeout that is not set. It caps the others, so
// that sums of timeouts cannot overflow.
func timeoutOrDefault(d time.Duration) time.Duration {
	if d <= 0 {
		return 30 * time.Second
	}
	return min(d, 24*time.Hour)
}

// config returns the sarama configuration for one connection. Each needs its own metrics registry,
// because sarama removes the metrics when a connection closes.
//
// sarama dials through d, which applies the user's proxy and then TLS. d therefore holds the
// connection on which the client can write its own requests.
func (s settings) config(d *dialer) *sarama.Config {
	c := sarama.NewConfig()
	c.MetricRegistry = NewMetricRegistry()
	c.Version = sarama.MaxVersion
	c.ApiVersionsRequest = true
	c.ClientID = s.clientID
	c.Net.SASL = s.user.Net.SASL
	c.Net.DialTimeout, c.Net.ReadTimeout, c.Net.WriteTimeout = s.dialTimeout, s.readTimeout, s.writeTimeout
	c.Net.Proxy.Enable, c.Net.Proxy.Dialer = true, d
	return c
}

// dialer returns the dialer for one connection.
func (s settings) dialer() *dialer {
	n := &s.user.Net
	d := &dialer{activeAt: time.Now(), net: net.Dialer{Timeout: s.dialTimeout, KeepAlive: n.KeepAlive, LocalAddr: n.LocalAddr}}
	d.rawTokens = n.SASL.Enable && (n.SASL.Version == sarama.SASLHandshakeV0 || n.SASL.Mechanism == sarama.SASLTypeGSSAPI)
	if n.Proxy.Enable {
		d.proxy = n.Proxy.Dialer
	}
	if n.TLS.Enable {
		d.tls, d.file = tlsConfig(n.TLS.Config), FileSettingsOf(s.user)
	}
	return d
}

package workers

import (
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/kafka/scram"
	"github.com/kafka-marshal/marshal/testutil"
)

// Connection describes how a worker reaches the brokers. The zero value is plain TCP.
type Connection struct {
	ClientID       string        // Kafka's client.id, to which quotas apply
	Rack           string        // Kafka's client.rack
	Authority      string        // the directory of a testutil.Authority to trust; enables TLS
	User, Password string        // if User is set, enables SASL with SCRAM-SHA-512
	RoundTrip      time.Duration // the simulated round-trip time of the network
	DialDelay      time.Duration // a delay added to each dial, to simulate slow DNS or a proxy
}

// TLS returns the client's TLS configuration, or nil if the connection is not encrypted.
func (c Connection) TLS() (*tls.Config, error) {
	if c.Authority == "" {
		return nil, nil
	}
	a, err := testutil.LoadAuthority(c.Authority)
	if err != nil {
		return nil, err
	}
	return &tls.Config{RootCAs: a.Pool(), ServerName: "localhost"}, nil
}

// Dial implements sarama's Net.Proxy.Dialer.
func (c Connection) Dial(network, addr string) (net.Conn, error) {
	return c.DialContext(context.Background(), network, addr)
}

// DialContext opens a TCP connection with the configured delays. It does not start TLS or SASL.
func (c Connection) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if !clock.Sleep(ctx, c.DialDelay+c.RoundTrip) {
		return nil, ctx.Err()
	}
	conn, err := (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, network, addr)
	if err != nil || c.RoundTrip == 0 {
		return conn, err
	}
	return withLatency(conn, c.RoundTrip/2), nil
}

// config returns sarama's defaults with the connection's settings applied.
func (c Connection) config() (*sarama.Config, error) {
	secure, err := c.TLS()
	if err != nil {
		return nil, err
	}
	cfg := sarama.NewConfig()
	cfg.ClientID, cfg.RackID = cmp.Or(c.ClientID, cfg.ClientID), c.Rack
	cfg.Net.TLS.Enable, cfg.Net.TLS.Config = secure != nil, secure
	if c.User != "" {
		sasl := &cfg.Net.SASL
		sasl.Enable, sasl.Mechanism = true, sarama.SASLTypeSCRAMSHA512
		sasl.User, sasl.Password = c.User, c.Password
		sasl.SCRAMClientGeneratorFunc = scram.Generator(sasl.Mechanism, func() string { return c.Password })
	}
	if c.RoundTrip+c.DialDelay > 0 {
		cfg.Net.Proxy.Enable, cfg.Net.Proxy.Dialer = true, c
	}
	return cfg, nil
}

package main

import (
	"context"
	"net"

	"github.com/IBM/sarama"
)

// A network replaces the system's sockets, so that a test can run a command on a fake clock.
// The brokers that dev, demo and ui -demo start or check are always reached over sockets.
type network interface {
	Dial(kind, addr string) (net.Conn, error)
	DialContext(ctx context.Context, kind, addr string) (net.Conn, error)
	Listen(kind, addr string) (net.Listener, error)
}

// networkKey is the key of a network in a command's context. Only tests set it.
type networkKey struct{}

// networkOf returns the network of a command, or nil if it uses sockets.
func networkOf(ctx context.Context) network {
	n, _ := ctx.Value(networkKey{}).(network)
	return n
}

// saramaConfig returns the settings of the -config file, or nil for the defaults. If ctx has a
// network, the result dials through it.
func (t *tool) saramaConfig(ctx context.Context) *sarama.Config {
	n := networkOf(ctx)
	if n == nil {
		return t.sarama
	}
	config := sarama.NewConfig()
	if t.sarama != nil {
		*config = *t.sarama
	}
	config.Net.Proxy.Enable, config.Net.Proxy.Dialer = true, n
	return config
}

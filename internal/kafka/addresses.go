package kafka

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/typed"
)

// seeds splits, trims and validates the user's bootstrap addresses, and drops their schemes.
func (s settings) seeds(brokers []string) ([]string, error) {
	list := strings.Join(brokers, ",")
	if typed.MayHoldCredentials(list) { // before splitting, because a password can contain a comma
		return nil, errors.New("a broker address seems to contain credentials; write only host:port, and pass the login with WithSaramaConfig")
	}
	var all []string
	for addr := range strings.SplitSeq(list, ",") {
		if addr = strings.TrimSpace(addr); addr != "" {
			all = append(all, addr)
		}
	}
	if len(all) == 0 {
		return nil, errors.New("no broker addresses given")
	}
	for i, addr := range all {
		scheme, rest := typed.CutScheme(addr)
		if typed.SuggestsTLS(scheme) && !s.user.Net.TLS.Enable {
			return nil, fmt.Errorf("broker address %q suggests TLS, which is off; turn it on with WithSaramaConfig, "+
				"or write only host:port if the listener has no TLS", addr)
		}
		switch _, _, err := net.SplitHostPort(rest); {
		case err == nil:
			all[i] = rest
		case strings.Count(addr, ":") == 1 && scheme != "" && (s.user.Net.Proxy.Enable || len(all) > 1):
			// It has no port, like unix:///path. The user's dialer may understand it, or another address may work.
		default:
			return nil, fmt.Errorf("broker address %q: %w", addr, err)
		}
	}
	return all, nil
}

// ErrAdvertised ends the error for an address that the cluster has named, and that has never worked.
var ErrAdvertised = errors.New("the cluster advertises this address, so check that broker and its advertised.listeners")

// withAddressHint adds ErrAdvertised to a failure to connect to a broker, unless its address has worked
// before or cannot be the cause.
func (p *pool) withAddressHint(err error) error {
	switch {
	case !errors.As(err, new(*ConnError)), errors.Is(err, context.Canceled), errors.Is(err, sarama.ErrSASLAuthenticationFailed):
		return err
	case p.client.historyOf(p.addr).proven.Load(), outOfTime(err) && p.dialAnswered():
		return err
	}
	return fmt.Errorf("%w; %w", err, ErrAdvertised)
}

// dialAnswered reports whether the broker has responded to a dial that is still running.
func (p *pool) dialAnswered() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.dials, func(d *pendingDial) bool { return d.d.answered() })
}

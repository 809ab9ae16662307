package kafka

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/neterr"
	"github.com/kafka-marshal/marshal/internal/typed"
)

// seeds splits, trims and validates the user's bootstrap addresses, and drops their schemes.
func (s settings) seeds(brokers []string) ([]string, error) {
	var all []string
	for addr := range strings.SplitSeq(strings.Join(brokers, ","), ",") {
		if addr = strings.TrimFunc(addr, isPadding); addr != "" {
			all = append(all, addr)
		}
	}
	if len(all) == 0 {
		return nil, errors.New("no broker addresses given")
	}
	list := strings.Join(all, ",") // checked as a whole, because a password can contain a comma
	if s.mayWorkAsWritten(all) && !typed.HoldsSecret(list) {
		return all, nil
	}
	if typed.MayHoldCredentials(list) {
		return nil, errors.New("a broker address seems to contain credentials; write only host:port, and pass the login with WithSaramaConfig")
	}
	for i, addr := range all {
		var err error
		if all[i], err = s.seed(addr, len(all) == 1); err != nil {
			return nil, fmt.Errorf("broker address %q: %w", addr, err)
		}
	}
	return all, nil
}

// isPadding reports whether r cannot be meant at either end of an address. Docker's env files keep the quotes
// around a list, and the application may have split it since, so they need not come in pairs.
func isPadding(r rune) bool {
	return typed.Invisible(r) || strings.ContainsRune(typed.QuotationMarks, r)
}

// mayWorkAsWritten reports whether addresses can go to the dialer unchanged. Each must split into two parts
// as host:port does. Odd ones, such as tls://gateway, need the user's own dialer or an ordinary address beside them.
func (s settings) mayWorkAsWritten(all []string) bool {
	usable := s.user.Net.Proxy.Enable
	for _, addr := range all {
		_, port, err := net.SplitHostPort(addr)
		if err != nil {
			return false
		}
		_, err = strconv.ParseUint(port, 10, 16)
		usable = usable || err == nil && !typed.MayHoldCredentials(addr)
	}
	return usable
}

// seed returns the address to dial for addr. alone says that there is no other.
func (s settings) seed(addr string, alone bool) (string, error) {
	_, _, syntaxErr := net.SplitHostPort(addr)
	scheme, rest := typed.CutScheme(addr)
	_, port, _ := net.SplitHostPort(rest)
	_, portErr := strconv.ParseUint(port, 10, 16)
	switch {
	case scheme == "":
		return addr, syntaxErr
	case typed.SuggestsTLS(scheme) && !s.user.Net.TLS.Enable:
		return "", errors.New("it suggests TLS, which is off; turn it on with WithSaramaConfig, or write only host:port if the listener has no TLS")
	case portErr == nil:
		return rest, nil
	case syntaxErr == nil && (s.user.Net.Proxy.Enable || !alone):
		return addr, nil // such as unix:///path: the user's dialer may understand it, or another address may work
	}
	return "", errors.New("it must end in host:port")
}

// ErrAdvertised ends the error for an address that the cluster has named, and that has never worked.
var ErrAdvertised = errors.New("the cluster advertises this address, so check that broker and its advertised.listeners")

// withAddressHint adds ErrAdvertised to a failure to connect to a broker, unless its address has worked
// before or cannot be the cause.
func (p *pool) withAddressHint(err error) error {
	if !errors.As(err, new(*ConnError)) || errors.Is(err, context.Canceled) || errors.Is(err, sarama.ErrSASLAuthenticationFailed) ||
		neterr.NoDescriptor(err) {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	onlySlow := outOfTime(err) && slices.ContainsFunc(p.dials, func(d *pendingDial) bool { return d.d.answered() })
	if p.worked || onlySlow {
		return err
	}
	return fmt.Errorf("%w; %w", err, ErrAdvertised)
}

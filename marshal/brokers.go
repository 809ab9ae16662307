package main

import (
	"net"
	"regexp"
	"strconv"
	"strings"

	"github.com/kafka-marshal/marshal/internal/typed"
)

// addresses returns the bootstrap addresses.
func (t *tool) addresses() []string {
	if *t.brokers == "" {
		return t.fileBrokers
	}
	addrs := typed.Split(*t.brokers)
	for i := range addrs {
		_, addrs[i] = typed.CutScheme(addrs[i])
	}
	return addrs
}

// checkBrokers returns a usage error unless the command can connect as -brokers asks.
func (t *tool) checkBrokers() error {
	if typed.MayHoldCredentials(*t.brokers) {
		return usagef("-brokers: use host:port, and put credentials in the -config file")
	}
	if err := t.checkListeners(); err != nil {
		return err
	}
	if len(t.addresses()) == 0 {
		return usagef("no brokers: use -brokers, MARSHAL_BROKERS, or bootstrap.servers in the -config file")
	}
	return checkAddresses(t.addresses())
}

// checkListeners compares the prefixes in -brokers with the connection's security. A listener's name that
// only suggests TLS is accepted if a -config file asks for neither TLS nor a login.
func (t *tool) checkListeners() error {
	if t.sarama != nil && t.sarama.Net.TLS.Enable {
		return nil
	}
	doubtful := false
	for _, addr := range typed.Split(*t.brokers) {
		scheme, _ := typed.CutScheme(addr)
		doubtful = doubtful || typed.SuggestsTLS(scheme)
		if typed.NamesTLS(scheme) || doubtful && (t.sarama == nil || t.sarama.Net.SASL.Enable) {
			return usagef("-brokers asks for TLS: set security.protocol in a -config file, or write only host:port if the listener has no TLS")
		}
	}
	if doubtful {
		t.flags.warn("-brokers: a listener's name suggests TLS, but the -config file does not turn it on")
	}
	return nil
}

var hostName = regexp.MustCompile(`^[\w.-]*[A-Za-z.][\w.-]*$`)

// checkAddresses returns a usage error unless every address is a valid host:port.
func checkAddresses(addrs []string) error {
	for _, addr := range addrs {
		host, port, err := net.SplitHostPort(addr)
		if err != nil || host == "" || port == "" || strings.ContainsAny(host, `="'/`) {
			return usagef("broker %s: use host:port, as in %s", printable(addr), exampleAddress(addr))
		}
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
			return usagef("broker %s: the port must be a number from 1 to 65535, and end the address", printable(addr))
		}
	}
	return nil
}

// exampleAddress returns a valid address that keeps the host or the port of an invalid one, if it can.
func exampleAddress(addr string) string {
	part := strings.Trim(addr, ":")
	if n, err := strconv.ParseUint(part, 10, 16); err == nil && n > 0 && !strings.HasPrefix(addr, "::") {
		return "localhost:" + part
	}
	if ip := strings.Trim(addr, "[]"); net.ParseIP(ip) != nil {
		return net.JoinHostPort(ip, "9092")
	}
	if hostName.MatchString(part) {
		return part + ":9092"
	}
	return "localhost:9092"
}

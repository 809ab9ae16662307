package clientconfig

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/kafka-marshal/marshal/internal/typed"
)

// brokerList splits a list of [listener://]host[:port].
func brokerList(p property) ([]string, error) {
	list, _ := addresses.cutComment(p.value) // a config provider's text is not tidied
	if strings.ContainsAny(list, "=@") {     // credentials or another property, which errors would show
		return nil, p.errorf("expected host:port,host:port")
	}
	var brokers []string
	for _, addr := range typed.Split(list) {
		_, addr = typed.CutScheme(addr)
		if !strings.Contains(addr, ":") || strings.HasSuffix(addr, "]") {
			addr += ":9092"
		}
		brokers = append(brokers, addr)
	}
	return brokers, nil
}

// checkListeners compares the prefixes of the brokers with protocol, which is the effective
// security.protocol. Kafka's clients ignore the prefix, and a listener may have any name. So a name that
// suggests TLS is an error only if it is a protocol's, or if it ends in SSL and the file does not say
// PLAINTEXT. Otherwise it gets a warning.
func checkListeners(s settings, protocol string) (warnings []string, err error) {
	if strings.HasSuffix(protocol, "SSL") {
		return nil, nil
	}
	p, plain := s["bootstrap.servers"], s["security.protocol"].is("plaintext")
	list, _ := addresses.cutComment(p.value)
	for _, addr := range typed.Split(list) {
		switch scheme, _ := typed.CutScheme(strings.ToUpper(addr)); {
		case !typed.SuggestsTLS(scheme):
		case typed.NamesTLS(scheme), strings.HasSuffix(scheme, "SSL") && !plain:
			return nil, p.errorf("an address asks for TLS, but security.protocol is %s; write only host:port if the listener has no TLS", protocol)
		default:
			warnings = []string{fmt.Sprintf("line %d: %s: a listener's name suggests TLS, but security.protocol is %s", p.line, p.name, protocol)}
		}
	}
	return warnings, nil
}

var (
	validAddress = regexp.MustCompile(`^([\pL\d_.%+-]*://)?([\pL\d_.-]+|\[[^\]]+\])(:\d{1,5})?/?$`)
	// strayWord matches a word that follows a port with no comma between them.
	strayWord = regexp.MustCompile(`:\d+[\s\p{Z};]+[\pL\d_-]+([\s\p{Z},;]|$)`)
)

// addressFaults describes the items of a list that are probably no brokers. They are not errors,
// because one good address is enough to connect.
func addressFaults(p property) []string {
	var found []string
	list, cut := addresses.cutComment(p.value)
	if cut {
		found = append(found, "ignoring the comment after the value")
	}
	for i, addr := range typed.Split(list) {
		if validAddress.MatchString(addr) {
			continue
		}
		if strings.ContainsAny(addr, typed.QuotationMarks) {
			return append(found, fmt.Sprintf("address %d has unmatched quotes", i+1))
		}
		return append(found, fmt.Sprintf("address %d is not of the form host:port", i+1))
	}
	if strayWord.MatchString(list) {
		found = append(found, "a word without a port is taken for a broker; if it is a comment, put it on a line that starts with #")
	}
	return found
}

package clientconfig

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/kafka-marshal/marshal/internal/typed"
)

// brokerList splits a list of [protocol://]host[:port].
func brokerList(p property, protocol string) ([]string, error) {
	list, _ := addresses.cutComment(p.value) // a config provider's text is not tidied
	if strings.ContainsAny(list, "=@") {     // credentials or another property, which errors would show
		return nil, p.errorf("expected host:port,host:port")
	}
	var brokers []string
	for _, addr := range typed.Split(list) {
		scheme, addr := typed.CutScheme(addr)
		if typed.AsksForTLS(scheme) && !strings.HasSuffix(protocol, "SSL") {
			return nil, p.errorf("an address asks for TLS, but security.protocol is %s", protocol)
		}
		if !strings.Contains(addr, ":") || strings.HasSuffix(addr, "]") {
			addr += ":9092"
		}
		brokers = append(brokers, addr)
	}
	return brokers, nil
}

var (
	validAddress = regexp.MustCompile(`^([\w+]+://)?([\pL\d_.-]+|\[[^\]]+\])(:\d{1,5})?/?$`)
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

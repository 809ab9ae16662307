package clientconfig

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/kafka-marshal/marshal/internal/typed"
)

// A form says which text a property's value can hold, and so what tidy may remove from it.
type form int

const (
	verbatim  form = iota // any text, as in a password, or a property that Marshal does not read
	keywords              // words or numbers from a fixed set
	addresses             // a list of brokers
	label                 // a name or URL that the user chooses
	location              // a path
)

const hostCheck = "ssl.endpoint.identification.algorithm"

func formOf(name string) form {
	_, k := classify(name)
	switch {
	case name == "bootstrap.servers":
		return addresses
	case slices.Contains(keywordNames, name), strings.HasPrefix(name, "config.providers.") && strings.HasSuffix(name, ".class"):
		return keywords
	case slices.Contains(labelNames, name), strings.HasPrefix(name, "config.providers.") && strings.HasSuffix(name, ".allowed.paths"):
		return label
	case name == "sasl.kerberos.keytab", strings.HasSuffix(name, ".location") && (k == java || k == librdkafka):
		return location
	}
	return verbatim
}

var (
	keywordNames = strings.Fields(`security.protocol isolation.level config.providers sasl.mechanism
		ssl.protocol ssl.enabled.protocols ssl.cipher.suites ssl.truststore.type ssl.keystore.type
		enable.ssl.certificate.verification sasl.oauthbearer.grant.type sasl.oauthbearer.header.urlencode
		` + hostCheck + " " + compressionNames)
	labelNames = strings.Fields(`client.id client.rack sasl.kerberos.service.name sasl.kerberos.principal
		sasl.oauthbearer.token.endpoint.url sasl.oauthbearer.scope`)
)

// readProperties returns the properties of a client's file in order, without the comments and quotes
// that Java and kcat would take for part of a value.
func readProperties(data []byte) ([]property, error) {
	all, err := parseProperties(data)
	for i, p := range all {
		all[i] = tidy(p)
	}
	return all, err
}

// tidy removes a comment, enclosing quotes and invisible characters from a value that cannot hold them.
func tidy(p property) property {
	name := canonicalName(p.name)
	f := formOf(name)
	if f == verbatim || f == location && p.exists() {
		return p
	}
	tidied := p
	head := nameAndSeparator.FindString(p.source)
	lines := strings.Split(p.source[len(head):], "\n")
	for i, line := range lines {
		if text, cut := f.cutComment(line); cut {
			lines[i], tidied.dropped = text, "the comment after the value"
		}
	}
	if tidied.dropped != "" {
		reread := parseLine(head + strings.Join(lines, ""))
		tidied.value, tidied.literal = reread.value, reread.literal
	}
	value, quoted := typed.Unquote(typed.Trim(tidied.value))
	literal, _ := typed.Unquote(typed.Trim(tidied.literal))
	tidied.value, tidied.literal = typed.Trim(value), typed.Trim(literal)
	if quoted && f == label && tidied.dropped == "" { // the quotes could have been meant
		tidied.dropped = "the quotes around the value"
	}
	if name == hostCheck && tidied.is("", "none") || name == "security.protocol" && tidied.value == "" {
		return p // a guess must not turn a protection off
	}
	return tidied
}

var (
	// otherComment matches the start of a comment in an INI file or in code.
	otherComment = regexp.MustCompile(`[\s\p{Z}](;|//|! )`)
	numberSign   = regexp.MustCompile(`#(\d)`)
	port         = regexp.MustCompile(`:\d`)
)

// cutComment removes a comment from one line of a value, and reports whether it did.
func (f form) cutComment(text string) (string, bool) {
	end := len(text)
	if f == keywords || f == addresses {
		before, _, _ := strings.Cut(text, "#")
		end = len(strings.TrimSuffix(before, `\`)) // Java writes \#
	} else if before, cut := typed.CutComment(numberSign.ReplaceAllString(text, "_$1")); cut { // not in "rack #1"
		end = len(text) - len(strings.TrimLeftFunc(text, typed.Invisible)) + len(before)
	}
	for _, at := range otherComment.FindAllStringIndex(text[:end], -1) {
		before, rest := text[:at[0]], text[at[1]:end]
		separates := f == addresses && text[at[1]-1] == ';' && (port.MatchString(rest) || !port.MatchString(before) || typed.Trim(rest) == "")
		if !separates && (f == keywords || typed.Trim(before) != "") { // a path can start with //
			return before, true
		}
	}
	if !strings.Contains(text[end:], "#") {
		return text, false
	}
	return text[:end], true
}

// exists reports whether the value, as typed, names a file or directory.
func (p property) exists() bool {
	_, err := os.Stat(p.path())
	return err == nil
}

// tidyWarnings says what tidy has removed.
func tidyWarnings(all []property) []string {
	var warnings []string
	for _, p := range all {
		if p.dropped == "" {
			continue
		}
		name := canonicalName(p.name)
		if strings.HasPrefix(name, "config.providers.") { // the rest is text of the file
			name = "config.providers.*"
		}
		warnings = append(warnings, fmt.Sprintf("line %d: %s: ignoring %s", p.line, name, p.dropped))
	}
	return warnings
}

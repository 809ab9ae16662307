package clientconfig

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/magiconair/properties"

	"github.com/kafka-marshal/marshal/internal/typed"
)

const maxLines = 20000

var (
	kcatEscapes = strings.NewReplacer(`\:`, ":", `\=`, "=") // the only ones that kcat removes

	nameAndSeparator = regexp.MustCompile(`^((?:\\.|[^\s:=])*)\s*([:=]?)`)
	assignment       = regexp.MustCompile(`^(?:\w+(?:\.\w+)+|acks|debug|retries)\s*[=:]`)
	securityLine     = regexp.MustCompile(`(?i)^(security|ssl|sasl)\.[\w.]+(\s*=|:\s*[^\d\s]|\s+\w)`)
	commandPrefix    = regexp.MustCompile(`^(?:export|set|-X)\s+(\w+(?:\.\w+)+=)`) // of a shell or kcat
	surrogatePair    = regexp.MustCompile(`\\\\|\\u[dD][89abAB][[:xdigit:]]{2}\\u[dD][c-fC-F][[:xdigit:]]{2}`)
)

// parseProperties returns the properties of a file in order. It joins continued lines itself,
// because the properties library reports no line numbers and mishandles a backslash before CRLF.
func parseProperties(data []byte) ([]property, error) {
	if len(data) > maxFileSize {
		return nil, errTooLarge
	}
	text, err := typed.FileText(data)
	if err != nil {
		return nil, err
	}
	lines := strings.SplitN(strings.TrimSuffix(text, "\n"), "\n", maxLines+1)
	if len(lines) > maxLines {
		return nil, fmt.Errorf("more than %d lines", maxLines)
	}
	for i, line := range lines {
		lines[i] = strings.TrimLeftFunc(decodeLatin1(line), typed.Invisible)
	}
	var all []property
	for i := 0; i < len(lines); {
		if blankOrComment(lines[i]) {
			i++
			continue
		}
		lines[i] = commandPrefix.ReplaceAllString(lines[i], "$1")
		parts, next, err := continuedLines(lines, i)
		if err != nil {
			return nil, err
		}
		if line := strings.Join(parts, ""); line != "" {
			p := parseLine(line)
			p.line, p.hidden, p.source = i+1, next > i+1, strings.Join(parts, "\n")
			all = append(all, p)
		}
		i = next
	}
	return all, nil
}

// decodeText decodes UTF-16, UTF-8 or, failing that, Latin-1.
func decodeText(data []byte) string {
	var text strings.Builder
	for line := range strings.Lines(typed.Decode(data)) {
		text.WriteString(decodeLatin1(line))
	}
	return text.String()
}

// decodeLatin1 converts a line that is not UTF-8. It takes one line, so that a Latin-1 comment does
// not change a UTF-8 password.
func decodeLatin1(line string) string {
	if utf8.ValidString(line) {
		return line
	}
	runes := make([]rune, len(line))
	for i := range runes {
		runes[i] = rune(line[i])
	}
	return string(runes)
}

func blankOrComment(line string) bool { return line == "" || line[0] == '#' || line[0] == '!' }

// standsAlone reports whether line makes sense without the one before it.
func standsAlone(line string) bool {
	return blankOrComment(line) || assignment.MatchString(line) || kinds[canonicalName(parseLine(line).name)] != unknown
}

// continuedLines returns the parts of the logical line that starts at lines[i], and the index of the
// line after it.
func continuedLines(lines []string, i int) ([]string, int, error) {
	name := canonicalName(nameAndSeparator.FindStringSubmatch(lines[i])[1])
	var parts []string
	for ; ; i++ {
		line, next := strings.TrimRight(lines[i], " \t\f"), ""
		if i+1 < len(lines) {
			next = lines[i+1]
		}
		continued := (len(line)-len(strings.TrimRight(line, `\`)))%2 == 1
		jaas := strings.HasSuffix(name, "jaas.config") // its options can look like properties
		// kcat has no continuations, and in Java a space after the backslash cancels one.
		doubtful := kinds[name] == librdkafka || kinds[name] == shared || line != lines[i] && !jaas
		if !continued || doubtful && standsAlone(next) {
			return append(parts, lines[i]), i + 1, nil
		}
		if m := securityLine.FindStringSubmatch(next); m != nil && (!jaas || !strings.EqualFold(m[1], "ssl")) {
			return nil, 0, fmt.Errorf("line %d ends in a backslash, which hides the security setting on line %d; remove or double it", i+1, i+2)
		}
		parts = append(parts, line[:len(line)-1])
		if next == "" {
			return parts, i + 1, nil
		}
	}
}

// parseLine reads a logical line both as Java does and as kcat does. Both clients trim values.
func parseLine(line string) property {
	head := nameAndSeparator.FindStringSubmatch(line)
	p := property{name: head[1], literal: strings.TrimSpace(kcatEscapes.Replace(line[len(head[0]):]))}
	p.value, p.bare = p.literal, head[2] == "" && p.literal == ""
	if p.name == "" {
		return p // the library would leak a goroutine
	}
	loader := properties.Loader{Encoding: properties.UTF8, DisableExpansion: true}
	java, err := loader.LoadBytes([]byte(surrogatePair.ReplaceAllStringFunc(line, joinSurrogates)))
	if err != nil || java.Len() != 1 {
		p.notJava = true
		return p
	}
	p.name = java.Keys()[0]
	if kinds[canonicalName(p.name)] != librdkafka || head[2] != "=" {
		p.value = strings.TrimSpace(java.Map()[p.name])
	}
	return p
}

// joinSurrogates decodes a pair of \u escapes, which the library would decode one by one.
func joinSurrogates(escape string) string {
	var text string
	if escape == `\\` || json.Unmarshal([]byte(`"`+escape+`"`), &text) != nil {
		return escape
	}
	return text
}

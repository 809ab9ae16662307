package clientconfig

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// The tokens are those of the java.io.StreamTokenizer that Kafka uses.
const (
	jaasGap   = `(?:[\s\x{a0}]|/\*(?s:.*?)\*/|//.*(?:\n|$))*`
	jaasToken = `("(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|[^\s=;"'“‘]+)`
)

var (
	jaasModule = regexp.MustCompile(`^` + jaasGap + `[\w$]+(?:\.[\w$]+)*\b` + jaasGap + `\b(?i:required|requisite|sufficient|optional)\b`)
	jaasOption = regexp.MustCompile(`^,?` + jaasGap + jaasToken + jaasGap + `=` + jaasGap + jaasToken)
	jaasEnd    = regexp.MustCompile(`^` + jaasGap + `(?:;` + jaasGap + `(?:#.*|[^=]*))?$`)
	jaasEscape = regexp.MustCompile(`\\([0-3][0-7]{2}|[0-7]{1,2}|.)`)

	looseOption  = regexp.MustCompile(`([\w.]+)\s*=\s*(?:"((?:[^"\\]|\\.)*)"|(true|false))(?:[\s,;']|$)`)
	looseEscapes = strings.NewReplacer(`\"`, `"`, `\\`, `\`)
)

const maxJAASOptions = 200

// jaasOptions returns the options of the login module in p, under their names as written.
func jaasOptions(p property) (settings, error) {
	values, err := parseJAAS(p.value)
	// No credentials hold the control character that Java makes of \n or \\b.
	if err != nil || p.notJava || strings.ContainsAny(values["username"]+values["password"], "\a\b\f\n\r\v") {
		if loose := looseJAAS(p.literal); len(loose) > 0 {
			values, err = loose, nil
		}
	}
	if err != nil && strings.ContainsAny(p.value, "“”‘’„") {
		err = fmt.Errorf("%w, which must be straight and not curly", err)
	}
	if err != nil {
		return nil, p.errorf("%w", err)
	}
	options := settings{}
	for name, value := range values {
		options[name] = property{name: p.name + " option " + name, value: value, literal: value, line: p.line}
	}
	return options, nil
}

// parseJAAS parses `Module required name="value" ...;`. Only the options are mandatory.
func parseJAAS(text string) (map[string]string, error) {
	text = text[len(jaasModule.FindString(text)):]
	options := map[string]string{}
	for range maxJAASOptions + 1 {
		if jaasEnd.MatchString(text) {
			return options, nil
		}
		m := jaasOption.FindStringSubmatch(text)
		if m == nil {
			return nil, errors.New(`expected one login module, as in Module required name="value" name="value"; check the quotes`)
		}
		options[unquoteJAAS(m[1])] = unquoteJAAS(m[2])
		text = text[len(m[0]):]
	}
	return nil, errors.New("too many options")
}

// looseJAAS reads a value that Java cannot use, but that people type: a Windows login such as "CORP\nina", a
// password whose backslash is not doubled twice, the quotes of a .env file around the value, or a whole section
// of a JAAS file. It finds each name="value", whose only escapes are \" and \\. It returns nil if an option is
// repeated or would be left out.
func looseJAAS(text string) map[string]string {
	found := looseOption.FindAllStringSubmatch(text, maxJAASOptions)
	options, unread := map[string]string{}, strings.Count(text, "=")
	for _, m := range found {
		options[m[1]] = looseEscapes.Replace(m[2]) + m[3]
		unread -= strings.Count(m[0], "=")
	}
	if unread > 0 || len(options) < len(found) {
		return nil
	}
	return options
}

func unquoteJAAS(token string) string {
	if !strings.ContainsAny(token[:1], `"'`) {
		return token
	}
	return jaasEscape.ReplaceAllStringFunc(token[1:len(token)-1], func(escape string) string {
		if code, err := strconv.ParseUint(escape[1:], 8, 8); err == nil {
			return string(rune(code))
		}
		if control, err := strconv.Unquote(`"` + escape + `"`); err == nil {
			return control
		}
		return escape[1:]
	})
}

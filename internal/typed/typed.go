// Package typed reads text that a person typed or pasted: a flag, a variable or a line of a file.
// It removes what cannot be meant, and finds what was probably meant for a shell.
package typed

import (
	"regexp"
	"strings"
	"unicode"
)

// Invisible reports whether r is white space, a byte order mark, a zero-width space or the like.
func Invisible(r rune) bool { return unicode.IsSpace(r) || unicode.Is(unicode.Cf, r) }

// Trim removes the invisible characters at both ends of text.
func Trim(text string) string { return strings.TrimFunc(text, Invisible) }

// quotes holds the pairs of quotation marks, including those that word processors substitute.
var quotes = [][2]string{{`"`, `"`}, {"'", "'"}, {"`", "`"}, {"“", "”"}, {"‘", "’"}, {"„", "“"}, {"«", "»"}}

// Unquote removes a pair of quotation marks that encloses all of text, and reports whether it did.
// It leaves text such as "a", "b", in which the first mark is closed earlier.
func Unquote(text string) (string, bool) {
	for _, pair := range quotes {
		if rest, opened := strings.CutPrefix(text, pair[0]); opened {
			if inner, after, closed := strings.Cut(rest, pair[1]); closed && after == "" {
				return inner, true
			}
		}
	}
	return text, false
}

// reference matches a variable as Kubernetes, shells, templates and cmd.exe write it. The forms
// without brackets must be whole words in capitals, because passwords and URLs contain $ and %.
var reference = regexp.MustCompile(`\$\([A-Za-z_][\w.-]*\)|\$\{[^{}]+\}|\{\{.+?\}\}|` +
	`(?:^|[\s/:=,.-])(\$(?:env:)?[A-Z_][A-Z\d_]+|%[A-Z_][A-Z\d_]{2,}%)(?:$|[\s/:,.-])`)

// Unexpanded returns the first reference to a variable in text, such as $(GROUP) or ${TOKEN}, or ""
// if there is none. The result is part of text, so do not print it if text is a secret.
func Unexpanded(text string) string {
	switch match := reference.FindStringSubmatch(text); {
	case match == nil:
		return ""
	case match[1] != "":
		return match[1]
	default:
		return match[0]
	}
}

var comment = regexp.MustCompile(`(^|[\s\p{Z}])#`)

// CutComment removes a comment that starts with # after white space, and reports whether it did.
// Use it only on values that cannot contain such text, so not on passwords.
func CutComment(text string) (string, bool) {
	at := comment.FindStringIndex(text)
	if at == nil {
		return text, false
	}
	return Trim(text[:at[0]]), true
}

// Split returns the items of a list of addresses or topics. Commas, semicolons and white space
// separate them. Quotes around an item and the brackets of a JSON or YAML list are removed.
func Split(list string) []string {
	list, _ = Unquote(Trim(list))
	if inner, ok := strings.CutPrefix(list, "["); ok && strings.HasSuffix(inner, "]") && !bracketedHost.MatchString(list) {
		list = strings.TrimSuffix(inner, "]")
	}
	var items []string
	for item := range strings.FieldsFuncSeq(list, func(r rune) bool { return r == ',' || r == ';' || Invisible(r) }) {
		if item, _ = Unquote(item); item != "" {
			items = append(items, item)
		}
	}
	return items
}

// bracketedHost matches a list that starts with an IPv6 address, which has at least two colons.
var bracketedHost = regexp.MustCompile(`^\[[[:xdigit:]]*:[[:xdigit:]]*:[[:xdigit:]:.]*(%[^\]]+)?\]`)

package typed

import (
	"regexp"
	"strings"
	"unicode"
)

var (
	substitution = regexp.MustCompile(`\$\([a-z]+ [^()]+\)`) // as in $(cat token)
	placeholder  = regexp.MustCompile(`(?i)^(<[a-z][\w -]*>|your[_-][a-z_-]+)$`)
)

// SecretFault says why a value that must be used as typed, such as a password, is probably not what
// was meant. The result completes "the value ...", and has no text of the value. It is "" if the
// value looks right.
func SecretFault(value string) string {
	bare, commented := CutComment(value)
	commented = commented && bare != "" // a password can start with #
	if !commented {
		bare = value
	}
	var faults []string
	if InQuotes(value) || InQuotes(bare) {
		faults = append(faults, "is in quotes")
	}
	if Unexpanded(strings.Trim(bare, `"'`)) != "" || substitution.MatchString(bare) {
		faults = append(faults, "has a variable that was not expanded")
	}
	if placeholder.MatchString(bare) {
		faults = append(faults, "looks like a placeholder")
	}
	if commented {
		faults = append(faults, "seems to end in a comment")
	}
	if strings.ContainsFunc(value, func(r rune) bool { return r != ' ' && r != '\t' && (Invisible(r) || unicode.IsControl(r)) }) {
		faults = append(faults, "has an invisible character")
	}
	return strings.Join(faults, " and ")
}

// InQuotes reports whether text starts and ends with a quotation mark. Unlike [Unquote], it allows
// marks that do not match, more marks between them, and a comma or semicolon at the end.
func InQuotes(text string) bool { return enclosed.MatchString(text) }

// QuotationMarks lists the characters that people use as quotes.
const QuotationMarks = "\"'`“”‘’„«»"

var enclosed = regexp.MustCompile(`^[` + QuotationMarks + `].*[` + QuotationMarks + `][,;]?$`)

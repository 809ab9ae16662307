package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/typed"
)

// A kind says how the value of a flag is read. An ordinary spelling gives the same value as a clean
// one. Where white space or quotes could be meant, they stay, with a warning if that is unlikely.
type kind int

const (
	// These kinds never contain quotes or a comment, so both are removed.
	switchKind kind = iota + 1
	integerKind
	rateKind
	durationKind
	momentKind
	choiceKind  // one of a few words, in any letter case
	wordKind    // a topic or a media type
	addressKind // host:port to listen on
	listKind    // topics or brokers; the flag may be repeated

	pathKind // the same, unless a file has exactly that name
	nameKind // a group, a client or a person; quotes stay, because they can be part of one
	urlKind  // like a name, but it can hold a secret
	textKind // exactly as typed
)

// stringKinds holds the kind of each flag that package flag stores as a string. An entry that also
// names a command takes precedence.
var stringKinds = map[string]kind{
	"at": momentKind, "back": momentKind, "from": momentKind, "since": momentKind, "start": momentKind, "time": momentKind, "until": momentKind,
	"o": choiceKind, "order": choiceKind, "plant": choiceKind,
	"topic": wordKind, "log-topic": wordKind, "dead-letter-topic": wordKind, "output-topic": wordKind, "content-type": wordKind,
	"addr": addressKind, "listen": addressKind,
	"brokers": listKind, "forward -topic": listKind, "dev -topic": listKind,
	"config": pathKind, "dir": pathKind, "header-file": pathKind,
	"by": nameKind, "client": nameKind, "group": nameKind, "id": nameKind,
	"url":   urlKind,
	"error": textKind, "key": textKind, "reason": textKind,
}

// kindOf returns the kind of the flag called name, or 0 if there is no such flag.
func (f *flagSet) kindOf(name string) kind {
	target := f.Lookup(name)
	if target == nil {
		return 0
	}
	switch target.Value.(flag.Getter).Get().(type) {
	case bool:
		return switchKind
	case int, int64:
		return integerKind
	case float64:
		return rateKind
	case time.Duration:
		return durationKind
	}
	if k, ok := stringKinds[f.Name()+" -"+name]; ok {
		return k
	}
	return stringKinds[name]
}

// clean returns text without what cannot be part of a value of this kind. Each warning continues a
// sentence that starts with the flag or the variable.
func (k kind) clean(text string) (value string, warnings []string) {
	if k == textKind || k == pathKind && exists(text) {
		return text, nil
	}
	value = typed.Trim(text)
	rest, hasComment := typed.CutComment(value)
	switch {
	case !hasComment || k == urlKind || k == pathKind && !exists(rest):
	case strings.Count(rest, `"`)%2 == 1: // the # is inside quotes
	case k == nameKind:
		warnings = append(warnings, "has a # and what follows it as part of the name; if that is a comment, remove it")
	default:
		value, warnings = rest, append(warnings, "ends in a comment, which is ignored")
	}
	switch inner, quoted := typed.Unquote(value); {
	case k == nameKind && (quoted || strayQuote.MatchString(value)):
		warnings = append(warnings, "has quotes, which count as part of the name; remove them unless you mean that")
	case quoted && k != urlKind:
		value = typed.Trim(inner)
	}
	reference := typed.Unexpanded(value)
	if k == nameKind && value != "$Default" { // the default group of Azure Event Hubs
		reference = cmp.Or(reference, dollarWord.FindString(value))
	}
	switch {
	case reference == "":
	case k == urlKind || k == listKind && typed.MayHoldCredentials(value): // it could be part of a password
		warnings = append(warnings, "seems to contain a variable that was not expanded")
	default:
		warnings = append(warnings, fmt.Sprintf("contains %s, which looks like a variable that was not expanded", printable(reference)))
	}
	return value, warnings
}

var (
	strayQuote = regexp.MustCompile(`^\\?["'“‘]|["”]$`)
	dollarWord = regexp.MustCompile(`\$[A-Za-z_]\w*`) // rare in a name, unlike in a password
)

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

var switchWords = map[string]bool{"true": true, "yes": true, "on": true, "false": false, "no": false, "off": false}

// canonical converts a clean value of the flag called name to the form that package flag stores.
func (k kind) canonical(name, value string) (string, error) {
	switch k {
	case switchKind:
		on, err := parseSwitch(value)
		return strconv.FormatBool(on), err
	case integerKind:
		n, err := parseInteger(name, value)
		return strconv.FormatInt(n, 10), err
	case rateKind:
		perSecond, err := parseRate(value)
		return strconv.FormatFloat(perSecond, 'g', -1, 64), err
	case durationKind:
		d, err := parseDurationFlag(name, value)
		return d.String(), err
	case choiceKind:
		return strings.ToLower(value), nil
	case addressKind:
		return listenAddress(value), nil
	case listKind:
		return strings.Join(typed.Split(value), ","), nil
	}
	return value, nil
}

func parseSwitch(value string) (bool, error) {
	word := strings.ToLower(value)
	if on, ok := switchWords[word]; ok || word == "y" || word == "n" {
		return on || word == "y", nil
	}
	on, err := strconv.ParseBool(word)
	if err != nil {
		return false, errors.New("use true or false")
	}
	return on, nil
}

// listenAddress accepts a URL as marshal ui prints it.
func listenAddress(value string) string {
	if scheme, rest := typed.CutScheme(value); !typed.SuggestsTLS(scheme) {
		return rest
	}
	return value
}

// setFlag sets a flag from the command line.
func setFlag(f *flagSet, name, text string) error { return f.setFrom("-"+name, name, text) }

// setFrom sets one flag, unless that contradicts an earlier occurrence. Every typed value passes
// through it. source is the flag or the variable that warnings name.
func (f *flagSet) setFrom(source, name, text string) error {
	k, target := f.kindOf(name), f.Lookup(name)
	cleaned, warnings := k.clean(text)
	for _, warning := range warnings {
		f.warn(source + " " + warning)
	}
	if cleaned == "" && text != "" { // it must not come to mean "all" or "none"
		return usagef("-%s is blank; check for a variable that is not set", name)
	}
	value, err := k.canonical(name, cleaned)
	switch {
	case err != nil:
		return usagef("-%s %q: %v", name, cleaned, err)
	case k == listKind && value == "" && text != "":
		return usagef("-%s %q names no %[1]s", name, cleaned)
	case k == nameKind && value != text:
		f.untrimmed[name] = text
	}
	repeated, previous := isSet(f, name), target.Value.String()
	if repeated && k == listKind {
		value, repeated = joinLists(previous, value), false
	}
	switch err := f.Set(name, value); {
	case err != nil:
		return usagef("-%s %q: %v", name, value, err)
	case !repeated || target.Value.String() == previous || k == momentKind && sameAge(previous, value):
		return nil
	case k == urlKind:
		return usagef("-%s was given twice; it takes one value", name)
	}
	return usagef("-%s was given twice, as %q and %q; it takes one value", name, previous, value)
}

// joinLists returns the items of a, and those of b that a does not have.
func joinLists(a, b string) string {
	items := typed.Split(a)
	for _, item := range typed.Split(b) {
		if !slices.Contains(items, item) {
			items = append(items, item)
		}
	}
	return strings.Join(items, ",")
}

// sameAge reports whether two values are the same duration before now, as 1h and 60m are.
func sameAge(a, b string) bool {
	x, okA := parseDuration(a)
	y, okB := parseDuration(b)
	return okA && okB && x == y
}

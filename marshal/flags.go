package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/suggest"
	"github.com/kafka-marshal/marshal/internal/typed"
)

// usageError is an invalid command line. It leads to exit code 2.
type usageError struct{ text string }

func (e *usageError) Error() string { return e.text }

func usagef(format string, args ...any) error { return &usageError{fmt.Sprintf(format, args...)} }

// helpRequest is the result of -h. It leads to the help of the flags, and to exit code 0.
type helpRequest struct{ flags *flagSet }

func (*helpRequest) Error() string { return flag.ErrHelp.Error() }

// flagSet holds the flags of a command. parse sets them, and values.go says how values are read.
type flagSet struct {
	*flag.FlagSet
	note      func(text string) // reports an assumption or a warning
	untrimmed map[string]string // by flag, a name as it was typed, if white space was removed from it
}

const warningPrefix = "warning: "

func (f *flagSet) warn(text string) { f.note(warningPrefix + text) }

// newFlags returns the flag set of a command. Its help starts with about and goes to stdout. Notes go
// to stderr, where they do not disturb -o json.
func newFlags(name, about string, stdout, stderr io.Writer) *flagSet {
	f := &flagSet{FlagSet: flag.NewFlagSet(name, flag.ContinueOnError), untrimmed: map[string]string{}}
	f.note = func(text string) { fmt.Fprintf(stderr, "marshal %s: %s\n", name, text) }
	f.SetOutput(stdout)
	f.Usage = func() {
		fmt.Fprintf(stdout, "usage: marshal %s [flags]\n\n%s\n\nflags:\n", name, strings.TrimSpace(about))
		f.PrintDefaults()
		if takesPlaces(f) {
			fmt.Fprintln(stdout, "\nAn argument such as orders/3 or orders/3 offset 1042 sets the flags that it names.")
		}
		heading := "\nalso accepted, as in Kafka's tools:\n"
		for _, alias := range slices.Sorted(maps.Keys(aliases)) {
			if name := canonicalName(f, alias); name != alias {
				fmt.Fprintf(stdout, "%s  --%-18s -%s\n", heading, alias, name)
				heading = ""
			}
		}
	}
	return f
}

// aliases maps the flags of Kafka's tools to ours. Each applies to every command with that flag.
var aliases = map[string]string{
	"bootstrap-server": "brokers", "bootstrap-servers": "brokers", "broker-list": "brokers",
	"command-config": "config", "consumer.config": "config",
	"dry-run": "n", "verbose": "v", "client-id": "client",
	"to-earliest": "earliest", "to-latest": "latest", "to-offset": "offset", "to-datetime": "time", "by-duration": "back",
}

// synonyms maps other words that people try to our flags. They are only used for suggestions.
var synonyms = map[string]string{
	"dlq": "dead-letter-topic", "dlq-topic": "dead-letter-topic", "dlt": "dead-letter-topic",
	"consumer-group": "group", "port": "listen", "retries": "max-attempts", "max-retries": "max-attempts",
	"auto-offset-reset": "start", "isolation-level": "read-committed", "client-id": "id",
}

// unknownFlag returns the error for a flag that f does not have.
func unknownFlag(f *flagSet, name string) error {
	name, _, hasSpace := strings.Cut(name, " ") // the rest may be a secret
	nearest := suggest.Nearest(name, f.flagNames())
	switch {
	case hasSpace && f.Lookup(canonicalName(f, name)) != nil:
		return usagef("-%s and its value are in one argument; pass them as two, or write -%[1]s=value", name)
	case f.Lookup(synonyms[name]) != nil:
		return usagef("unknown flag -%s; did you mean -%s?", name, synonyms[name])
	case len(nearest) > 0 && suggest.Distance(name, nearest[0]) <= len(name)/3:
		return usagef("unknown flag -%s; did you mean -%s?", printable(name), nearest[0])
	}
	return usagef("unknown flag -%s", printable(name))
}

// canonicalName resolves name if it is an alias for a flag of f.
func canonicalName(f *flagSet, name string) string {
	if f.Lookup(name) == nil && f.Lookup(aliases[name]) != nil {
		return aliases[name]
	}
	return name
}

// parse sets the flags of f from args. It accepts the syntax of package flag, but never guesses:
// integers are decimal, a repeated flag must repeat its value, and a flag whose value is missing
// does not consume the next flag.
func parse(f *flagSet, args []string) error {
	for len(args) > 0 {
		arg := args[0]
		args = args[1:]
		name, value, hasValue := splitFlag(arg)
		name = canonicalName(f, name)
		switch {
		case arg == "--" && len(args) == 0:
			return nil
		case name == "":
			value = arg
		case name == "h" || name == "help":
			return &helpRequest{f}
		case name == "version":
			return cmp.Or(printVersion(f.Output()), flag.ErrHelp)
		case f.Lookup(name) == nil:
			return unknownFlag(f, name)
		case hasValue:
		case f.kindOf(name) == switchKind:
			value, args = switchValue(args)
		case len(args) == 0:
			return usagef("-%s needs a value", name)
		default:
			value, args = args[0], args[1:]
			if next, _, _ := splitFlag(value); f.Lookup(canonicalName(f, next)) != nil {
				return usagef("-%s needs a value, but %s is a flag; write -%[1]s=%[2]s if it is the value", name, value)
			}
		}
		value, args = joinWords(f, name, value, args)
		if err := setArgument(f, name, value); err != nil {
			return err
		}
	}
	return nil
}

// switchValue returns the value of a boolean flag that has no =, and the remaining arguments. It is
// true unless a word such as "no" follows.
func switchValue(args []string) (string, []string) {
	if len(args) > 0 && !isPlace(strings.Join(args[:min(len(args), 3)], " ")) { // as in "on partition 1", for a topic named on
		if _, ok := switchWords[strings.ToLower(typed.Trim(args[0]))]; ok {
			return args[0], args[1:]
		}
	}
	return "true", args
}

// joinWords extends the value of a flag with the arguments that continue it, so that "5m3s ago" and
// "pay/1 offset 3" need no quotes. It returns the value and the remaining arguments.
func joinWords(f *flagSet, name, value string, args []string) (string, []string) {
	const mostWords = 8
	var valid func(string) bool
	switch k := f.kindOf(name); {
	case k == listKind:
		valid = spacedList.MatchString
	case k == rateKind:
		valid = func(text string) bool { _, err := parseRate(text); return err == nil }
	case name == "" || slices.Contains(placeFlags, name):
		valid = isPlace
	case name == "client":
		valid = withInstance.MatchString
	case k == momentKind || k == durationKind:
		valid = func(text string) bool { // an ambiguous value is refused as a whole
			_, err := readMoment(text, time.Now())
			return !errors.Is(err, errNotAMoment) || name == "from" && isPlace(text)
		}
	default:
		return value, args
	}
	words := 0
	for words < min(len(args), mostWords) && !looksLikeFlag.MatchString(args[words]) {
		words++
	}
	for ; words > 0; words-- {
		if text := value + " " + strings.Join(args[:words], " "); valid(text) {
			return text, args[words:]
		}
	}
	return value, args
}

// spacedList matches a list with a space after each comma.
var spacedList = regexp.MustCompile(`^(\S+[,;] )+\S+$`)

// looksLikeFlag does not match a zone such as -0500.
var looksLikeFlag = regexp.MustCompile(`^-\D`)

// setArgument sets the flag called name, or the flags that a place stands for. The name is empty for
// an argument that belongs to no flag.
func setArgument(f *flagSet, name, value string) error {
	p, ok := parsePlace(value)
	switch {
	case ok && takesPlaces(f) && (name == "" || slices.Contains(placeFlags, name)):
		text, err := p.set(f)
		if text != "" {
			f.note(text)
		}
		return err
	case name != "":
		return setFlag(f, name, value)
	case strings.Contains(value, "://") && typed.MayHoldCredentials(value):
		return usagef("unexpected argument: a URL must follow a flag")
	case typed.HoldsSecret(value):
		return usagef("unexpected argument, which is not shown because it may hold credentials; a value must follow its flag")
	case takesPlaces(f):
		return usagef("unexpected argument %q: this command takes flags, and a partition as in orders/3", value)
	}
	return usagef("unexpected argument %q: this command takes only flags", value)
}

// splitFlag splits -name, --name or -name=value. The name is empty if arg is not a flag.
func splitFlag(arg string) (name, value string, hasValue bool) {
	rest, ok := strings.CutPrefix(arg, "-")
	if !ok {
		return "", "", false
	}
	name, value, hasValue = strings.Cut(strings.TrimPrefix(rest, "-"), "=")
	return typed.Trim(name), value, hasValue // a script with Windows line ends adds one to its last word
}

// isSet reports whether the flag was on the command line, or came from a variable.
func isSet(f *flagSet, name string) (set bool) {
	f.Visit(func(given *flag.Flag) { set = set || given.Name == name })
	return set
}

// requireFlags returns a usage error unless each of the flags was given a value.
func requireFlags(f *flagSet, names ...string) error {
	for _, name := range names {
		if !isSet(f, name) || f.Lookup(name).Value.String() == "" {
			return usagef("-%s is required", name)
		}
	}
	return nil
}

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
	"strconv"
	"strings"
	"time"
)

// usageError is an invalid command line. It leads to exit code 2.
type usageError struct{ text string }

func (e *usageError) Error() string { return e.text }

func usagef(format string, args ...any) error { return &usageError{fmt.Sprintf(format, args...)} }

// newFlags returns the flag set of a command. Its help starts with about and goes to stdout.
func newFlags(name, about string, stdout io.Writer) *flag.FlagSet {
	f := flag.NewFlagSet(name, flag.ContinueOnError)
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

// canonicalName resolves name if it is an alias for a flag of f.
func canonicalName(f *flag.FlagSet, name string) string {
	if f.Lookup(name) == nil && f.Lookup(aliases[name]) != nil {
		return aliases[name]
	}
	return name
}

// parse sets the flags of f from args. It accepts the syntax of package flag, but never guesses:
// integers are decimal, a repeated flag must repeat its value, and a flag whose value is missing
// does not consume the next flag.
func parse(f *flag.FlagSet, args []string) error {
	return parseNoting(f, args, func(string) {})
}

// parseNoting is parse for the commands that take places. It calls note if it ignores part of one.
func parseNoting(f *flag.FlagSet, args []string, note func(string)) error {
	for len(args) > 0 {
		arg := args[0]
		args = args[1:]
		name, value, hasValue := splitFlag(arg)
		name = canonicalName(f, name)
		switch known := f.Lookup(name); {
		case arg == "--" && len(args) == 0:
			return nil
		case name == "":
			value = arg
		case name == "h" || name == "help":
			f.Usage()
			return flag.ErrHelp
		case name == "version":
			return cmp.Or(printVersion(f.Output()), flag.ErrHelp)
		case known == nil:
			return usagef("unknown flag -%s", name)
		case hasValue:
		case hasType[bool](known):
			value = "true"
		case len(args) == 0:
			return usagef("-%s needs a value", name)
		default:
			value, args = args[0], args[1:]
			if next, _, _ := splitFlag(value); f.Lookup(canonicalName(f, next)) != nil {
				return usagef("-%s needs a value, but %s is a flag; write -%[1]s=%[2]s if it is the value", name, value)
			}
		}
		value, args = joinWords(f, name, value, args)
		if err := setArgument(f, name, value, note); err != nil {
			return err
		}
	}
	return nil
}

// joinWords extends the value of a flag with the arguments that continue it, so that "5m3s ago" and
// "pay/1 offset 3" need no quotes. It returns the value and the remaining arguments.
func joinWords(f *flag.FlagSet, name, value string, args []string) (string, []string) {
	const mostWords = 8
	var valid func(string) bool
	switch {
	case name == "" || slices.Contains(placeFlags, name):
		valid = isPlace
	case name == "client":
		valid = withInstance.MatchString
	case slices.Contains(momentFlags, name) || hasType[time.Duration](f.Lookup(name)):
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

// looksLikeFlag does not match a zone such as -0500.
var looksLikeFlag = regexp.MustCompile(`^-\D`)

// setArgument sets the flag called name, or the flags that a place stands for. The name is empty for
// an argument that belongs to no flag.
func setArgument(f *flag.FlagSet, name, value string, note func(string)) error {
	p, ok := parsePlace(value)
	switch {
	case ok && takesPlaces(f) && (name == "" || slices.Contains(placeFlags, name)):
		text, err := p.set(f)
		if text != "" {
			note(text)
		}
		return err
	case name != "":
		return setFlag(f, name, value)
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
	return strings.Cut(strings.TrimPrefix(rest, "-"), "=")
}

// setFlag sets one flag, unless that contradicts an earlier occurrence.
func setFlag(f *flag.FlagSet, name, value string) error {
	target := f.Lookup(name)
	if hasType[int](target) || hasType[int64](target) {
		n, err := parseInteger(name, value)
		if err != nil {
			return usagef("-%s %q: %v", name, value, err)
		}
		value = strconv.FormatInt(n, 10)
	}
	if hasType[time.Duration](target) {
		// Kafka's --timeout is in milliseconds. A small number may have been meant as seconds.
		if ms, err := strconv.Atoi(value); err == nil && name == "timeout" && ms >= 1000 {
			value += "ms"
		}
		d, ok := parseDuration(value)
		if err := ambiguousDuration(value); !ok && err != nil {
			return usagef("-%s %q: use a duration such as 90s, 24h, 7d or PT30M. This value is ambiguous: %v", name, value, err)
		} else if !ok {
			return usagef("-%s %q: use a duration such as 90s, 24h, 7d or PT30M", name, value)
		}
		value = d.String()
	}
	repeated, previous := isSet(f, name), target.Value.String()
	switch err := f.Set(name, value); {
	case err != nil && hasType[bool](target):
		return usagef("-%s=%s: use true or false", name, value)
	case err != nil:
		return usagef("-%s %q: %v", name, value, err)
	case repeated && target.Value.String() != previous && !sameAge(name, previous, value):
		return usagef("-%s was given twice, as %q and %q; it takes one value", name, previous, value)
	}
	return nil
}

// sameAge reports whether two values of a flag are the same duration before now, as 1h and 60m are.
func sameAge(name, a, b string) bool {
	x, okA := parseDuration(a)
	y, okB := parseDuration(b)
	return slices.Contains(momentFlags, name) && okA && okB && x == y
}

func hasType[T any](f *flag.Flag) bool {
	_, ok := f.Value.(flag.Getter).Get().(T)
	return ok
}

// isSet reports whether the flag was on the command line.
func isSet(f *flag.FlagSet, name string) (set bool) {
	f.Visit(func(given *flag.Flag) { set = set || given.Name == name })
	return set
}

// requireFlags returns a usage error unless each of the flags was given a value.
func requireFlags(f *flag.FlagSet, names ...string) error {
	for _, name := range names {
		if !isSet(f, name) || f.Lookup(name).Value.String() == "" {
			return usagef("-%s is required", name)
		}
	}
	return nil
}

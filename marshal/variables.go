package main

import (
	"flag"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/kafka-marshal/marshal/internal/suggest"
	"github.com/kafka-marshal/marshal/internal/typed"
)

const variablePrefix = "MARSHAL_"

// variableOf returns the variable from which marshal forward reads the flag called name.
func variableOf(name string) string {
	return variablePrefix + strings.ToUpper(strings.ReplaceAll(name, "-", "_"))
}

// setFromVariable sets a flag from a variable, unless the flag was given or the variable is empty.
func (f *flagSet) setFromVariable(name, variable string, getenv func(string) string) error {
	text := strings.TrimSpace(getenv(variable)) // a secret often ends with a newline
	if isSet(f, name) {
		return nil
	}
	if value, warnings := f.kindOf(name).clean(text); value == "" {
		if len(warnings) > 0 {
			f.warn(variable + " holds only a comment, so it counts as not set")
		}
		return nil
	}
	if err := f.setFrom(variable, name, text); err != nil {
		return usagef("%s: %v", variable, err)
	}
	return nil
}

// flagNames returns the names of all flags, sorted.
func (f *flagSet) flagNames() (names []string) {
	f.VisitAll(func(target *flag.Flag) { names = append(names, target.Name) })
	return names
}

// readVariables sets the missing flags from their variables, and warns of variables that have no
// effect. Only forward reads more than MARSHAL_BROKERS.
func (f *flagSet) readVariables(getenv func(string) string) error {
	forwardFlags := newForwardFlags(newTool("forward", "", io.Discard, io.Discard)).flags.flagNames()
	for _, warning := range unknownVariables(os.Environ(), getenv, forwardFlags) {
		f.warn(warning)
	}
	read := forwardFlags
	if f.Name() != "forward" {
		read = []string{"brokers"}
		for _, name := range []string{"config", "log-topic"} { // without these, it would look in another place
			if value := strings.TrimSpace(getenv(variableOf(name))); value != "" && value != f.Lookup(name).DefValue && !isSet(f, name) {
				f.warn("only marshal forward reads " + variableOf(name) + "; pass -" + name + " to this command")
			}
		}
	}
	for _, name := range read {
		if err := f.setFromVariable(name, variableOf(name), getenv); err != nil {
			return err
		}
	}
	return nil
}

// serviceLink matches the variables that Kubernetes gives every pod for each Service in its
// namespace, such as one named marshal or marshal-ui.
var serviceLink = regexp.MustCompile(`^\w+_(SERVICE_(HOST|PORT(_\w+)?)=|PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?=|PORT=(tcp|udp|sctp)://)`)

// unknownVariables returns a warning for each variable in environ that has the prefix, but is not
// that of any of the flags. The warnings never include a value.
func unknownVariables(environ []string, getenv func(string) string, flags []string) (warnings []string) {
	variables := map[string]string{} // by the end of their name, or of one that people would try
	for _, name := range flags {
		variables[strings.TrimPrefix(variableOf(name), variablePrefix)] = variableOf(name)
	}
	known := slices.Collect(maps.Values(variables))
	for _, others := range []map[string]string{aliases, synonyms} {
		for other, name := range others {
			if slices.Contains(flags, name) {
				variables[strings.TrimPrefix(variableOf(other), variablePrefix)] = variableOf(name)
			}
		}
	}
	for _, entry := range slices.Sorted(slices.Values(environ)) {
		name, value, _ := strings.Cut(entry, "=")
		upper := strings.ToUpper(typed.Trim(name))
		end, ours := strings.CutPrefix(upper, variablePrefix)
		read := slices.Contains(known, upper) && getenv(upper) == value // Windows ignores the case of a name
		if !ours || read || typed.Trim(value) == "" || serviceLink.MatchString(entry) {
			continue
		}
		advice := "marshal forward -h lists the flags"
		if nearest := nearestName(end, slices.Sorted(maps.Keys(variables))); nearest != "" {
			advice = "did you mean " + variables[nearest] + "?"
		}
		warnings = append(warnings, printable(name)+" sets no flag; "+advice)
	}
	return warnings
}

// nearestName returns the candidate that differs from name only by a typo or by whole words, or "".
// Any other is more likely to mislead than to help.
func nearestName(name string, candidates []string) string {
	within := func(part, whole string) bool { return len(part) > 1 && strings.Contains("_"+whole+"_", "_"+part+"_") }
	related := slices.DeleteFunc(candidates, func(c string) bool {
		return suggest.Distance(name, c) > (len(name)+1)/3 && !within(c, name) && !within(name, c)
	})
	if len(related) == 0 {
		return ""
	}
	return slices.MinFunc(related, func(a, b string) int { return suggest.Distance(name, a) - suggest.Distance(name, b) })
}

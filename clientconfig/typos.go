package clientconfig

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/kafka-marshal/marshal/internal/typed"
)

// valueWarnings names the values that are used as typed, but are probably not what was meant. It
// shows no text of the file.
func valueWarnings(s settings) []string {
	var warnings []string
	for _, p := range slices.SortedFunc(maps.Values(s), func(a, b property) int { return cmp.Compare(a.line, b.line) }) {
		for _, fault := range faults(p) {
			warnings = append(warnings, fmt.Sprintf("line %d: %s: %s", p.line, p.name, fault))
		}
	}
	return warnings
}

func faults(p property) []string {
	const asTyped = "; it is used as typed"
	switch f := formOf(p.name); {
	case p.name == "sasl.jaas.config":
		return jaasFaults(p, asTyped)
	case p.name == tokenCommand, f == location && p.exists(), strings.Contains(p.value, "-----BEGIN") && !typed.InQuotes(p.value):
		return nil
	case p.name == hostCheck && !p.is("", "none", "https"):
		return []string{"host names are still checked; to turn that off, leave the value empty, without quotes or a comment"}
	case f == location && strings.HasPrefix(p.value, "~"):
		return []string{"the path starts with ~, which only a shell expands"}
	case f == addresses && typed.Unexpanded(p.value) == "":
		return addressFaults(p)
	case f == location && typed.Unexpanded(p.value) == "": // its backslashes may have become control characters
		return nil
	}
	value := p.value
	if formOf(p.name) == label {
		value = numberSign.ReplaceAllString(value, "$1")
	}
	if fault := typed.SecretFault(value); fault != "" {
		return []string{"the value " + fault + asTyped}
	}
	return nil
}

// jaasNames lists the JAAS options that a message may name. Other names could be part of a secret.
var jaasNames = strings.Fields("username password clientId clientSecret oauth.client.id oauth.client.secret principal keyTab")

// jaasFaults checks the values of the options, without the quotes that JAAS requires.
func jaasFaults(p property, suffix string) []string {
	options, _ := jaasOptions(p) // configureSASL reports the error
	var found []string
	for _, name := range slices.Sorted(maps.Keys(options)) {
		if fault := typed.SecretFault(options[name].value); fault == "" {
			continue
		} else if slices.Contains(jaasNames, name) {
			found = append(found, "the value of "+name+" "+fault+suffix)
		} else {
			found = append(found, "the value of an option "+fault+suffix)
		}
	}
	return slices.Compact(found)
}

// nameWarnings names the lines that have no effect because the name is in quotes or is spelled like a
// variable, as KAFKA_CLIENT_RACK is. It leaves out properties that another line sets.
func nameWarnings(all []property) []string {
	unset := map[string]string{}
	for name, k := range kinds {
		if k == java || k == librdkafka || k == shared {
			unset[letters.Replace(name)] = name
		}
	}
	for _, p := range all {
		if name := canonicalName(p.name); kinds[name] != unknown {
			delete(unset, letters.Replace(name))
		}
	}
	var warnings []string
	for _, p := range all {
		spelled := p.name
		if spelled == "export" || spelled == "set" || spelled == "-" {
			spelled = nameAndSeparator.FindStringSubmatch(p.value)[1]
		}
		bare := strings.Trim(canonicalName(spelled), typed.QuotationMarks+"{")
		name, found := unset[strings.TrimPrefix(letters.Replace(bare), "kafka")]
		if !found {
			continue
		}
		advice := fmt.Sprintf("line %d has no effect; write it as %s=VALUE", p.line, name)
		if strings.ContainsAny(spelled, typed.QuotationMarks) {
			advice += ", without quotes"
		}
		warnings = append(warnings, advice)
	}
	return warnings
}

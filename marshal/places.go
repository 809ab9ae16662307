package main

import (
	"regexp"
	"slices"
	"strings"

	"github.com/kafka-marshal/marshal/internal/typed"
)

// A place is a partition or a message as the commands and the status page print it. Its fields are
// values for the flags of the same names. Topic names contain no slash or space, so a place is never
// mistaken for one.
type place struct{ topic, partition, offset string }

// placeFlags are the flags whose value may be a place.
var placeFlags = []string{"topic", "partition", "offset"}

// offsetIgnoredBy lists the commands that act on the partition when given one of its messages. Any
// other command without -offset refuses, because it would change more than was named.
var offsetIgnoredBy = []string{"why", "log", "pause", "resume"}

const (
	topicPattern     = `(?P<topic>[\w.-]+)`
	offsetPattern    = `(?P<offset>-?\d(?:[\d,_.]*\d)?[KMBT]?)`
	partitionPattern = topicPattern + `(?:/| partition )(?P<partition>\d+|\*|all)`
)

var placeForms = []*regexp.Regexp{
	regexp.MustCompile(`(?i)^` + partitionPattern + `(?:(?:[:,]?(?: at)? offset[ =]|[@:])` + offsetPattern + `)?$`),
	regexp.MustCompile(`(?i)^offset ` + offsetPattern + `(?: of ` + partitionPattern + `)?$`),
	regexp.MustCompile(`(?i)^partition (?P<partition>\d+)(?:,? offset ` + offsetPattern + `)?$`),
	regexp.MustCompile(`^` + topicPattern + ` \(whole\)$`),
	regexp.MustCompile(`^` + topicPattern + ` \[(?P<partition>\d[\d ,-]*)\]$`),
}

// parsePlace accepts "pay/1", "pay/1 offset 3", "offset 3 of pay/1", "pay/*" and "pay (whole)", among
// others.
func parsePlace(text string) (place, bool) {
	for _, form := range placeForms {
		if parts := form.FindStringSubmatch(tidy(text)); parts != nil {
			field := func(name string) string {
				if i := form.SubexpIndex(name); i >= 0 {
					return parts[i]
				}
				return ""
			}
			return place{field("topic"), field("partition"), field("offset")}, true
		}
	}
	return place{}, false
}

func isPlace(text string) bool {
	_, ok := parsePlace(text)
	return ok
}

// set sets the flags that the place stands for. It returns a note if the offset does not apply.
func (p place) set(f *flagSet) (note string, err error) {
	if p.offset != "" && f.Lookup("offset") == nil {
		if !slices.Contains(offsetIgnoredBy, f.Name()) || p.partition == "" {
			return "", usagef("offset %s names one message, but this command has no -offset; leave the offset out to select the whole partition", p.offset)
		}
		note = "ignoring offset " + p.offset + ": this command applies to the whole partition"
		p.offset = ""
	}
	for i, value := range []string{p.topic, p.partition, p.offset} {
		if value == "" {
			continue
		}
		if err := setFlag(f, placeFlags[i], value); err != nil {
			return "", err
		}
	}
	return note, nil
}

// takesPlaces reports whether a command selects partitions.
func takesPlaces(f *flagSet) bool {
	return f.Lookup("topic") != nil && f.Lookup("partition") != nil
}

// tidy removes what comes along when a value is copied from a table, a sentence or JSON: extra
// spaces, quotes, and punctuation at the end.
func tidy(text string) string {
	text = strings.TrimRight(strings.Join(strings.FieldsFunc(text, typed.Invisible), " "), ".,:;")
	text, _ = typed.Unquote(text)
	if len(text) > 2 && text[0] == '(' && text[len(text)-1] == ')' {
		text = text[1 : len(text)-1]
	}
	return text
}

package main

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

const momentForms = "a duration such as 2h, or a time as in 2006-01-02T15:04:05Z"

// A moment is the value of a flag that names a point in time.
type moment struct {
	at       time.Time
	note     string // the assumption that was made, if any
	zoneless bool   // it was read as UTC, but may have been meant as local time
}

// isBareZero reports whether a moment is a 0 without a unit. As a duration that is now, but people
// also write it for the first offset, the start of Unix time, or no limit.
func isBareZero(value string) bool { return bareZero.MatchString(tidy(value)) }

var bareZero = regexp.MustCompile(`^[+-]?0+(\.0*)?$`)

var errNotAMoment = errors.New("neither a time nor a duration")

// parseMoment parses the value of the flag called name: a time, or a duration before now. A note on
// stderr states any assumption. It returns the zero time for "".
func (t *tool) parseMoment(name, value string) (time.Time, error) {
	if value == "" {
		return time.Time{}, nil
	}
	m, err := t.requireMoment(name, value, momentForms)
	return m.at, err
}

// requireMoment is like parseMoment, but refuses "". Its errors recommend forms.
func (t *tool) requireMoment(name, value, forms string) (moment, error) {
	if d, ok := parseDuration(value); ok && d < 0 {
		return moment{}, usagef("-%s %v: must be positive; it counts back from now", name, d)
	}
	m, err := readMoment(value, time.Now())
	switch {
	case errors.Is(err, errNotAMoment):
		return moment{}, usagef("-%s %s: use %s", name, printable(value), forms)
	case err != nil:
		return moment{}, usagef("-%s %s: use %s. This value is ambiguous: %v", name, printable(value), forms, err)
	case m.note != "":
		t.notef("-%s %s %s: %s", name, printable(value), m.note, m.at.Format(time.RFC3339Nano))
	}
	return m, nil
}

var (
	relativeMoment = regexp.MustCompile(`(?i)^(?:now ?- ?(.+)|(.+?) ?ago)$`)
	timeWithAge    = regexp.MustCompile(`^(.+) \(.+ ago\)$`) // as in the history of marshal why
)

// readMoment returns errNotAMoment, or an error that says why the value is ambiguous.
func readMoment(value string, now time.Time) (moment, error) {
	value = timeWithAge.ReplaceAllString(tidy(value), "$1")
	if strings.EqualFold(value, "now") {
		return moment{at: now}, nil
	}
	age := relativeMoment.ReplaceAllString(value, "$1$2")
	if d, ok := parseDuration(age); ok && d >= 0 {
		return moment{at: now.Add(-d)}, nil
	}
	switch at, hasZone, ok := parseTimestamp(value); {
	case ok && hasZone:
		return moment{at: at}, nil
	case ok && unixTime.MatchString(value):
		return moment{at: at, note: "is a Unix time"}, nil
	case ok:
		return moment{at: at, note: "has no time zone; using UTC", zoneless: true}, nil
	}
	if clock, hasZone, ok := parseLayouts(value, clockLayouts); ok {
		return latestAt(clock, hasZone, now)
	}
	if err := ambiguousTime(value); err != nil {
		return moment{}, err
	}
	if err := ambiguousDuration(age); err != nil {
		return moment{}, err
	}
	return moment{}, errNotAMoment
}

// latestAt returns the last time that the clock showed a time of day.
func latestAt(clock time.Time, hasZone bool, now time.Time) (moment, error) {
	year, month, date := now.In(clock.Location()).Date()
	on := func(date int) time.Time {
		return time.Date(year, month, date, clock.Hour(), clock.Minute(), clock.Second(), clock.Nanosecond(), clock.Location())
	}
	if on(date).After(now) {
		date--
	}
	switch {
	case !hasZone:
		return moment{}, fmt.Errorf("it has no time zone, and the commands print UTC while the status page shows the browser's zone. "+
			"Add one, as in %[1]sZ or \"%[1]s Europe/Paris\"", clock.Format(time.TimeOnly))
	case on(date+1).Sub(now) < time.Hour: // a deadline that a command has printed, or a skewed clock
		return moment{}, fmt.Errorf("it has no date, so it could be %s or %s", on(date).Format(time.RFC3339), on(date+1).Format(time.RFC3339))
	}
	return moment{at: on(date), note: "has no date; using the latest"}, nil
}

var (
	dayAndMonth = regexp.MustCompile(`^\d\d?[/.-]\d\d?[/.-]\d{2,4}\b`)
	zoneLetters = regexp.MustCompile(`:\d\d(?:[.,]\d+)? ([A-Z]{2,4}T)\b`)
	dayName     = regexp.MustCompile(`(?i)^(today|yesterday)\b`)
)

// ambiguousTime says why a value that parseTimestamp refuses is ambiguous. It returns nil if the
// value is merely wrong.
func ambiguousTime(value string) error {
	switch zone := zoneLetters.FindStringSubmatch(value); {
	case dayAndMonth.MatchString(value):
		return errors.New("the order of day and month differs between countries, so start with the year")
	case zone != nil && zone[1] != "GMT":
		return fmt.Errorf("abbreviations such as %s do not identify a time zone, so give an offset such as +01:00", zone[1])
	case dayName.MatchString(value):
		return errors.New("the start of a day depends on the time zone")
	case unixTime.MatchString(value):
		return errors.New("it has no unit, and a Unix time of this century has 10 digits in seconds or 13 in milliseconds")
	}
	return nil
}

var (
	clockLayouts = []string{"15:04:05", "15:04", "3:04:05 PM", "3:04 PM"}
	dateLayouts  = func() (layouts []string) {
		for _, date := range []string{time.DateOnly, "2006/01/02"} {
			for _, clock := range clockLayouts {
				layouts = append(layouts, date+"T"+clock, date+" "+clock)
			}
			layouts = append(layouts, date)
		}
		return append(layouts, "20060102T150405", "Mon, 2 Jan 2006 15:04:05")
	}()
)

// parseTimestamp accepts a date with an optional time and zone, or a Unix time. Without a zone, the
// time is UTC, as in Kafka's tools.
func parseTimestamp(value string) (at time.Time, hasZone, ok bool) {
	if at, ok := parseUnixTime(value); ok {
		return at, false, true
	}
	if at, err := time.Parse("Mon Jan 2 15:04:05 UTC 2006", value); err == nil { // date -u
		return at, true, true
	}
	return parseLayouts(value, dateLayouts)
}

var (
	zoneName = regexp.MustCompile(`^(.+) \(?([A-Z][a-z]+(?:/[\w+-]+)+)\)?$`)
	// Go prints an abbreviation after the offset.
	offsetAndLetters = regexp.MustCompile(`( [+-]\d{4}) [A-Z]+$`)
)

// parseLayouts tries each layout with each way to write a zone.
func parseLayouts(value string, layouts []string) (at time.Time, hasZone, ok bool) {
	location, zones := time.UTC, []string{"", "Z07:00", "Z0700", "Z07", " Z07:00", " Z0700", " UTC", " GMT", " (UTC)"}
	if parts := zoneName.FindStringSubmatch(value); parts != nil {
		named, err := time.LoadLocation(parts[2])
		if err != nil {
			return at, false, false
		}
		value, location, zones, hasZone = parts[1], named, []string{""}, true
	}
	value = offsetAndLetters.ReplaceAllString(strings.ToUpper(value), "$1")
	for _, layout := range layouts {
		for _, zone := range zones {
			if at, err := time.ParseInLocation(layout+zone, value, location); err == nil {
				return at, hasZone || zone != "", true
			}
		}
	}
	return at, false, false
}

var unixTime = regexp.MustCompile(`^@?(\d+)(?:\.(\d{1,9}))?$`)

// parseUnixTime takes the unit from the number of digits: seconds, milliseconds, microseconds or
// nanoseconds. Any other number is more likely a mistake than a time in another century.
func parseUnixTime(value string) (time.Time, bool) {
	parts := unixTime.FindStringSubmatch(value)
	if parts == nil || !slices.Contains([]int{10, 13, 16, 19}, len(parts[1])) {
		return time.Time{}, false
	}
	digits := parts[1] + parts[2] + "000000000"
	seconds, _ := strconv.ParseInt(digits[:10], 10, 64) // the pattern admits only digits
	nanoseconds, _ := strconv.ParseInt(digits[10:19], 10, 64)
	at := time.Unix(seconds, nanoseconds).UTC()
	// Milliseconds are Kafka's own unit, and are taken at their word.
	return at, len(parts[1]) == 13 || at.Year() >= 2000 && at.Year() < 2100
}

package main

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var (
	isoDuration  = regexp.MustCompile(`^p((?:[\d.]+[wd])*)(?:t((?:[\d.]+[hms])+))?$`)
	durationTerm = regexp.MustCompile(`^([\d.]+) *(\pL+)(?:,? and |,? *)`)

	bareNumber = regexp.MustCompile(`^\d+(\.\d+)?$`)
	// A capital M is minutes only beside hours or seconds, as in 1H30M.
	minutesOrMonths = regexp.MustCompile(`^[^hHsS]*\d *M\b[^hHsS]*$`)
	calendarUnits   = regexp.MustCompile(`(?i)^p[^t]*[ym]|\d *(y|yrs?|years?|mos?|months?)(\b|\d)`)
	colonDuration   = regexp.MustCompile(`^\d+(:\d\d){1,2}$`)
)

// parseDuration extends time.ParseDuration with days of 24 hours, weeks, units in words or capitals,
// spaces as on the status page, and the ISO 8601 form that Kafka's tools take, as in P1DT12H.
func parseDuration(value string) (time.Duration, bool) {
	if d, err := time.ParseDuration(value); err == nil {
		return d, true
	}
	value = tidy(value)
	text := strings.ToLower(value)
	if parts := isoDuration.FindStringSubmatch(text); parts != nil {
		text = parts[1] + parts[2]
	} else if minutesOrMonths.MatchString(value) {
		return 0, false
	}
	var total time.Duration
	for {
		term := durationTerm.FindStringSubmatch(text)
		if term == nil {
			return 0, false
		}
		unit, factor := durationUnit(term[2])
		d, err := time.ParseDuration(term[1] + unit)
		if err != nil || d > (math.MaxInt64-total)/factor {
			return 0, false
		}
		total += d * factor
		if text = text[len(term[0]):]; text == "" {
			return total, true
		}
	}
}

// parseDurationFlag parses the value of the flag called name.
func parseDurationFlag(name, value string) (time.Duration, error) {
	// Kafka's --timeout is in milliseconds. A small number may have been meant as seconds.
	if ms, err := strconv.Atoi(value); err == nil && name == "timeout" && ms >= 1000 {
		value += "ms"
	}
	if d, ok := parseDuration(value); ok {
		return d, nil
	}
	advice := "use a duration such as 90s, 24h, 7d or PT30M"
	if name == "lease" { // all of those are too long
		advice = "use a duration such as 20s"
	}
	if err := ambiguousDuration(value); err != nil {
		return 0, fmt.Errorf("%s. This value is ambiguous: %w", advice, err)
	}
	return 0, errors.New(advice)
}

// durationUnit translates a unit to a multiple of one that time.ParseDuration may know.
func durationUnit(word string) (unit string, factor time.Duration) {
	switch word {
	case "w", "wk", "wks", "week", "weeks":
		return "h", 7 * 24
	case "d", "day", "days":
		return "h", 24
	case "hr", "hrs", "hour", "hours":
		return "h", 1
	case "min", "mins", "minute", "minutes":
		return "m", 1
	case "sec", "secs", "second", "seconds":
		return "s", 1
	case "msec", "millis", "millisecond", "milliseconds":
		return "ms", 1
	}
	return word, 1
}

// ambiguousDuration says why a value that parseDuration refuses is ambiguous. It returns nil if the
// value is merely wrong.
func ambiguousDuration(value string) error {
	switch value = tidy(value); {
	case bareNumber.MatchString(value):
		return errors.New("it has no unit, so it could be seconds, milliseconds or minutes")
	case calendarUnits.MatchString(value):
		return errors.New("months and years vary in length, so count in days")
	case minutesOrMonths.MatchString(value):
		return errors.New("a capital M could mean minutes or months, so write m or count in days")
	case colonDuration.MatchString(value):
		return errors.New("it could be a time of day, or count hours or minutes")
	}
	return nil
}

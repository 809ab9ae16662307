package main

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

var (
	groupedNumber = regexp.MustCompile(`^[1-9]\d{0,2}([,_]\d{3})+$`)
	roundedNumber = regexp.MustCompile(`^\d+(\.\d+)?[kKMBT]$`)
	numberList    = regexp.MustCompile(`^\d+((, ?|[ -])\d+)+$`)

	withoutSeparators = strings.NewReplacer(",", "", "_", "")
)

// parseInteger parses the value of the flag called name. It is decimal, and may have separators
// between thousands, as on the status page.
func parseInteger(name, value string) (int64, error) {
	text := tidy(value)
	switch {
	case name == "partition" && (text == "*" || strings.EqualFold(text, "all")):
		return -1, nil
	case name == "partition" && numberList.MatchString(text):
		return 0, errors.New("it looks like a list; give one partition, as a decimal integer")
	case roundedNumber.MatchString(text):
		return 0, errors.New("it is ambiguous, because it is rounded; use the exact decimal integer")
	case groupedNumber.MatchString(text):
		text = withoutSeparators.Replace(text)
	}
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return 0, fmt.Errorf("%w; use a decimal integer", errors.Unwrap(err))
	}
	return n, nil
}

// rateForm splits a rate into its number and its period, which is empty for a second.
var rateForm = regexp.MustCompile(`(?i)^(.*?) ?(?:msgs?|messages?|reqs?|requests?|r)? ?(?:(?:/| per ) ?(.+)|[rqm]ps)?$`)

// parseRate returns a rate per second. It accepts 100, 100/s, 6,000/min and 1 per 10s, among others.
func parseRate(value string) (float64, error) {
	parts := rateForm.FindStringSubmatch(strings.Join(strings.Fields(value), " "))
	number, period := parts[1], cmp.Or(parts[2], "s")
	if groupedNumber.MatchString(number) {
		number = withoutSeparators.Replace(number)
	}
	if !strings.ContainsAny(period[:1], ".0123456789") {
		period = "1" + period
	}
	n, err := strconv.ParseFloat(number, 64)
	d, ok := parseDuration(period)
	switch {
	case err == nil && ok && d > 0:
		return n / d.Seconds(), nil
	case err == nil && ambiguousDuration(period) != nil:
		return 0, fmt.Errorf("its period is ambiguous: %w", ambiguousDuration(period))
	case strings.Contains(number, ","):
		return 0, errors.New("write a decimal point, as in 0.5")
	}
	return 0, errors.New("use a number of messages per second, as in 100, 100/s or 30/min")
}

package main

import (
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
		text = strings.NewReplacer(",", "", "_", "").Replace(text)
	}
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return 0, fmt.Errorf("%w; use a decimal integer", errors.Unwrap(err))
	}
	return n, nil
}

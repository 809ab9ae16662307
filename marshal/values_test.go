package main

import (
	"fmt"
	"io"
	"strconv"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var valuesNow = time.Date(2026, 1, 31, 12, 0, 0, 0, time.UTC)

func TestTimeFlagsAcceptManyFormats(t *testing.T) {
	for age, texts := range map[time.Duration][]string{
		0:                      {"now", "0s ago", "0 s ago", "0"},
		250 * time.Millisecond: {"250ms ago", "250 MS", "250000 µs", "1769860799.75", "1769860799750"},
		303 * time.Second:      {"5m3s ago", "5M3S", "(5m3s ago)", "5m3s ago,", "303 s ago", "5 minutes and 3 seconds ago", "5min 3sec"},
		2 * time.Hour: {
			"2H", "2 h", "2 h ago", "120 min ago", "2 Hours Ago", "now-2h", "1H60M", "PT120M", "2h0m0s ago",
			"1769853600", "@1769853600", "1769853600000", "1769853600000000", "1769853600000000000",
			"2026-01-31T10:00:00.000Z", `"2026-01-31T10:00:00Z",`, "2026-01-31T10:00:00Z (7s ago)", "2026/01/31 10:00:00",
			"2026-01-31 11:00:00 +0100 CET", "2026-01-31 11:00 Europe/Paris", "20260131T100000Z", "2026-01-31 10:00:00,000",
			"Sat Jan 31 10:00:00 UTC 2026", "Sat, 31 Jan 2026 10:00:00 GMT", "10:00:00Z", "10:00 UTC", "05:00:00 (America/New_York)",
		},
		22 * time.Hour:  {"14:00:00Z", "2:00 pm UTC"},
		168 * time.Hour: {"7days", "7 D", "1W", "1 week ago", "168h0m0s ago"},
	} {
		for _, text := range texts {
			m, err := readMoment(text, valuesNow)
			if assert.NoError(t, err, text) {
				assert.Equal(t, age, valuesNow.Sub(m.at), text)
			}
		}
	}
}

func TestTimeFlagsExplainAmbiguousValues(t *testing.T) {
	for text, why := range map[string]string{
		"30": "no unit", "20260131": "no unit", "5000000000": "no unit", "30 ago": "no unit",
		"1M": "minutes or months", "1M ago": "minutes or months", "P1M": "vary in length", "2 months ago": "vary in length", "1y": "vary in length",
		"01/02/2026": "day and month", "1/31/2026, 10:00:00 AM": "day and month", "2026-01-31 10:00:00 CST": "CST",
		"10:00:00": "browser's zone", "12:00:30Z": "2026-01-30T12:00:30Z or 2026-01-31T12:00:30Z", "yesterday": "time zone",
	} {
		_, err := readMoment(text, valuesNow)
		assert.ErrorContains(t, err, why, text)
	}
	for _, text := range []string{"", "ago", "-5m ago", "2026-02-30", "10:00 No/Where", "400000 days", "2026-01-31 ago"} {
		_, err := readMoment(text, valuesNow)
		assert.ErrorIs(t, err, errNotAMoment, text)
	}
}

// parseResult parses args for a sample command that has -offset. It returns the values as
// "topic|partition|offset|since|timeout", or the text of the error.
func parseResult(args ...string) string {
	f := newFlags("test", "", io.Discard, io.Discard)
	topic, partition, offset := f.String("topic", "", ""), f.Int("partition", -1, ""), f.Int64("offset", -1, "")
	since, timeout := f.String("since", "", ""), f.Duration("timeout", 0, "")
	f.Bool("n", false, "")
	if err := parse(f, args); err != nil {
		return err.Error()
	}
	return fmt.Sprintf("%s|%d|%d|%s|%v", *topic, *partition, *offset, *since, *timeout)
}

func TestPartitionAndOffsetArgumentsAreParsedWithOrWithoutQuotes(t *testing.T) {
	for text, want := range map[string]string{
		"pay/1 offset 3": "pay|1|3", "offset 3 of pay/1": "pay|1|3", "pay/1 at offset 3": "pay|1|3", "pay/1: offset 3": "pay|1|3",
		"pay/1@3": "pay|1|3", "pay partition 1 offset 3": "pay|1|3", "a.b-c_d/10 offset 1,234,567.": "a.b-c_d|10|1234567",
		"pay/1": "pay|1|-1", "pay/1,": "pay|1|-1", "pay [1]": "pay|1|-1", "pay/*": "pay|-1|-1", "pay (whole)": "pay|-1|-1", "offset/2": "offset|2|-1",
	} {
		for _, before := range []string{"", "-n", "-topic", "-partition", "-offset"} {
			assert.Equal(t, want+"||0s", parseResult(append(strings.Fields(before), text)...), "%s %q", before, text)
			assert.Equal(t, want+"||0s", parseResult(strings.Fields(before+" "+text+" -n")...), "%s %s", before, text)
		}
	}
}

func TestUnquotedMultiWordValuesSetTheRightFlags(t *testing.T) {
	for args, want := range map[string]string{
		"-since 5 min ago pay/1 offset 3 -timeout 2 min": "pay|1|3|5 min ago|2m0s",
		"-since=2026-01-31 08:00:00 -0500 -topic pay/1":  "pay|1|-1|2026-01-31 08:00:00 -0500|0s",
		"-topic pay -partition 1 offset 3":               "pay|1|3||0s",
		"-topic pay/1 -partition 1 -offset 1,042":        "pay|1|1042||0s",
		"-topic pay -partition all -since 1h -since 60m": "pay|-1|-1|60m|0s",
		"-topic pay/1 -partition 2":                      "-partition was given twice",
		"pay/1 pay/2":                                    "-partition was given twice",
		"pay/1 offset":                                   `unexpected argument "offset"`,
		"pay":                                            `unexpected argument "pay"`,
		"-since 1h 2026-01-31":                           `unexpected argument "2026-01-31"`,
		"pay [0 2]":                                      "looks like a list",
		"-partition 1,234":                               "looks like a list",
		"pay/1 offset 1.2K":                              "rounded",
		"-offset 1,23":                                   "decimal integer",
		"-timeout 30":                                    "no unit",
		"-timeout 5 M":                                   "minutes or months",
		"-timeout 5m ago":                                "use a duration",
	} {
		assert.Contains(t, parseResult(strings.Fields(args)...), want, args)
	}
}

func TestOffsetArgumentIsNeverIgnoredSilently(t *testing.T) {
	f := newFlags("purge", "", io.Discard, io.Discard)
	f.String("topic", "", "")
	f.Int("partition", -1, "")
	assert.ErrorContains(t, parse(f, []string{"pay/1 offset 3"}), "names one message")
}

func TestCommandsAcceptValuesPastedFromTheirOutput(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		m, _ := f.member("w1")
		f.waitUntilCaughtUp(m, 1)
		code, out, errs := f.command("peek", "orders/1", "offset", "3")
		require.Zero(t, code, errs)
		lines := strings.Split(out, "\n")
		message, timestamp := lines[0], strings.TrimPrefix(lines[1], "timestamp: ")
		require.Equal(t, "orders/1 offset 3", message)
		age := ago(valuesNow, valuesNow.Add(-303*time.Second))
		unix := strconv.FormatInt(time.Now().Add(-time.Hour).Unix(), 10)
		for _, step := range []struct{ args, stdout, stderr string }{
			{"seek -n -o json " + message, `[{"partition":1,"from":20,"to":3}]`, ""},
			{"seek -n -o json orders/1 -back " + age, `"to":0}]`, ""},
			{"seek -n -o json orders/1 -time " + age, `"to":0}]`, ""},
			{"seek -n -o json orders/1 -time " + unix, `"to":0}]`, "is a Unix time"},
			{"skip -n " + message, "offset 3 of orders/1", ""},
			{"drain -n -client w1 (" + m.State().Instances[0].Instance + ")", "would drain w1 in", ""},
			{"pause -n -topic " + message, "would pause orders/1 in", "ignoring offset 3"},
			{"why " + message, "orders/1 in group orders", "ignoring offset 3"},
			{"log orders/1 -since " + timestamp, "orders/1: granted", ""},
			{"log orders/1 -from " + age, "orders/1: granted", ""},
			{"log orders/1 -from offset 0", "orders/1: granted", ""},
			{"log -from " + unix, "", "was read as an offset"},
			{"verify -since " + age, "0 findings", ""},
			{"state -at 0s ago", "State at", ""},
		} {
			code, out, errs := f.command(strings.Fields(step.args + " -group orders")...)
			assert.Zero(t, code, "%s: %s", step.args, errs)
			assert.Contains(t, out, step.stdout, step.args)
			assert.Contains(t, errs, step.stderr, step.args)
		}
	})
}

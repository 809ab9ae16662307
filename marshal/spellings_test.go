package main

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
)

func TestParseDurationAcceptsDaysWeeksAndISO8601(t *testing.T) {
	for text, hours := range map[string]time.Duration{"2h": 2, "1d": 24, "1.5d": 36, "1w1d1h": 193, "P1D": 24, "PT60M": 1, "p1dt1h0m0s": 25} {
		d, ok := parseDuration(text)
		assert.True(t, ok, text)
		assert.Equal(t, hours*time.Hour, d, text)
	}
	for _, text := range []string{"", "5", "d", "P", "PT", "P1M", "1M", "1d5", "1d-1h", "1..d", "999999d"} {
		_, ok := parseDuration(text)
		assert.False(t, ok, text)
	}
}

func TestParseTimestampAcceptsDatesTimeZonesAndUnixMilliseconds(t *testing.T) {
	for text, wantZone := range map[string]bool{
		"2026-01-31T00:00:00.000": false, "2026-01-31 00:00": false, "2026-01-31": false, "1769817600000": false,
		"2026-01-31t00:00:00z": true, "2026-01-31T01:00:00.000+01": true, "2026-01-31T05:30:00+0530": true, "2026-01-31 00:00:00 UTC": true,
	} {
		at, hasZone, ok := parseTimestamp(text)
		assert.True(t, ok, text)
		assert.Equal(t, wantZone, hasZone, text)
		assert.Equal(t, time.Date(2026, 1, 31, 0, 0, 0, 0, time.UTC), at.UTC(), text)
	}
	for _, text := range []string{"01/02/2026", "2026-02-30", "176981760", "2026-01-31 00:00:00 CST"} {
		_, _, ok := parseTimestamp(text)
		assert.False(t, ok, text)
	}
}

func TestSeekAcceptsFlagsOfKafkaConsumerGroupsTool(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		m, _ := f.member("w1")
		f.waitUntilCaughtUp(m, 1)
		m.Terminate()
		for _, step := range []struct {
			args           string
			code           int
			stdout, stderr string
		}{
			{"orders:1 --dry-run --by-duration P1D", 0, `"dry_run":true,"partitions":[{"partition":1,"from":20,"to":0}]`, ""},
			{"orders --reset-offsets --to-earliest", 0, `"dry_run":true`, "add --execute"},
			{"orders:3,1,1 --reset-offsets --to-offset 5 --execute", 0, `[{"partition":1,"from":20,"to":5},{"partition":3,"from":20,"to":5}]`, ""},
			{"orders -n --to-datetime 2001-01-31T08:00:00.000", 0, `"from":5,"to":0`, "using UTC: 2001-01-31T08:00:00Z"},
			{"orders -time 2999-01-01T00:00:00Z", 0, `"from":5,"to":20`, "is in the future; seeking to the end skips 30 messages"},
			{"orders:1,99 --to-latest", 1, "", "no partition 99"},
			{"orders:1 -partition 2 --to-latest", 2, "", "cannot be combined"},
			{"orders --to-latest --dry-run --execute", 2, "", "cannot be combined"},
			{"--dry-run --to-latest", 2, "", "needs a value"},
		} {
			code, out, errs := runCommand(t, strings.Fields("seek --bootstrap-server "+f.Addrs()[0]+" --timeout 30000 -o json --group orders --topic "+step.args)...)
			assert.Equal(t, step.code, code, "%s: %s", step.args, errs)
			assert.Contains(t, out, step.stdout, step.args)
			assert.Contains(t, errs, step.stderr, step.args)
		}
	})
}

func TestSeekSuggestsNamesForMisspelledGroupOrTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		m, _ := f.member("w1")
		f.waitUntilCaughtUp(m, 1)
		for _, args := range []string{"-group ordres -topic orders", "-group orders -topic ordres"} {
			code, _, errs := f.command(strings.Fields("seek -latest " + args)...)
			assert.Equal(t, 1, code, args)
			assert.Contains(t, errs, `did you mean "orders"?`, args)
		}
	})
}

func TestVersionFlagPrintsTheVersion(t *testing.T) {
	for _, args := range []string{"--version", "-version", "state --version"} {
		code, out, _ := runCommand(t, strings.Fields(args)...)
		assert.Zero(t, code, args)
		assert.Regexp(t, `^marshal \S+ go1\.`, out)
	}
}

// interruptingWriter cancels a command as soon as it prints.
type interruptingWriter struct {
	text   strings.Builder
	cancel context.CancelFunc
}

func (w *interruptingWriter) Write(b []byte) (int, error) {
	defer w.cancel()
	return w.text.Write(b)
}

func TestWrongAddressIsReportedBeforeTheTimeout(t *testing.T) {
	silent := func(t testing.TB) string {
		listener, err := memnet.Of(t).Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		t.Cleanup(func() { _ = listener.Close() })
		return listener.Addr().String()
	}
	for _, command := range []string{"state", "seek -group g -topic t -latest"} {
		for reason, wrongAddr := range map[string]func(testing.TB) string{"connection refused": testenv.RefusingAddr, "no response": silent} {
			simulateSubtest(t, command+" "+reason, func(t *testing.T) {
				addr := wrongAddr(t)
				ctx, cancel := context.WithCancel(commandContext(t))
				defer cancel()
				stderr := &interruptingWriter{cancel: cancel}
				run(ctx, strings.Fields(command+" -brokers "+addr), io.Discard, stderr)
				assert.Regexp(t, `^.*cannot connect to `+addr+": "+reason+`.*retrying`, stderr.text.String())
			})
		}
	}
}

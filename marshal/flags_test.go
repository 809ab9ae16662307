package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

func TestSeekParsesUnusualFlagValues(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		m, _ := f.member("w1")
		f.waitUntilCaughtUp(m, 1)
		for args, want := range map[string]string{
			"-partition 1 -offset 010":              `[{"partition":1,"from":20,"to":10}]`,
			"-partition 1 -partition 01 -offset 9":  `[{"partition":1,"from":20,"to":9}]`,
			"-partition 1 -latest=false -earliest":  `[{"partition":1,"from":20,"to":0}]`,
			"-partition 1 -force -latest -group=-n": `"group":"-n"`,
		} {
			if !strings.Contains(args, "-group") {
				args += " -group orders"
			}
			code, out, errs := f.command(strings.Fields("seek -topic orders -n -o json " + args)...)
			require.Zero(t, code, "%s: %s", args, errs)
			assert.Contains(t, out, want, args)
		}
	})
}

func TestAmbiguousFlagsAreUsageErrors(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		t.Setenv("MARSHAL_BROKERS", f.Addrs()[0])
		const seek = "seek -group g -topic orders "
		for args, want := range map[string]string{
			seek + "-latest=false":                       "exactly one of",
			seek + "-earliest=false":                     "exactly one of",
			seek + "-latest -partition 0 -partition 1":   "-partition was given twice",
			seek + "-latest -topic other":                "-topic was given twice",
			seek + "-latest -n -n=false":                 "-n was given twice",
			seek + "-partition 0 -offset 0x10":           "decimal",
			seek + "-partition 0b1 -latest":              "decimal",
			"seek -topic orders -latest -group -n":       "-group needs a value",
			"log -group g -topic orders -partition 1_0":  "decimal",
			"log -group g -from -5":                      "-from -5",
			"state -group a -group b":                    "-group was given twice",
			"verify -since 1h -since 2h":                 "-since was given twice",
			"state -timeout 1s -brokers 127.0.0.1:99999": "port must be",
		} {
			code, out, errs := runCommand(t, strings.Fields(args)...)
			assert.Equal(t, 2, code, args)
			assert.Contains(t, errs, want, args)
			assert.Empty(t, out, args)
		}
	})
}

func TestSeekReadCommittedStopsBeforeAnOpenTransaction(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		m, _ := f.member("w1")
		f.waitUntilCaughtUp(m, 1)
		producer := f.transactor()
		defer producer.Close()
		require.NoError(t, producer.BeginTransaction())
		require.NoError(t, producer.ProduceSync(timeoutContext(t), &kgo.Record{Topic: "orders"}).FirstErr())
		for flag, want := range map[string]string{"": `"to":21`, "-read-committed": `"to":20`} {
			code, out, errs := f.command(strings.Fields("seek -group orders -topic orders -partition 0 -latest -n -o json " + flag)...)
			require.Zero(t, code, errs)
			assert.Contains(t, out, want, flag)
		}
	})
}

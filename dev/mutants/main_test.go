package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func inDevModule(t *testing.T) { t.Chdir("..") }

func TestMutantsCommandPrintsACaughtMutantAndExitsWith0(t *testing.T) {
	inDevModule(t)
	var out strings.Builder
	assert.Equal(t, 0, run([]string{"-break", "opengap", "-net", "script"}, &out), out.String())
	assert.Regexp(t, `(?m)^opengap +script +the script +1 log +\d+\.\d$`, out.String())
	assert.Contains(t, out.String(), "\nmutants: rules=1 nets=1 caught=1 missed=0 took=")
}

func TestMutantsCommandReportsAMissedMutantAndExitsWith1(t *testing.T) {
	inDevModule(t)
	var out strings.Builder
	assert.Equal(t, 1, run([]string{"-break", "attempt", "-seeds", "1"}, &out), out.String())
	assert.Regexp(t, `(?m)^attempt +simulator +missed `, out.String())
	assert.Contains(t, out.String(), "mutants: simulator misses attempt:\n")
	assert.Contains(t, out.String(), "\nmutants: rules=1 nets=1 caught=0 missed=1 took=")
}

func TestMutantsCommandExitsWith2ForAnUnknownRuleName(t *testing.T) {
	var out strings.Builder
	assert.Equal(t, 2, run([]string{"-break", "gravity"}, &out))
	assert.Contains(t, out.String(), `no rule is called "gravity"`)
}

package examples

import (
	"cmp"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	defaultDrain = 5 * time.Second
	// afterDrain is how long a shutdown can continue after its drain if Kafka is down: 11 s in Run and
	// 10 s in Marshaler.Terminate.
	afterDrain = 21 * time.Second
)

// option returns the duration that code gives to a field, or 0 if it does not set the field.
func option(t *testing.T, code, field string) time.Duration {
	set := regexp.MustCompile(`\b` + field + `: +([^,}]+)`).FindStringSubmatch(code)
	if set == nil {
		return 0
	}
	value := regexp.MustCompile(`^(?:(\d+) \* )?time\.(\w+)$`).FindStringSubmatch(set[1])
	require.NotNil(t, value, "cannot read %s", set[0])
	n, err := strconv.Atoi(cmp.Or(value[1], "1"))
	require.NoError(t, err)
	units := map[string]time.Duration{"Millisecond": time.Millisecond, "Second": time.Second, "Minute": time.Minute, "Hour": time.Hour}
	require.Contains(t, units, value[2])
	return time.Duration(n) * units[value[2]]
}

func TestExamplesAndManualUseSafeCombinationsOfRunOptions(t *testing.T) {
	advice := programs(t)
	for page, blocks := range snippets(t) {
		for i, block := range blocks {
			advice[fmt.Sprint(page, ", block ", i+1)] = block
		}
	}
	for name, code := range advice {
		for _, f := range declarations(t, code) {
			if !strings.Contains(f, "marshal.RunOptions{") {
				continue
			}
			timeout, stall := option(t, f, "Timeout"), option(t, f, "StallTimeout")
			drain := cmp.Or(option(t, f, "DrainTimeout"), defaultDrain)
			assert.Greater(t, drain, timeout, "%s: a drain must not cancel a call before its Timeout", name)
			if stall > 0 {
				assert.Greater(t, stall, timeout, "%s: a call within its Timeout is no stall", name)
			}
			assert.NotContains(t, f, "MaxAttempts:", "%s: a partial outage would make dead letters of good messages", name)
			if strings.Contains(f, "MaxCrashes:") {
				assert.Positive(t, timeout, "%s: a suspect waits for all running calls, so MaxCrashes needs Timeout", name)
			}
		}
	}
}

func TestTerminationGracePeriodCoversAWorkersShutdown(t *testing.T) {
	drain := cmp.Or(option(t, programs(t)["examples/kubernetes/main.go"], "DrainTimeout"), defaultDrain)
	for name, manifest := range readAll(t, "examples/kubernetes/*.yaml") {
		set := regexp.MustCompile(`terminationGracePeriodSeconds: (\d+)`).FindStringSubmatch(manifest)
		require.NotNil(t, set, name)
		grace, err := time.ParseDuration(set[1] + "s")
		require.NoError(t, err)
		assert.Greater(t, grace, drain+afterDrain, name)
	}
}

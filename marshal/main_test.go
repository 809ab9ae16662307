package main

import (
	"context"
	"os"
	"os/signal"
	"testing"
	"time"

	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestMain(m *testing.M) {
	os.Unsetenv("MARSHAL_BROKERS") // a parallel test cannot do that itself
	// marshal forward calls signal.Reset. The first such call creates channels for the whole process,
	// so it must not happen inside a simulated test.
	signal.Reset(os.Interrupt)
	testutil.VerifyNoLeaks(m)
}

// simulationStart is the time at which simulated tests start. The fake clock starts in the year 2000,
// whose Unix times have too few digits for the command to recognise them.
var simulationStart = time.Date(2026, 1, 31, 8, 0, 0, 0, time.UTC)

// simulate runs a test on a fake clock and an in-memory network. Commands reach that network
// through [commandContext].
func simulate(t *testing.T, test func(*testing.T)) {
	t.Helper()
	memnet.Simulate(t, func(t *testing.T) {
		time.Sleep(time.Until(simulationStart))
		test(t)
	})
}

// simulateSubtest is [simulate] in a subtest.
func simulateSubtest(t *testing.T, name string, test func(*testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { simulate(t, test) })
}

// commandContext returns the test's context, with its network if the test is simulated.
func commandContext(t *testing.T) context.Context {
	if n := memnet.Of(t); n != nil {
		return context.WithValue(t.Context(), networkKey{}, n)
	}
	return t.Context()
}

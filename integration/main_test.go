//go:build integration

package integration

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// TestMain lets the test binary also run as a worker process, or as the service for marshal forward.
func TestMain(m *testing.M) {
	workers.Serve()
	serveForwarder()
	testutil.VerifyNoLeaks(m)
}

// realBrokers returns the addresses of the real Kafka to test against. If there are none, each test
// starts an embedded broker.
func realBrokers() []string {
	if b := os.Getenv("MARSHAL_BROKERS"); b != "" {
		return strings.Split(b, ",")
	}
	return nil
}

// These are the kinds of cluster that a test can run on.
const (
	oneBroker    = 1 << iota // one real broker
	threeBrokers             // three real brokers, which the test may stop
	embedded
)

// requireBrokers skips the test unless the available cluster is of one of the wanted kinds.
func requireBrokers(t *testing.T, wanted int) {
	t.Helper()
	have := map[int]int{0: embedded, 1: oneBroker, 3: threeBrokers}[len(realBrokers())]
	if wanted&have == 0 {
		t.Skipf("this test does not run with %d real brokers", len(realBrokers()))
	}
}

// runInParallel marks a test as parallel, and skips it on three brokers. It is for tests that mostly
// wait, and whose measurements tolerate other load.
func runInParallel(t *testing.T) {
	t.Helper()
	requireBrokers(t, oneBroker|embedded)
	t.Parallel()
}

// kafkaScript runs kafka.sh, which controls the real brokers, and returns its output.
func kafkaScript(t *testing.T, args ...string) string {
	t.Helper()
	return startKafkaScript(t, args...)()
}

// startKafkaScript starts kafka.sh, and returns a function that waits for it to end and returns its output.
func startKafkaScript(t *testing.T, args ...string) (wait func() string) {
	t.Helper()
	var out strings.Builder
	cmd := exec.Command("../testutil/realkafka/kafka.sh", args...)
	cmd.Stdout, cmd.Stderr = &out, &out
	require.NoError(t, cmd.Start())
	return func() string {
		t.Helper()
		err := cmd.Wait()
		require.NoError(t, err, "kafka.sh %s: %s", strings.Join(args, " "), &out)
		return out.String()
	}
}

// figure logs a measurement, in a line that "make integration" collects.
func figure(t *testing.T, format string, args ...any) {
	t.Helper()
	where := "embedded"
	if n := len(realBrokers()); n > 0 {
		where = fmt.Sprintf("%d real", n)
	}
	t.Logf("figure: [%s] %s: %s", where, strings.TrimPrefix(t.Name(), "Test"), fmt.Sprintf(format, args...))
}

// summarize returns the count, median, 99th percentile and maximum of some durations.
func summarize(took []time.Duration) string {
	if len(took) == 0 {
		return "n=0"
	}
	s := slices.Sorted(slices.Values(took))
	at := func(q float64) time.Duration { return s[min(int(q*float64(len(s))), len(s)-1)] }
	ms := func(d time.Duration) string { return fmt.Sprintf("%.1f ms", float64(d)/float64(time.Millisecond)) }
	return fmt.Sprintf("n=%d p50=%s p99=%s max=%s", len(s), ms(at(0.5)), ms(at(0.99)), ms(s[len(s)-1]))
}

package testutil

import (
	"testing"

	"github.com/rcrowley/go-metrics"
	"go.uber.org/goleak"
)

// VerifyNoLeaks runs a package's tests and fails if they leak goroutines. Call it from TestMain:
//
//	func TestMain(m *testing.M) { testutil.VerifyNoLeaks(m) }
//
// It disables sarama's metrics for the whole process, because those of the application's own sarama
// clients start a goroutine that never ends. Marshal's connections do not.
func VerifyNoLeaks(m *testing.M, opts ...goleak.Option) {
	metrics.UseNilMetrics = true
	goleak.VerifyTestMain(m, opts...)
}

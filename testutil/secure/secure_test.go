package secure_test

import (
	"runtime"
	"testing"

	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/secure"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

func TestMain(m *testing.M) {
	workers.Serve()
	testutil.VerifyNoLeaks(m)
}

// TestSecurityOnTheEmbeddedBroker runs the suite that the integration tests run on a real broker. It
// mostly waits, so it can run beside other packages' tests.
func TestSecurityOnTheEmbeddedBroker(t *testing.T) {
	// The subtests hash passwords in parallel, and would starve each other on one thread.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(runtime.NumCPU()))
	secure.Run(t, secure.Embedded)
}

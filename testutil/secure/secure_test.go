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

// TestSecurityOfTheConnection runs on the embedded broker what the integration tests run on a real one. It mostly
// waits, and can do that beside other packages' tests.
func TestSecurityOfTheConnection(t *testing.T) {
	// Its cases hash passwords side by side, and would starve each other on one thread.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(runtime.NumCPU()))
	secure.Run(t, secure.Embedded)
}

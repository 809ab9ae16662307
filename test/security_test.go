package test

import (
	"runtime"
	"testing"

	"github.com/kafka-marshal/marshal/testutil/secure"
)

// TestSecurityOfTheConnection runs on the embedded broker what the integration tests run on a real one.
func TestSecurityOfTheConnection(t *testing.T) {
	// Its cases hash passwords side by side, which would starve other tests on sockets, and each other on one thread.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(runtime.NumCPU()))
	secure.Run(t, secure.Embedded)
}

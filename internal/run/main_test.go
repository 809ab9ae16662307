package run

import (
	"flag"
	"runtime"
	"testing"
)

func TestMain(m *testing.M) {
	if flag.Parse(); testing.Short() {
		runtime.GOMAXPROCS(1) // on the fake clock, threads spend a third of their time waking each other
	}
	m.Run()
}

// seedsToPlay returns n, or a quarter of it with -short.
func seedsToPlay(n uint64) uint64 {
	if testing.Short() {
		return n / 4
	}
	return n
}

//go:build !unix

package workers

import "syscall"

// Windows has no user-defined signals. signal.Notify ignores these values, and sending them fails.
const (
	hurrySignal = syscall.Signal(-1)
	cutSignal   = syscall.Signal(-2)
)

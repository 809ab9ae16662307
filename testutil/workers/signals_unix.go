//go:build unix

package workers

import "syscall"

// The signals that Process.Hurry and Process.Cut send.
const (
	hurrySignal = syscall.SIGUSR1
	cutSignal   = syscall.SIGUSR2
)

//go:build unix

package main

import "syscall"

// The demo freezes a worker and wakes it with these signals.
const (
	canFreeze    = true
	freezeSignal = syscall.SIGSTOP
	wakeSignal   = syscall.SIGCONT
)

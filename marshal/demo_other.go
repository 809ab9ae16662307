//go:build !unix

package main

import "syscall"

// Windows has no signals that freeze or wake a process, so the demo refuses to run there.
const (
	canFreeze    = false
	freezeSignal = syscall.Signal(-1)
	wakeSignal   = syscall.Signal(-2)
)

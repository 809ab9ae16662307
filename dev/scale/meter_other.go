//go:build !linux

package main

import "time"

var origin = time.Now()

// cpu returns the elapsed wall-clock time. Unlike on Linux, it includes other work on the machine.
func cpu() time.Duration { return time.Since(origin) }

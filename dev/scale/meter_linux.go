package main

import (
	"time"

	"golang.org/x/sys/unix"
)

// cpu returns the CPU time of the calling thread, which excludes other work on the machine.
func cpu() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &ts); err != nil {
		return 0
	}
	return time.Duration(ts.Nano())
}

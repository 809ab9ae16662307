package clock

import (
	"fmt"
	"runtime"
	"runtime/metrics"
)

// Runnable returns about how many goroutines of the process are waiting for a CPU.
func Runnable() int {
	sample := []metrics.Sample{{Name: "/sched/goroutines/runnable:goroutines"}}
	metrics.Read(sample)
	if sample[0].Value.Kind() != metrics.KindUint64 {
		return 0
	}
	return int(sample[0].Value.Uint64())
}

// Starvation returns a remark for a log line about a missed deadline if far more goroutines are
// runnable than there are CPUs, and otherwise "".
func Starvation() string {
	if n, cpus := Runnable(), runtime.GOMAXPROCS(0); n > 16*cpus {
		return fmt.Sprintf("; the cause may be CPU starvation: %d goroutines are waiting to run, and GOMAXPROCS is %d", n, cpus)
	}
	return ""
}

package workers

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"time"

	"github.com/kafka-marshal/marshal/testutil"
)

// Vitals is a sample of a process's resource use. Files and RSS are 0 on a system without /proc.
type Vitals struct {
	At         int64 // the time of the sample, from testutil.Now
	Goroutines int   // the number of goroutines
	Files      int   // the number of open file descriptors
	RSS        int64 // the resident set size in bytes
}

const vitalsSuffix = ".vitals"

// watch records the resource use of this process every second.
func (m *Member) watch(ctx context.Context) {
	f, err := os.Create(filepath.Join(m.Dir, m.Process+vitalsSuffix))
	if err != nil {
		return // ReadVitals reports the missing file
	}
	defer f.Close()
	each := time.NewTicker(time.Second)
	defer each.Stop()
	for {
		select {
		case <-each.C:
		case <-ctx.Done():
			return
		}
		files, _ := os.ReadDir("/proc/self/fd")
		statm, _ := os.ReadFile("/proc/self/statm")
		pages := int64(0)
		if fields := bytes.Fields(statm); len(fields) > 1 {
			pages, _ = strconv.ParseInt(string(fields[1]), 10, 64)
		}
		if _, err := fmt.Fprintln(f, testutil.Now(), runtime.NumGoroutine(), len(files), pages*int64(os.Getpagesize())); err != nil {
			return
		}
	}
}

// ReadVitals returns the samples that a worker has recorded in dir. A worker records them only if
// [Worker.Watched] is set.
func ReadVitals(dir, process string) ([]Vitals, error) {
	text, err := os.ReadFile(filepath.Join(dir, process+vitalsSuffix))
	if err != nil {
		return nil, err
	}
	var all []Vitals
	for line := range bytes.Lines(text) {
		var v Vitals
		if _, err := fmt.Sscan(string(line), &v.At, &v.Goroutines, &v.Files, &v.RSS); err != nil {
			break // the last line may still be incomplete
		}
		all = append(all, v)
	}
	return all, nil
}

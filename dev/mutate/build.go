package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
)

const (
	runtimeName = "mutantpoint"
	runtimePath = "github.com/kafka-marshal/marshal/dev/mutate/point"
)

// build compiles one test binary that contains all the mutants of a package.
func build(ctx context.Context, p *pkg, texts map[string][]byte, dir string) (binary string, err error) {
	overlay := struct{ Replace map[string]string }{map[string]string{}}
	for path, text := range texts {
		to := filepath.Join(dir, p.name+"_"+filepath.Base(path))
		if err := os.WriteFile(to, text, 0o600); err != nil {
			return "", err
		}
		overlay.Replace[path] = to
	}
	list, err := json.Marshal(overlay)
	if err != nil {
		return "", err
	}
	overlayFile := filepath.Join(dir, p.name+".overlay.json")
	if err := os.WriteFile(overlayFile, list, 0o600); err != nil {
		return "", err
	}
	binary = filepath.Join(dir, p.name+".test")
	cmd := exec.CommandContext(ctx, "go", "test", "-c", "-vet=off", "-overlay", overlayFile, "-o", binary, p.path)
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s with its mutants: %w\n%s", p.path, err, out)
	}
	return binary, nil
}

// limits are the resource limits of a test process: seconds of CPU time, and KiB of writable memory.
type limits struct {
	seconds int
	kib     int
}

// command returns a command that runs a test binary in its package's directory with the given limits,
// and the buffer that receives its output.
func command(ctx context.Context, p *pkg, binary string, l limits, args ...string) (*exec.Cmd, *bytes.Buffer) {
	const withLimits = `ulimit -t "$0" -d "$1" -c 0; shift; exec "$@"`
	cmd := exec.CommandContext(ctx, "bash", append([]string{"-c", withLimits, strconv.Itoa(l.seconds), strconv.Itoa(l.kib), binary}, args...)...)
	cmd.Dir = p.dir
	cmd.Env = append(cmd.Environ(), "LONG_TESTS=1") // run every round of the randomized tests
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	return cmd, &out
}

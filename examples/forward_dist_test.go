//go:build python

package examples

import (
	"debug/elf"
	"flag"
	"io"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var distBinary = flag.String("dist-binary", "", "a copy of a binary from make dist, outside the checkout")

// .ci/dist-check runs this test. The binary gets no environment variables, so it has no PATH on which to find Go.
func TestDistBinary(t *testing.T) {
	require.NotEmpty(t, *distBinary, "run this test with .ci/dist-check")
	binary := *distBinary
	version, err := exec.Command("../.ci/version").Output()
	require.NoError(t, err)
	commit, err := exec.Command("git", "rev-parse", "HEAD").Output()
	require.NoError(t, err)
	t.Chdir(t.TempDir())

	assertStatic(t, binary)
	assert.Regexp(t, `^marshal `+regexp.QuoteMeta(strings.TrimSpace(string(version)))+` go1\..* commit `+string(commit)+`$`, runAlone(t, binary, "version"))

	// start records only stderr, and dev prints its address to stdout.
	dev := start(t, "sh", "-c", `exec env -i "$0" dev -addr 127.0.0.1:0 >&2`, binary)
	broker := dev.await(`Listening on (\S+)\. `)[1]

	var orders atomic.Int64
	service := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if body, err := io.ReadAll(r.Body); err == nil && len(body) > 0 {
			orders.Add(1)
		}
	}))
	defer service.Close()
	forwarder := start(t, "env", "-i", binary, "forward", "-brokers", broker, "-group", "billing", "-topic", "orders", "-url", service.URL)
	require.EventuallyWithT(t, func(t *assert.CollectT) { assert.Positive(t, orders.Load(), forwarder.output()) }, timeout, tick)

	why := runAlone(t, binary, "why", "-brokers", broker, "-group", "billing")
	assert.Contains(t, why, "billing")
	t.Log(why)
	forwarder.stop()
	dev.stop()
}

// runAlone runs a command without any environment variables, expects it to succeed, and returns its output.
func runAlone(t *testing.T, binary string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), binary, args...)
	cmd.Env = []string{}
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return string(out)
}

// assertStatic checks that a Linux binary needs no dynamic loader, which the image lacks.
func assertStatic(t *testing.T, binary string) {
	t.Helper()
	if runtime.GOOS != "linux" {
		return
	}
	program, err := elf.Open(binary)
	require.NoError(t, err)
	defer program.Close()
	assert.False(t, slices.ContainsFunc(program.Progs, func(p *elf.Prog) bool { return p.Type == elf.PT_INTERP }), "it needs a dynamic loader")
}

//go:build python

package examples

import (
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// This test needs no Docker. It runs the Dockerfile's build command, and then runs the binary as the
// Kubernetes manifest does.
func TestForwardRunsAsTheSidecarManifestConfiguresIt(t *testing.T) {
	t.Parallel()
	files := readAll(t, "docker/Dockerfile", "examples/kubernetes/forward.yaml")
	binary := filepath.Join(buildStage(t, files["docker/Dockerfile"], "..",
		"TARGETOS="+runtime.GOOS, "TARGETARCH="+runtime.GOARCH, "VERSION=v1.2.3", "COMMIT=0123abc"), "marshal")
	assert.Contains(t, files["docker/Dockerfile"], "\nARG TARGETOS TARGETARCH VERSION COMMIT\n")
	assert.Regexp(t, `^marshal v1\.2\.3 go1\..* commit 0123abc\n$`, runAlone(t, binary, "version"))
	assertStatic(t, binary)

	var requests atomic.Int64
	service := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
	defer service.Close()
	broker := newBroker(t)
	produce(t, broker, "order", 0, 1)
	local := strings.NewReplacer("kafka:9092", broker.Addrs()[0], "http://localhost:8080", service.URL, ":8081", "127.0.0.1:0")
	args := []string{"-i"} // env starts with no variables
	for _, v := range regexp.MustCompile(`{name: (MARSHAL_\w+), value: "(.*)"}`).FindAllStringSubmatch(files["examples/kubernetes/forward.yaml"], -1) {
		args = append(args, v[1]+"="+local.Replace(v[2]))
	}
	args = append(args, binary)
	for _, arg := range containerArgs(t, "forward.yaml") {
		args = append(args, local.Replace(arg))
	}
	pod := start(t, "env", args...)
	address := pod.await(`address="([^"]+)"`)[1]
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		probe(t, address, "/ready")
		assert.EqualValues(t, 2, requests.Load())
	}, timeout, tick)
	probe(t, address, "/live")
	probe(t, address, "/metrics")
	assert.Contains(t, files["examples/kubernetes/forward.yaml"], `prometheus.io/port: "8081"`)
	pod.stop()
	assertNoLag(t, broker)
}

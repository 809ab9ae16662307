package examples

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// A StatefulSet's pod returns under its name, so its partitions wait for it. A Deployment's pod does not.
func TestKubernetesWorker(t *testing.T) {
	t.Parallel()
	binary := build(t, "kubernetes")
	for manifest, reserves := range map[string]bool{"statefulset.yaml": true, "deployment.yaml": false} {
		t.Run(manifest, func(t *testing.T) {
			broker := newBroker(t)
			produce(t, broker, "order", 0, 1)
			args := append(containerArgs(t, manifest), "-brokers", broker.Addrs()[0], "-listen", "127.0.0.1:0") // the last value counts
			pod := start(t, binary, args...)
			address := pod.await(`"address":"([^"]+)"`)[1]
			pod.await(`(?s)"processed".*"processed"`)
			require.EventuallyWithT(t, func(t *assert.CollectT) { probe(t, address, "/ready") }, timeout, tick)
			probe(t, address, "/live")

			pod.stop()
			assertNoLag(t, broker)
			host, err := os.Hostname()
			require.NoError(t, err)
			assert.Contains(t, pod.output(), fmt.Sprintf(`"client":%q`, host))

			next, err := marshal.NewMarshaler("another-pod", "billing", broker.Addrs(), marshal.WithLogger(testutil.Logger(t)))
			require.NoError(t, err)
			defer next.Terminate()
			for partition := range 2 {
				assert.Equal(t, reserves, next.IsClaimed("orders", partition), "partition %d is reserved", partition)
			}
		})
	}
}

// containerArgs returns the arguments that a manifest gives to the worker.
func containerArgs(t *testing.T, manifest string) []string {
	text, err := os.ReadFile("kubernetes/" + manifest)
	require.NoError(t, err)
	list := regexp.MustCompile(`args: (\[.*\])`).FindSubmatch(text)
	require.NotNil(t, list)
	var args []string
	require.NoError(t, json.Unmarshal(list[1], &args))
	return args
}

func probe(t require.TestingT, address, path string) {
	response, err := http.Get("http://" + address + path)
	require.NoError(t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, response.StatusCode, "%s: %s", path, body)
}

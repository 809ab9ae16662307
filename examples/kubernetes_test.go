//go:build unix

package examples

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.yaml.in/yaml/v3"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestKubernetesWorkerShutsDownAndRestartsSafely(t *testing.T) {
	t.Parallel()
	binary := build(t, "kubernetes")
	t.Run("shutdown", func(t *testing.T) { testPodShutdown(t, binary) })
	t.Run("restart beside a frozen copy and after a crash", func(t *testing.T) { testContainerRestart(t, binary) })
	t.Run("unsafe flags", func(t *testing.T) { testUnsafeFastReclaim(t, binary) })
}

// A StatefulSet's pod returns under its name, so its partitions wait for it. A Deployment's pod does not.
func testPodShutdown(t *testing.T, binary string) {
	t.Parallel()
	for manifest, reserves := range map[string]bool{"statefulset.yaml": true, "deployment.yaml": false} {
		t.Run(manifest, func(t *testing.T) {
			t.Parallel()
			broker := newBroker(t)
			produce(t, broker, "order", 0, 1)
			pod := start(t, binary, podArgs(t, manifest, broker, testenv.ReservedAddr(t))...)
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

func testContainerRestart(t *testing.T, binary string) {
	t.Parallel()
	broker, address := newBroker(t), testenv.ReservedAddr(t)
	args := podArgs(t, "deployment.yaml", broker, address)
	produce(t, broker, "order", 0, 1)
	first := start(t, binary, args...)
	first.await(`(?s)"processed".*"processed"`)

	require.NoError(t, first.cmd.Process.Signal(syscall.SIGSTOP))
	assertRefused(t, start(t, binary, args...), "another worker may be running in this pod")
	joined := map[lease.InstanceID]bool{}
	for _, r := range coordinationRecords(t, broker) {
		joined[r.Instance] = true
	}
	assert.Len(t, joined, 1, "the second copy must not join")

	require.NoError(t, first.cmd.Process.Kill())
	require.Error(t, first.cmd.Wait())
	produce(t, broker, "order", 0, 1)
	next := start(t, binary, args...)
	next.await(`(?s)"offset":1}.*"offset":1}`)
	assert.True(t, slices.ContainsFunc(coordinationRecords(t, broker), func(r lease.Record) bool { return r.Evict.Takeover }),
		"the restarted worker must not wait for the lease to expire")

	// The worker's last write is its Leave, during Terminate.
	var held atomic.Bool
	broker.Kfake().ControlKey(int16(kmsg.Produce), func(kmsg.Request) (kmsg.Response, error, bool) {
		conn, err := net.Dial("tcp", address)
		if held.Store(err == nil); err == nil {
			conn.Close()
		}
		return nil, nil, false
	})
	next.stop()
	assert.True(t, held.Load(), "the port must stay open until the worker has left")
	assert.NotContains(t, next.output(), `"level":"ERROR"`)
	assertNoLag(t, broker)
}

func testUnsafeFastReclaim(t *testing.T, binary string) {
	t.Parallel()
	broker := newBroker(t)
	for _, address := range []string{"127.0.0.1:0", "127.0.0.1:", ""} {
		assertRefused(t, start(t, binary, podArgs(t, "deployment.yaml", broker, address)...), "needs a fixed port")
	}
	args := append(podArgs(t, "statefulset.yaml", broker, testenv.ReservedAddr(t)), "-fast-reclaim")
	assertRefused(t, start(t, binary, args...), "two pods of a StatefulSet can run under one name")
}

func assertRefused(t *testing.T, p *process, reason string) {
	t.Helper()
	p.await(reason)
	assert.EqualError(t, p.cmd.Wait(), "exit status 1")
}

func coordinationRecords(t *testing.T, broker *testutil.Cluster) (records []lease.Record) {
	for _, value := range testenv.GroupRecords(t, broker, "billing") {
		records = append(records, testenv.Decode(value))
	}
	return records
}

// podArgs returns the arguments that a manifest gives to the worker, with the test's addresses.
func podArgs(t *testing.T, manifest string, broker *testutil.Cluster, listen string) []string {
	return append(containerArgs(t, manifest), "-brokers", broker.Addrs()[0], "-listen", listen) // these flags override the manifest's, because they come last
}

// containerArgs returns the arguments as the manifest has them.
func containerArgs(t *testing.T, manifest string) []string {
	return readPod(t, manifest).Containers[0].Args
}

// podSpec has the fields of a pod's template that the tests check.
type podSpec struct {
	Security struct {
		NonRoot bool                  `yaml:"runAsNonRoot"`
		User    int                   `yaml:"runAsUser"`
		Seccomp struct{ Type string } `yaml:"seccompProfile"`
	} `yaml:"securityContext"`
	InitContainers []container `yaml:"initContainers"`
	Containers     []container
}

type container struct {
	Name, Image   string
	Args          []string
	RestartPolicy string                                    `yaml:"restartPolicy"`
	StartupProbe  struct{ Exec struct{ Command []string } } `yaml:"startupProbe"`
	Security      struct {
		Escalation   *bool `yaml:"allowPrivilegeEscalation"`
		Capabilities struct{ Add, Drop []string }
	} `yaml:"securityContext"`
}

func readPod(t *testing.T, manifest string) podSpec {
	text, err := os.ReadFile("kubernetes/" + manifest)
	require.NoError(t, err)
	var workload struct {
		Spec struct{ Template struct{ Spec podSpec } }
	}
	require.NoError(t, yaml.Unmarshal(text, &workload))
	require.NotEmpty(t, workload.Spec.Template.Spec.Containers)
	return workload.Spec.Template.Spec
}

func TestKubernetesManifestsDropPrivilegesAndUseTaggedImages(t *testing.T) {
	for name := range readAll(t, "examples/kubernetes/*.yaml") {
		t.Run(path.Base(name), func(t *testing.T) {
			pod := readPod(t, path.Base(name))
			assert.True(t, pod.Security.NonRoot)
			assert.Positive(t, pod.Security.User, "the kubelet refuses an image whose user is root or a name")
			assert.Equal(t, "RuntimeDefault", pod.Security.Seccomp.Type)
			for _, c := range slices.Concat(pod.InitContainers, pod.Containers) {
				assert.Equal(t, new(false), c.Security.Escalation, c.Name)
				assert.Equal(t, []string{"ALL"}, c.Security.Capabilities.Drop, c.Name)
				assert.Empty(t, c.Security.Capabilities.Add, c.Name)
				assert.Regexp(t, `:dev$`, c.Image, "Kubernetes always pulls an image with no tag, or with latest")
			}
		})
	}
	files := readAll(t, "docker/Dockerfile", "docs/deployment.md")
	assert.Contains(t, files["docker/Dockerfile"], " -t "+readPod(t, "forward.yaml").Containers[0].Image+" ")
	for _, manifest := range []string{"deployment.yaml", "statefulset.yaml"} {
		assert.Contains(t, files["docs/deployment.md"], " -t "+readPod(t, manifest).Containers[0].Image+" ")
	}
}

// The services in the manual listen only on localhost, which only a probe inside the container can reach.
func TestManifestRunsTheHTTPServiceAsASidecarProbedOnLocalhost(t *testing.T) {
	t.Parallel()
	pod := readPod(t, "forward.yaml")
	require.Len(t, pod.InitContainers, 1)
	service := pod.InitContainers[0]
	assert.Equal(t, "service", service.Name)
	assert.Equal(t, "Always", service.RestartPolicy)
	assert.Equal(t, "forward", pod.Containers[0].Args[0])

	address := testenv.ReservedAddr(t)
	_, port, _ := net.SplitHostPort(address)
	command := service.StartupProbe.Exec.Command
	require.NotEmpty(t, command)
	for i := range command {
		command[i] = strings.ReplaceAll(command[i], "8080", port)
	}
	started := func() error { return exec.CommandContext(t.Context(), command[0], command[1:]...).Run() }
	assert.Error(t, started())
	listener, err := net.Listen("tcp", address)
	require.NoError(t, err)
	defer listener.Close()
	assert.NoError(t, started())
}

func TestComposeUsesTheKafkaVersionOfTheTests(t *testing.T) {
	files := readAll(t, "docker/docker-compose.yml", "testutil/realkafka/pom.xml")
	version := regexp.MustCompile(`kafka_2\.13</artifactId>\s*<version>(.+)</version>`).FindStringSubmatch(files["testutil/realkafka/pom.xml"])
	require.NotNil(t, version)
	assert.Regexp(t, `image: apache/kafka:`+regexp.QuoteMeta(version[1])+`\s`, files["docker/docker-compose.yml"])
}

func probe(t require.TestingT, address, path string) {
	response, err := http.Get("http://" + address + path)
	require.NoError(t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, response.StatusCode, "%s: %s", path, body)
}

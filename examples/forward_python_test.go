//go:build python

package examples

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// These tests need python3, with the packages of tools/requirements.txt. make python runs them.

// serviceAddr returns a port for a service, and its URL.
func serviceAddr(t *testing.T) (port, url string) {
	addr := testenv.ReservedAddr(t)
	_, port, _ = net.SplitHostPort(addr)
	return port, "http://" + addr + "/orders"
}

// readmeCommands returns the words of the commands in the README's section on forwarding.
func readmeCommands(t *testing.T) (commands [][]string) {
	_, section, _ := strings.Cut(readAll(t, "README.md")["README.md"], "## Workers in other languages")
	block := regexp.MustCompile("(?s)```sh\n(.*?)```").FindStringSubmatch(section)
	require.NotNil(t, block)
	for line := range strings.Lines(strings.ReplaceAll(block[1], "\\\n", "")) {
		command, _, _ := strings.Cut(line, "#")
		commands = append(commands, strings.Fields(command))
	}
	return commands
}

func TestForwardCommandsInTheReadmeWork(t *testing.T) {
	t.Parallel()
	binary, commands := build(t, "../marshal"), readmeCommands(t)
	require.Len(t, commands, 3)
	for _, i := range []int{0, 2} {
		require.Equal(t, []string{"go", "run", "./marshal"}, commands[i][:3])
	}
	group := commands[2][slices.Index(commands[2], "-group")+1]
	readme := readAll(t, "README.md")["README.md"]
	assert.Contains(t, readme, "marshal why -brokers localhost:9092 -group "+group+"`")
	assert.NotContains(t, readme, strconv.Quote(group), "in the Go worker's group, the service would miss the first orders")
	// Only the ports differ from the README.
	broker := testenv.ReservedAddr(t)
	port, _ := serviceAddr(t)
	ports := strings.NewReplacer("localhost:9092", broker, ":8080", ":"+port)
	startService := func() *process { return start(t, commands[1][0], "../"+commands[1][1], "--port", port) }
	why := func(says string) {
		require.EventuallyWithT(t, func(t *assert.CollectT) {
			out, _ := exec.Command(binary, "why", "-brokers", broker, "-group", group).CombinedOutput()
			assert.Contains(t, string(out), says)
		}, timeout, 10*tick)
	}

	start(t, binary, append(commands[0][3:], "-addr", broker)...)
	service := startService()
	forwarder := start(t, binary, strings.Fields(ports.Replace(strings.Join(commands[2][3:], " ")))...)
	service.await(`key b'order-0': invoice`)

	service.stop()
	why("dependency_down")
	forwarder.await("cannot connect to the service")

	restarted := startService()
	last := restarted.await(`(?s)(?:.*?key b'order-(\d+)'){30}`)[1]
	why("No problem found")
	n, err := strconv.Atoi(last)
	require.NoError(t, err)
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		log := service.output() + restarted.output()
		for i := range n {
			require.Contains(t, log, fmt.Sprintf("key b'order-%d'", i))
		}
	}, timeout, tick)
	forwarder.stop()
}

// supervise runs a Python program, and starts it again whenever it ends. It returns the file of its log.
func supervise(t *testing.T, args ...string) *process {
	log, err := os.CreateTemp(t.TempDir(), "stderr")
	require.NoError(t, err)
	var running sync.WaitGroup
	running.Go(func() {
		for t.Context().Err() == nil {
			cmd := exec.CommandContext(t.Context(), "python3", args...)
			cmd.Stderr, cmd.Env = log, append(os.Environ(), "PYTHONPATH=forward", "PYTHONDONTWRITEBYTECODE=1")
			_ = cmd.Run() // a crash is expected
		}
	})
	t.Cleanup(func() { running.Wait(); log.Close() })
	return &process{t: t, logFile: log.Name()}
}

func startForwarder(t *testing.T, broker *testutil.Cluster, url string) *process {
	return start(t, build(t, "../marshal"), "forward", "-brokers", broker.Addrs()[0], "-group", "billing", "-topic", "orders", "-url", url,
		"-dead-letter-topic", "orders.dlq")
}

func TestForwardFindsTheMessageThatKillsTheService(t *testing.T) {
	t.Parallel()
	const messages, poison = 3000, 700
	broker := newBroker(t)
	var partitions [2][]testutil.Message
	for i := range messages {
		m := testutil.Message{Key: fmt.Append(nil, i%500), Value: fmt.Appendf(nil, `{"id":%d,"quantity":1}`, i)}
		if i == poison {
			m.Key = []byte("poison")
		}
		partitions[i%2] = append(partitions[i%2], m)
	}
	for p, ms := range partitions {
		_, err := broker.Produce("orders", int32(p), ms...)
		require.NoError(t, err)
	}
	port, url := serviceAddr(t)
	service, forwarder := supervise(t, "forward/testdata/crashing.py", "--port", port), startForwarder(t, broker, url)

	require.EventuallyWithT(t, func(t *assert.CollectT) {
		for p := range int32(2) {
			committed, _, _ := broker.Committed("billing", "orders", p)
			assert.EqualValues(t, messages/2, committed)
		}
	}, 2*timeout, tick)
	forwarder.stop()

	handled := map[string]bool{}
	for _, match := range regexp.MustCompile(`'order': (\d+),`).FindAllStringSubmatch(service.output(), -1) {
		handled[match[1]] = true
	}
	assert.Len(t, handled, messages-1)
	_, deadLetters, err := broker.Offsets("orders.dlq", 0)
	require.NoError(t, err)
	assert.EqualValues(t, 1, deadLetters)
	assert.Regexp(t, fmt.Sprintf("orders/0: offset %d failed, sending it to dead-letter topic.*crashes the service", poison/2), forwarder.output())
	t.Logf("the service started %d times", strings.Count(service.output(), "listening on"))
}

func TestForwardedRecordsAreDecodedByThePythonCloudEventsSDK(t *testing.T) {
	t.Parallel()
	broker := newBroker(t)
	var records []testutil.Message
	for seed := range uint64(1000) {
		records = append(records, testenv.ArbitraryMessage(seed))
	}
	records = append(records, testutil.Message{
		Value:   []byte(`{"specversion":"1.0","id":"structured","source":"/shop","type":"order.placed","data":{}}`),
		Headers: []kmsg.Header{{Key: "content-type", Value: []byte("application/cloudevents+json")}},
	})
	_, err := broker.Produce("orders", 0, records...)
	require.NoError(t, err)
	port, url := serviceAddr(t)
	service, forwarder := supervise(t, "forward/testdata/sdk.py", "--port", port), startForwarder(t, broker, url)
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		committed, _, _ := broker.Committed("billing", "orders", 0)
		assert.EqualValues(t, len(records), committed)
	}, timeout, tick)
	forwarder.stop()

	reports := regexp.MustCompile(`report (.*)`).FindAllStringSubmatch(service.output(), -1)
	require.Len(t, reports, len(records))
	kinds := map[string]int{}
	for _, text := range reports {
		var got struct {
			Offset     int
			ID, Error  string
			Key, Value []byte
			Headers    [][]byte
		}
		require.NoError(t, json.Unmarshal([]byte(text[1]), &got))
		want, headers := records[got.Offset], [][]byte{}
		for _, h := range want.Headers {
			headers = append(headers, []byte(h.Key), append([]byte{}, h.Value...))
		}
		assert.Empty(t, got.Error, "seed %d", got.Offset)
		assert.Equal(t, want.Key, got.Key, "seed %d", got.Offset)
		assert.Equal(t, want.Value, got.Value, "seed %d", got.Offset)
		assert.Equal(t, headers, got.Headers, "seed %d", got.Offset)
		kind, _, _ := strings.Cut(got.ID, fmt.Sprintf("/0/%d/", got.Offset))
		kinds[kind]++
	}
	assert.Greater(t, kinds["orders"], 300, "generated IDs")
	assert.Greater(t, kinds[`é 1%"`], 300, "the records' own IDs")
	assert.Equal(t, 1, kinds["structured"])
}

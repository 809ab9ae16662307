//go:build python

package examples

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal/testutil"
)

func forwardPage(t *testing.T) string { return readAll(t, "docs/forward.md")["docs/forward.md"] }

func TestForwardPageQuotesWholeFunctionsOfTheExamples(t *testing.T) {
	var sources string
	for _, code := range readAll(t, "examples/forward/*.py") {
		sources += code + "\n\n"
	}
	blocks := regexp.MustCompile("(?s)```python\n(.*?)```").FindAllStringSubmatch(forwardPage(t), -1)
	require.NotEmpty(t, blocks)
	for _, block := range blocks {
		assert.True(t, strings.Contains(sources, "\n\n\n"+block[1]+"\n\n"), "no example has this function:\n%s", block[1])
	}
}

// webService is the FastAPI or the Flask example, running in a copy of its directory.
type webService struct {
	*process
	url, database string
}

// withEachServer runs a parallel subtest with each of the two examples.
func withEachServer(t *testing.T, test func(*testing.T, *webService)) {
	for _, server := range []string{"uvicorn", "gunicorn"} {
		t.Run(server, func(t *testing.T) {
			t.Parallel()
			test(t, startWebService(t, server))
		})
	}
}

// startWebService runs the server's command from docs/forward.md. Only the port differs.
func startWebService(t *testing.T, server string) *webService {
	block := regexp.MustCompile("```sh\ncd (.*)\npip install (.*)\n(" + server + " .*)\n```").FindStringSubmatch(forwardPage(t))
	require.NotNil(t, block, "docs/forward.md has no commands for %s", server)
	for name := range strings.FieldsSeq(block[2]) {
		require.Contains(t, readAll(t, "tools/requirements.txt")["tools/requirements.txt"], "\n"+name+"==")
	}
	dir := t.TempDir()
	for name, code := range readAll(t, block[1]+"/*.py") {
		require.NoError(t, os.WriteFile(filepath.Join(dir, filepath.Base(name)), []byte(code), 0o600))
	}
	log, err := os.Create(filepath.Join(dir, "stderr"))
	require.NoError(t, err)
	defer log.Close()

	port, address := serviceAddr(t)
	words := strings.Fields(strings.Replace(block[3], "8080", port, 1))
	cmd := exec.CommandContext(t.Context(), words[0], words[1:]...)
	cmd.Dir, cmd.Stderr = dir, log
	// Gunicorn creates a control socket in the home directory, and its workers outlive a master that is killed.
	cmd.Env = append(os.Environ(), "HOME="+dir, "XDG_RUNTIME_DIR="+dir)
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGTERM) }, timeout
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })

	s := &webService{&process{t, cmd, log.Name()}, address, filepath.Join(dir, "invoices.db")}
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		conn, err := net.Dial("tcp", "127.0.0.1:"+port)
		require.NoError(t, err, s.output())
		conn.Close()
	}, timeout, tick)
	return s
}

// send makes a request on a connection of its own, and returns the response's status and body.
func (s *webService) send(header http.Header, value string) (int, string) {
	ctx, cancel := context.WithTimeout(s.t.Context(), timeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, s.url, strings.NewReader(value))
	require.NoError(s.t, err)
	request.Header, request.Close = header, true
	response, err := http.DefaultClient.Do(request)
	require.NoError(s.t, err, s.output())
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	require.NoError(s.t, err)
	return response.StatusCode, string(body)
}

// stored returns the order ID of each key's stored invoice.
func (s *webService) stored() (orders map[string]int) {
	const query = `import json, sqlite3, sys
rows = sqlite3.connect(sys.argv[1]).execute("SELECT key, invoice FROM latest")
print(json.dumps({key: json.loads(invoice)["order"] for key, invoice in rows}))`
	out, err := exec.Command("python3", "-c", query, s.database).CombinedOutput()
	require.NoError(s.t, err, "%s", out)
	require.NoError(s.t, json.Unmarshal(out, &orders))
	return orders
}

func orderJSON(id int) string   { return fmt.Sprintf(`{"id":%d,"quantity":2}`, id) }
func invoiceJSON(id int) string { return fmt.Sprintf(`{"order": %d, "cents": 500}`, id) }

func keyedOrder(key string, id int) testutil.Message {
	return testutil.Message{Key: []byte(key), Value: []byte(orderJSON(id))}
}

// headersAt returns the headers that the examples need, for a message with a null key.
func headersAt(partition, offset int) http.Header {
	return http.Header{"Marshal-Topic": {"orders"}, "Marshal-Partition": {fmt.Sprint(partition)}, "Marshal-Offset": {fmt.Sprint(offset)}}
}

// forwardOrders writes messages to partition 0 of a new broker, and starts a forwarder.
func forwardOrders(t *testing.T, binary, address string, messages ...testutil.Message) *testutil.Cluster {
	broker := newBroker(t)
	require.NoError(t, broker.CreateTopic("invoices", 1, nil))
	_, err := broker.Produce("orders", 0, messages...)
	require.NoError(t, err)
	start(t, binary, "forward", "-brokers", broker.Addrs()[0], "-group", "billing", "-topic", "orders", "-url", address,
		"-dead-letter-topic", "orders.dlq", "-output-topic", "invoices")
	return broker
}

func awaitOrdersCommitted(t *testing.T, broker *testutil.Cluster, offset int) {
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		committed, _, _ := broker.Committed("billing", "orders", 0)
		assert.EqualValues(t, offset, committed)
	}, timeout, tick)
}

// valuesByKey reads all of a topic that has one partition.
func valuesByKey(t *testing.T, broker *testutil.Cluster, topic string) map[string][]string {
	_, end, err := broker.Offsets(topic, 0)
	require.NoError(t, err)
	client, err := kgo.NewClient(kgo.SeedBrokers(broker.Addrs()...), kgo.ConsumeTopics(topic))
	require.NoError(t, err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	values := map[string][]string{}
	for next := int64(0); next < end; {
		fetches := client.PollFetches(ctx)
		require.NoError(t, fetches.Err())
		for _, r := range fetches.Records() {
			values[string(r.Key)], next = append(values[string(r.Key)], string(r.Value)), r.Offset+1
		}
	}
	return values
}

func TestForwardToFastAPIAndFlaskSurvivesADatabaseOutage(t *testing.T) {
	t.Parallel()
	binary := build(t, "../marshal")
	withEachServer(t, func(t *testing.T, service *webService) {
		messages := []testutil.Message{{Key: []byte("invalid"), Value: []byte("{")}, {Key: []byte("tombstone")}}
		replies, latest := map[string][]string{}, map[string]int{}
		for id := range 12 {
			key := []string{"a", "b", ""}[id%3]
			messages = append(messages, keyedOrder(key, id))
			replies[key], latest[key] = append(replies[key], invoiceJSON(id)), id
		}
		require.NoError(t, os.Mkdir(service.database, 0o700)) // SQLite cannot open a directory
		broker := forwardOrders(t, binary, service.url, messages...)
		service.await("the database is unavailable")
		status, _ := service.send(headersAt(0, 0), orderJSON(0))
		require.Equal(t, http.StatusServiceUnavailable, status)

		require.NoError(t, os.Remove(service.database))
		awaitOrdersCommitted(t, broker, len(messages))
		assert.Equal(t, latest, service.stored())
		assert.Equal(t, replies, valuesByKey(t, broker, "invoices"))
		assert.Equal(t, map[string][]string{"invalid": {"{"}, "tombstone": {""}}, valuesByKey(t, broker, "orders.dlq"))
	})
}

func TestForwardedRequestThatFinishesLateOverwritesNothing(t *testing.T) {
	t.Parallel()
	binary := build(t, "../marshal")
	withEachServer(t, func(t *testing.T, service *webService) {
		// A proxy keeps the first request and reports a timeout, which saves waiting for -request-timeout.
		target, err := url.Parse(strings.TrimSuffix(service.url, "/orders"))
		require.NoError(t, err)
		var late atomic.Pointer[http.Header]
		pass := httputil.NewSingleHostReverseProxy(target)
		pass.Transport = &http.Transport{DisableKeepAlives: true}
		proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if header := r.Header.Clone(); late.CompareAndSwap(nil, &header) {
				w.WriteHeader(http.StatusGatewayTimeout)
				return
			}
			pass.ServeHTTP(w, r)
		}))
		t.Cleanup(proxy.Close)
		broker := forwardOrders(t, binary, proxy.URL+"/orders", keyedOrder("a", 1), keyedOrder("a", 2))
		awaitOrdersCommitted(t, broker, 2)

		status, reply := service.send(*late.Load(), orderJSON(1))
		assert.Equal(t, http.StatusOK, status)
		assert.Equal(t, invoiceJSON(1), reply)
		assert.Equal(t, map[string]int{"a": 2}, service.stored())
	})
}

func TestForwardExamplesRespondAndStoreAsDocumented(t *testing.T) {
	t.Parallel()
	withEachServer(t, func(t *testing.T, service *webService) {
		for _, value := range []string{"", "{", "\xff", "[]", "{}", `{"id":1,"quantity":1e999}`, strings.Repeat("[", 100_000)} {
			status, _ := service.send(headersAt(0, 0), value)
			assert.Equal(t, http.StatusUnprocessableEntity, status, "%.30q", value)
		}

		// For each key, the test first sends order 1 with partition 0, offset 10 and token 5. It then
		// sends order 2 with the partition, offset and token in the table below.
		want := map[string]int{}
		for key, c := range map[string]struct{ partition, offset, token, stored int }{
			"later":                  {0, 11, 5, 2},
			"later-of-former-owner":  {0, 11, 4, 2},
			"same-offset":            {0, 10, 6, 2},
			"older":                  {0, 9, 5, 1},
			"older-of-former-owner":  {0, 9, 4, 1},
			"redelivered-or-sought":  {0, 9, 6, 1},
			"from-another-partition": {1, 0, 1, 2},
		} {
			for i, m := range [][3]int{{0, 10, 5}, {c.partition, c.offset, c.token}} {
				header := headersAt(m[0], m[1])
				header.Set("Marshal-Token", fmt.Sprint(m[2]))
				header.Set("Marshal-Key", key)
				status, reply := service.send(header, orderJSON(i+1))
				assert.Equal(t, http.StatusOK, status, key)
				assert.Equal(t, invoiceJSON(i+1), reply, key)
			}
			want[key] = c.stored
		}
		for _, offset := range []int{21, 20, 21} { // null keys
			service.send(headersAt(0, offset), orderJSON(offset))
			want[fmt.Sprintf("0 %d 0", offset)] = offset
		}
		// Offsets are reused in a re-created topic. Order 2 has a lower offset than order 1, and this timestamp.
		for timestamp, stored := range map[int]int{999: 1, 1000: 1, 1001: 2} {
			key := fmt.Sprint("at-", timestamp)
			for i, m := range [][2]int{{10, 1000}, {0, timestamp}} {
				header := headersAt(0, m[0])
				header.Set("Marshal-Key", key)
				header.Set("Ce-Type", "marshal.message")
				header.Set("Ce-Id", fmt.Sprintf("orders/0/%d/%d", m[0], m[1]))
				service.send(header, orderJSON(i+1))
			}
			want[key] = stored
		}
		assert.Equal(t, want, service.stored())

		// The examples do not expect the error of a corrupt database.
		require.NoError(t, os.WriteFile(service.database, bytes.Repeat([]byte("junk"), 1024), 0o600))
		status, _ := service.send(headersAt(0, 30), orderJSON(30))
		assert.Equal(t, http.StatusInternalServerError, status)
		service.await("file is not a database")
	})
}

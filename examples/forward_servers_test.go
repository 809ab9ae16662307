//go:build servers && linux

package examples

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// These tests need the servers that .ci/servers installs. make servers runs them.

const (
	leastShare = 0.8 // the smallest acceptable throughput, as a fraction of the capacity

	// A case without a hang is measured once, after the forwarders have found their limits.
	warmUp, measurement = 2 * time.Minute, 4 * time.Minute

	// After the database hangs, throughput must recover within 10 minutes: a one-minute window with
	// acceptable throughput must begin by then.
	recovery, recoveryWindow = 10 * time.Minute, time.Minute

	sampling                        = 5 * time.Second
	orderPartitions, messagesPerKey = 6, 3
)

// serverCase describes a service and its traffic.
type serverCase struct {
	serve      func(*site) netip.AddrPort
	workers    int
	work       time.Duration // for each request
	forwarders int           // 0 means 1
	live       int           // messages per second; 0 means a backlog that outlasts the test
	hang       time.Duration // how long the database hangs; only Gunicorn's handler supports this
	limit      int           // the most requests per second; only Puma's handler supports this
}

// capacity returns the most messages per second that can be accepted during the measurement.
func (c serverCase) capacity() float64 {
	switch {
	case c.limit > 0:
		return float64(c.limit)
	case c.live > 0 && c.hang == 0:
		return float64(c.live)
	}
	return float64(c.workers) / c.work.Seconds()
}

// marshal forward must use most of a service's capacity, with real web servers and proxies.
func TestRealServers(t *testing.T) {
	binary := os.Getenv("FORWARDER")
	if binary == "" {
		binary = build(t, "../marshal")
	}
	var (
		// By default, Gunicorn replaces a worker that has hung for 30 s.
		gunicorn        = func(s *site) netip.AddrPort { return s.gunicorn() }
		patientGunicorn = func(s *site) netip.AddrPort { return s.gunicorn("--timeout", "0") }

		envoy        = func(s *site) netip.AddrPort { return s.envoy(s.fpm()) }
		envoyDead    = func(s *site) netip.AddrPort { return s.envoy(s.fpm(), s.unusedAddr()) }
		haproxyQueue = func(s *site) netip.AddrPort { return s.haproxy("default-server maxconn 10", s.fpm()) }

		// By default, HAProxy tries a dead instance for 3 s before it responds with 503.
		haproxyDead     = func(s *site) netip.AddrPort { return s.haproxy("retries 0", s.fpm(), s.unusedAddr()) }
		haproxyRetrying = func(s *site) netip.AddrPort { return s.haproxy("", s.fpm(), s.unusedAddr()) }
	)
	for name, c := range map[string]serverCase{
		"gunicorn-hang":            {serve: gunicorn, workers: 4, work: time.Second, live: 2, hang: 2 * time.Minute},
		"gunicorn-hang-no-timeout": {serve: patientGunicorn, workers: 4, work: time.Second, live: 2, hang: 2 * time.Minute},
		"puma":                     {serve: (*site).puma, workers: 5, work: time.Second},
		"puma-rate-limit":          {serve: (*site).puma, workers: 5, work: 100 * time.Millisecond, limit: 10},
		"apache":                   {serve: (*site).apache, workers: 150, work: time.Second},
		"envoy-timeout":            {serve: envoy, workers: 5, work: time.Second, forwarders: 3},
		"envoy-dead-live":          {serve: envoyDead, workers: 5, work: 20 * time.Millisecond, live: 50},
		"envoy-dead-backlog":       {serve: envoyDead, workers: 5, work: 100 * time.Millisecond},
		"haproxy-dead-live":        {serve: haproxyDead, workers: 5, work: 20 * time.Millisecond, live: 50},
		"haproxy-dead-backlog":     {serve: haproxyDead, workers: 5, work: 100 * time.Millisecond},
		"haproxy-dead-retries":     {serve: haproxyRetrying, workers: 5, work: 20 * time.Millisecond, live: 50},
		"haproxy-queue":            {serve: haproxyQueue, workers: 5, work: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c.run(t, binary)
		})
	}
	t.Run("nginx-drops-options", func(t *testing.T) {
		t.Parallel()
		testLateNginx(t, binary)
	})
	for name, serve := range map[string]func(*site) netip.AddrPort{"php-errors-apache": (*site).apache, "php-errors-fpm": (*site).fpm} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testPHPErrors(t, binary, serve)
		})
	}
}

// testPHPErrors runs a script that answers 200 although it dies. Those messages must become dead letters, and
// their pages must not be written. The script echoes the other messages, one of which quotes a fatal error.
func testPHPErrors(t *testing.T, binary string, serve func(*site) netip.AddrPort) {
	broker := testutil.NewCluster(t, testutil.WithTopic("orders", 1), testutil.WithTopic("orders.dlq", 1), testutil.WithTopic("replies", 1))
	fatal := []string{"exception", "exception as text", "exception after output", "memory", "syntax"}
	healthy := []string{"ok", "warning", "PHP Fatal error:  Uncaught Exception: db down in /srv/a.php:1"}
	for _, value := range slices.Concat(fatal, healthy) {
		_, err := broker.Produce("orders", 0, testutil.Message{Key: []byte(value), Value: []byte(value)})
		require.NoError(t, err)
	}
	s := newSite(t, 5, 0, 0)
	require.NoError(t, os.Rename(s.path("errors.php"), s.path("index.php")))
	forwarder := s.start(binary, "forward", "-brokers", broker.Addrs()[0], "-group", "billing", "-topic", "orders",
		"-url", fmt.Sprintf("http://%s/index.php", serve(s)), "-dead-letter-topic", "orders.dlq", "-output-topic", "replies", "-max-outage", "0s")
	require.Eventually(t, func() bool {
		committed, _, _ := broker.Committed("billing", "orders", 0)
		return committed == int64(len(fatal)+len(healthy))
	}, timeout, tick)
	for topic, want := range map[string][]string{"orders.dlq": fatal, "replies": healthy} {
		_, end, err := broker.Offsets(topic, 0)
		require.NoError(t, err)
		assert.EqualValues(t, len(want), end, topic)
	}
	assert.Contains(t, forwarder.output(), "200 OK with PHP's fatal error in the page; turn display_errors off")
	assert.NotRegexp(t, "secret|500 Internal", forwarder.output())
}

// testLateNginx starts a forwarder before its nginx, while another forwarder owns all partitions. That
// nginx drops "OPTIONS *" requests, but its forwarder must still get half of the partitions.
func testLateNginx(t *testing.T, binary string) {
	const messages = 10 * orderPartitions * messagesPerKey
	broker := testutil.NewCluster(t, testutil.WithTopic("orders", orderPartitions), testutil.WithTopic("orders.dlq", 1))
	early, late := newSite(t, 2, time.Millisecond, 0), newSite(t, 2, time.Millisecond, 0)
	startFleet(early, binary, 1, broker, early.fpm())
	addr := late.unusedAddr()
	forwarder := startFleet(late, binary, 1, broker, addr).forwarders[0]
	forwarder.await("leaves the partitions to the others")
	cluster, err := marshal.Dial("admin", broker.Addrs(), marshal.WithLogger(testutil.Logger(t)))
	require.NoError(t, err)
	defer cluster.Terminate()

	late.fpmAt(addr, "error_page 400 =444 /dropped; location = /dropped { return 444; }")
	began := time.Now()
	_, err = sendOptions(addr)
	require.Error(t, err, "nginx should have dropped the request")
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		state, err := cluster.Admin().State(t.Context(), "billing")
		require.NoError(c, err)
		shares := map[string]int{}
		for _, k := range state.Keys {
			shares[k.Client]++
		}
		assert.Equal(c, []int{orderPartitions / 2, orderPartitions / 2}, slices.Collect(maps.Values(shares)))
	}, 30*time.Second, tick)
	t.Logf("the forwarder had half of the partitions after %v", time.Since(began))
	require.Zero(t, late.logSize(), "the handler mistook a health check for a message")

	produceBacklog(t, broker, messages)
	require.Eventually(t, func() bool { return early.finished().messages+late.finished().messages == messages }, timeout, tick)
	assert.Equal(t, messages/2, late.finished().messages)
}

func (c serverCase) run(t *testing.T, binary string) {
	s := newSite(t, c.workers, c.work, c.limit)
	broker := testutil.NewCluster(t, testutil.WithTopic("orders", orderPartitions), testutil.WithTopic("orders.dlq", 1))
	addr := c.serve(s)
	s.requireResponseToCheck(addr)
	if c.live > 0 {
		produceLive(t, broker, c.live)
	} else {
		produceBacklog(t, broker, int(2*c.capacity()*(warmUp+measurement).Seconds()))
	}
	f := startFleet(s, binary, max(1, c.forwarders), broker, addr)
	require.Eventually(t, func() bool { return s.logSize() > 0 }, timeout, tick, "the service has finished no request")

	var share float64
	if c.hang > 0 {
		share = c.shareAfterHang(f)
	} else {
		f.watch(warmUp + measurement)
		share = f.rate(measurement) / c.capacity()
	}
	requests := f.requests()
	for _, forwarder := range f.forwarders {
		forwarder.stop()
	}
	s.awaitIdle()

	finished := s.finished()
	_, deadLetters, err := broker.Offsets("orders.dlq", 0)
	require.NoError(t, err)
	t.Logf("%s: %.0f%% of %g a second, %d repeats, %d dead letters, %d stale keys\nrequests by status: %v\naccepted per second, every 30 s: %.1f",
		t.Name(), 100*share, c.capacity(), finished.repeats, deadLetters, finished.staleKeys, requests, f.rates(30*time.Second))
	assert.GreaterOrEqual(t, share, leastShare, "share of the capacity")
	assert.Zero(t, deadLetters, "dead letters")
	assert.Less(t, requests["429"], requests["200"]*3/2, "refusals")
	if c.live == 0 {
		assert.Zero(t, finished.staleKeys, "stale keys")
	}
}

// sendOptions sends the first request by which a forwarder learns that an outage is over.
func sendOptions(addr netip.AddrPort) (status string, err error) {
	client := http.Client{Timeout: timeout, Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Do(&http.Request{
		Method: http.MethodOptions, URL: &url.URL{Scheme: "http", Host: addr.String(), Opaque: "*"},
		Header: http.Header{"Expect": {"marshal-check"}},
	})
	if err != nil {
		return "", err
	}
	return response.Status, response.Body.Close()
}

func (s *site) requireResponseToCheck(addr netip.AddrPort) {
	status, err := sendOptions(addr)
	require.NoError(s.t, err)
	s.t.Logf("OPTIONS * gets %s", status)
	require.Zero(s.t, s.logSize(), "the handler mistook the health check for a message")
}

// shareAfterHang makes the database hang for a while, and waits for throughput to recover. It returns
// the throughput as a fraction of the service's capacity. New messages alone arrive too slowly to reach
// the required fraction, so it is reached while the backlog is processed.
func (c serverCase) shareAfterHang(f *fleet) float64 {
	t, marker := f.site.t, f.site.path("database-hangs")
	f.watch(time.Minute)
	require.NoError(t, os.WriteFile(marker, nil, 0o600))
	f.watch(c.hang)
	require.NoError(t, os.Remove(marker))
	f.watch(recoveryWindow)
	for after := time.Duration(0); ; after += sampling {
		if share := f.rate(recoveryWindow) / c.capacity(); share >= leastShare || after >= recovery {
			t.Logf("the measurement began %v after the hang", after)
			return share
		}
		f.watch(sampling)
	}
}

// numberedOrder returns message n and its partition.
func numberedOrder(n, key int) (testutil.Message, int32) {
	return testutil.Message{Key: fmt.Append(nil, key), Value: fmt.Append(nil, n)}, int32(key % orderPartitions)
}

// produceBacklog writes each key's messages consecutively. A key's last message can then overtake a
// request for its first message that the forwarder has abandoned but the service still runs.
func produceBacklog(t *testing.T, broker *testutil.Cluster, messages int) {
	partitions := map[int32][]testutil.Message{}
	for n := range messages {
		m, partition := numberedOrder(n, n/messagesPerKey)
		partitions[partition] = append(partitions[partition], m)
	}
	for partition, ms := range partitions {
		_, err := broker.Produce("orders", partition, ms...)
		require.NoError(t, err)
	}
}

// produceLive writes messages until the test ends. Of every ten, the first few share a key and the
// others have their own. So in an outage, a forwarder always has keys that it has yet to try.
func produceLive(t *testing.T, broker *testutil.Cluster, perSecond int) {
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		for n, due := 0, time.Now(); t.Context().Err() == nil; n++ {
			key := n
			if n%10 < messagesPerKey {
				key -= n % 10
			}
			m, partition := numberedOrder(n, key)
			if _, err := broker.Produce("orders", partition, m); !assert.NoError(t, err) {
				return
			}
			due = due.Add(time.Second / time.Duration(perSecond))
			time.Sleep(time.Until(due))
		}
	})
}

// fleet is a group of forwarders, with samples of their progress.
type fleet struct {
	site       *site
	forwarders []*process
	metrics    []string // URLs
	samples    []progress
}

type progress struct {
	at       time.Time
	accepted int
}

func (p progress) rateSince(earlier progress) float64 {
	return float64(p.accepted-earlier.accepted) / p.at.Sub(earlier.at).Seconds()
}

// startFleet starts forwarders one by one, as a rolling deploy does. So the later ones never see
// the service without a queue.
func startFleet(s *site, binary string, size int, broker *testutil.Cluster, service netip.AddrPort) *fleet {
	f := &fleet{site: s}
	for i := range size {
		if i > 0 {
			time.Sleep(10 * time.Second)
		}
		addr := s.unusedAddr()
		args := []string{"forward", "-brokers", broker.Addrs()[0], "-group", "billing", "-topic", "orders",
			"-url", fmt.Sprintf("http://%s/index.php", service), "-dead-letter-topic", "orders.dlq", "-listen", addr.String()}
		f.forwarders = append(f.forwarders, s.start(binary, append(args, strings.Fields(os.Getenv("FLAGS"))...)...))
		f.metrics = append(f.metrics, fmt.Sprintf("http://%s/metrics", s.awaitListener(addr)))
	}
	f.sample()
	return f
}

var requestCounter = regexp.MustCompile(`(?m)^marshal_forward_requests_total\{.*status="([^"]+)".*\} ([1-9]\S*)$`)

// requests returns how many of the forwarders' requests have ended with each status.
func (f *fleet) requests() map[string]int {
	t, client, counts := f.site.t, http.Client{Timeout: timeout}, map[string]int{}
	for _, page := range f.metrics {
		response, err := client.Get(page)
		require.NoError(t, err)
		text, err := io.ReadAll(response.Body)
		response.Body.Close()
		require.NoError(t, err)
		for _, match := range requestCounter.FindAllStringSubmatch(string(text), -1) {
			n, err := strconv.ParseFloat(match[2], 64)
			require.NoError(t, err)
			counts[match[1]] += int(n)
		}
	}
	return counts
}

// sample records how many messages have been accepted. It counts the 200 responses that the forwarders
// have seen, which leaves out work on abandoned requests. The count is capped at the number of distinct
// messages finished.
func (f *fleet) sample() {
	f.samples = append(f.samples, progress{time.Now(), min(f.requests()["200"], f.site.finished().messages)})
}

// watch takes samples for d.
func (f *fleet) watch(d time.Duration) {
	ticks := time.Tick(sampling)
	for range d / sampling {
		<-ticks
		f.sample()
	}
}

// rate returns the messages accepted per second during the last d that was watched.
func (f *fleet) rate(d time.Duration) float64 {
	last := len(f.samples) - 1
	return f.samples[last].rateSince(f.samples[last-int(d/sampling)])
}

// rates returns the messages accepted per second in each interval since the start.
func (f *fleet) rates(interval time.Duration) (rates []float64) {
	step := int(interval / sampling)
	for i := step; i < len(f.samples); i += step {
		rates = append(rates, f.samples[i].rateSince(f.samples[i-step]))
	}
	return rates
}

// finishedWork sums up the handlers' log.
type finishedWork struct {
	messages, repeats int
	staleKeys         int // keys whose last finished request was not for their newest finished message
}

func (s *site) finished() (work finishedWork) {
	log, err := os.ReadFile(s.path("finished.log"))
	require.NoError(s.t, err)
	seen, last, newest := map[int]bool{}, map[string]int{}, map[string]int{}
	for line := range strings.Lines(string(log)) {
		if !strings.HasSuffix(line, "\n") {
			break // a handler is still writing this line
		}
		number, rest, _ := strings.Cut(line, " ")
		key, _, _ := strings.Cut(rest, " ")
		n, err := strconv.Atoi(number)
		if err != nil || key == "" {
			s.t.Fatalf("a handler has logged %q, without a number or a key", line)
		}
		if seen[n] {
			work.repeats++
		}
		seen[n], last[key], newest[key] = true, n, max(n, newest[key])
	}
	work.messages = len(seen)
	for key, n := range last {
		if n != newest[key] {
			work.staleKeys++
		}
	}
	return work
}

func (s *site) logSize() int64 {
	info, err := os.Stat(s.path("finished.log"))
	require.NoError(s.t, err)
	return info.Size()
}

// awaitIdle waits for the service to finish the queued requests that the forwarders have abandoned,
// because those can still overwrite a key's newer message. A failing test case can leave many minutes
// of such requests, so the wait is limited.
func (s *site) awaitIdle() {
	for deadline := time.Now().Add(timeout); time.Now().Before(deadline); {
		before := s.logSize()
		time.Sleep(s.work + 2*time.Second)
		if s.logSize() == before {
			return
		}
	}
	s.t.Logf("the service is still busy %v after the forwarders have stopped", timeout)
}

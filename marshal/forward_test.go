package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/forwarding/forwardingtest"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

// parseForwardWith parses the flags of marshal forward, with environment variables such as "MARSHAL_ID=a".
func parseForwardWith(args string, variables ...string) (*forwardSettings, *tool, error) {
	t := newTool("forward", aboutForward, io.Discard, io.Discard)
	s, err := parseForward(t, strings.Fields(args), func(name string) string {
		for _, v := range variables {
			if value, ok := strings.CutPrefix(v, name+"="); ok {
				return value
			}
		}
		return ""
	})
	return s, t, err
}

const forwardFlags = "-brokers localhost:9092 -group billing -topic orders -url http://localhost:8080/orders "

func TestForwardDefaultsMatchTheOptionsInTheReadme(t *testing.T) {
	s, _, err := parseForwardWith(forwardFlags)
	require.NoError(t, err)
	readme, err := os.ReadFile("../README.md")
	require.NoError(t, err)
	for _, option := range []string{
		fmt.Sprintf("Concurrency: +%d,", s.runOptions.Concurrency),
		fmt.Sprintf(`\tTimeout: +%v \* time.Second,`, s.service.Timeout.Seconds()),
		fmt.Sprintf(`DrainTimeout: +%v \* time.Second,`, s.consumerOptions.DrainTimeout.Seconds()),
	} {
		assert.Regexp(t, option, string(readme))
	}
	assert.Zero(t, s.runOptions.MaxAttempts)
	assert.Equal(t, time.Hour, s.runOptions.MaxOutage)
	assert.Empty(t, s.runOptions.DeadLetterTopic)
	assert.Empty(t, s.listen)
	assert.False(t, s.service.StartFull)
	assert.False(t, s.service.FixedRate)
	assert.Zero(t, s.service.MaxHeaderBytes)

	other, _, err := parseForwardWith(forwardFlags)
	require.NoError(t, err)
	assert.NotEqual(t, s.id, other.id)
}

func TestForwardFlagsOverrideEnvironmentVariables(t *testing.T) {
	s, tool, err := parseForwardWith("-concurrency 3 -exactly-once=false",
		"MARSHAL_BROKERS=localhost:1", "MARSHAL_GROUP=billing", "MARSHAL_TOPIC=b, a,b", "MARSHAL_URL=https://localhost/in\n", "MARSHAL_ID=pod-1",
		"MARSHAL_CONCURRENCY=not read", "MARSHAL_EXACTLY_ONCE=true", "MARSHAL_DEAD_LETTER_TOPIC=dlq", "MARSHAL_LOG_TOPIC=coordination",
		"MARSHAL_ORDER=partition", "MARSHAL_START=2026-01-31T08:00:00Z", "MARSHAL_REQUEST_TIMEOUT=2 min", "MARSHAL_RATE=0.5", "MARSHAL_MAX_ATTEMPTS=")
	require.NoError(t, err)
	assert.Equal(t, []string{"a", "b"}, s.topics)
	assert.Equal(t, "pod-1", s.id)
	assert.Equal(t, "https://localhost/in", s.service.URL.String())
	assert.Equal(t, "coordination", *tool.topic)
	assert.Equal(t, marshal.RunOptions{
		Concurrency: 3, Order: marshal.OrderByPartition, MaxAttempts: 5, MaxOutage: time.Hour, RateLimit: 0.5, DeadLetterTopic: "dlq",
	}, s.runOptions)
	assert.Equal(t, marshal.ConsumerOptions{
		StartOffset: marshal.StartAt(time.Date(2026, 1, 31, 8, 0, 0, 0, time.UTC)), DrainTimeout: 125 * time.Second,
		IsolationLevel: sarama.ReadCommitted,
	}, s.consumerOptions)

	s, _, err = parseForwardWith(forwardFlags, "MARSHAL_CONCURRENCY=256", "MARSHAL_MAX_HEADER_BYTES=4096", "MARSHAL_ADAPT_RATE=off")
	require.NoError(t, err)
	assert.True(t, s.service.StartFull)
	assert.True(t, s.service.FixedRate)
	assert.Equal(t, 4096, s.service.MaxHeaderBytes)

	_, _, err = parseForwardWith(forwardFlags, "MARSHAL_MAX_OUTAGE=30")
	assert.ErrorContains(t, err, "MARSHAL_MAX_OUTAGE: -max-outage")
}

func TestOnlyForwardReadsGroupFromEnvironment(t *testing.T) {
	simulate(t, func(t *testing.T) {
		t.Setenv("MARSHAL_GROUP", "billing")
		code, _, errs := runCommand(t, "why", "-brokers", testenv.RefusingAddr(t))
		assert.Equal(t, 2, code)
		assert.Contains(t, errs, "-group is required")
	})
}

func TestForwardRefusesBadFlags(t *testing.T) {
	const connection = "-brokers localhost:9092 -group billing "
	for args, says := range map[string]string{
		connection + "-topic orders":                                  "-url is required",
		connection + "-topic , -url http://localhost":                 `-topic "," names no topic`,
		connection + "-topic a/b -url http://localhost":               `-topic "a/b"`,
		connection + "-topic orders -url localhost:8080":              "-url: use an http or https URL",
		connection + "-topic orders -url http://a:secret%zz@host":     "-url: use an http or https URL",
		connection + "-topic orders -url http://a:secret@host:99999/": "-url: the port",
		forwardFlags + "-order random":                                "-order",
		forwardFlags + "-start sometime":                              "-start",
		forwardFlags + "-concurrency 0":                               "-concurrency 0",
		forwardFlags + "-request-timeout 0s":                          "-request-timeout",
		forwardFlags + "-request-timeout 1h":                          "-request-timeout",
		forwardFlags + "-max-attempts -1":                             "-max-attempts",
		forwardFlags + "-max-header-bytes -1":                         "-max-header-bytes",
		forwardFlags + "-max-outage -1s":                              "-max-outage",
		forwardFlags + "-rate NaN":                                    "-rate",
		forwardFlags + "-content-type json":                           "-content-type",
		forwardFlags + "-exactly-once":                                "needs -output-topic",
		forwardFlags + "-output-topic orders":                         "-topic and -output-topic both name orders",
		forwardFlags + "-output-topic __marshal":                      "-log-topic and -output-topic",
		forwardFlags + "-output-topic a,b":                            `-output-topic "a,b"`,
		forwardFlags + "-dead-letter-topic orders":                    "-topic and -dead-letter-topic",
		forwardFlags + "-header-file missing":                         "-header-file",
	} {
		_, _, err := parseForwardWith(args)
		require.ErrorAs(t, err, new(*usageError), args)
		assert.ErrorContains(t, err, says, args)
		assert.NotContains(t, err.Error(), "secret")
	}
}

// forwarder is a forward command that runs in this process.
type forwarder struct {
	stderr *sharedWriter
	signal func()            // has the effect of SIGTERM
	stop   func() (code int) // calls signal, and waits for the command to exit
}

func startForwarder(t *testing.T, args ...string) *forwarder {
	return startForwarderIn(commandContext(t), t, args...)
}

// startForwarderIn is like startForwarder, but uses the network of ctx.
func startForwarderIn(ctx context.Context, t *testing.T, args ...string) *forwarder {
	ctx, cancel := context.WithCancel(ctx)
	w, code := &forwarder{stderr: &sharedWriter{w: new(bytes.Buffer)}, signal: cancel}, make(chan int, 1)
	go func() { code <- run(ctx, append([]string{"forward"}, args...), io.Discard, w.stderr) }()
	w.stop = sync.OnceValue(func() int { cancel(); return <-code })
	t.Cleanup(func() {
		if w.stop(); t.Failed() {
			t.Log(w.log())
		}
	})
	return w
}

func (w *forwarder) log() string {
	w.stderr.mu.Lock()
	defer w.stderr.mu.Unlock()
	return w.stderr.w.(*bytes.Buffer).String()
}

// forward starts an HTTP service, and a forwarder that posts the fleet's 120 messages to it.
func (f *fleet) forward(service http.HandlerFunc, args ...string) *forwarder {
	return startForwarder(f.t, append(args, "-brokers", f.Addrs()[0], "-group", "orders", "-topic", "orders", "-url", f.serve(service))...)
}

// serve starts an HTTP service, and returns its URL.
func (f *fleet) serve(service http.HandlerFunc) string {
	listener, err := memnet.Of(f.t).Listen("tcp", "127.0.0.1:0")
	require.NoError(f.t, err)
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: service}}
	server.Start()
	f.t.Cleanup(server.Close)
	return server.URL + "/in?key=secret"
}

// waitForWhy waits until the output of marshal why contains text, and returns that output.
func (f *fleet) waitForWhy(text string) (out string) {
	f.t.Helper()
	require.EventuallyWithT(f.t, func(t *assert.CollectT) {
		_, out, _ = f.command("why", "-group", "orders")
		assert.Contains(t, out, text)
	}, 3*patience, 200*time.Millisecond)
	return out
}

func (f *fleet) endOffset(topic string) int64 {
	_, end, err := f.Offsets(topic, 0)
	assert.NoError(f.t, err)
	return end
}

func TestForwardWritesRepliesAndDeadLettersAndReplays(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t, testutil.WithTopic("invoices", 1), testutil.WithTopic("dlq", 1))
		w := f.forward(func(w http.ResponseWriter, r *http.Request) {
			switch place := r.Header.Get("Marshal-Partition") + "/" + r.Header.Get("Marshal-Offset"); {
			case place == "0/3" && r.Header.Get("Marshal-Replay") == "":
				http.Error(w, "no such customer", http.StatusUnprocessableEntity)
			case place == "0/4" && r.Header.Get("Marshal-Attempt") == "1":
				w.WriteHeader(http.StatusInternalServerError)
			case strings.HasPrefix(place, "0/"):
				fmt.Fprint(w, "invoice ", place)
			}
		}, "-output-topic", "invoices", "-dead-letter-topic", "dlq", "-listen", "127.0.0.1:0", "-o", "json")
		f.waitFor("the replies and the dead letter", func() bool { return f.endOffset("invoices") == 19 && f.endOffset("dlq") == 1 })

		probes := regexp.MustCompile(`"address":"([^"]+)"`).FindStringSubmatch(w.log())
		require.NotNil(t, probes)
		for _, path := range []string{"/live", "/ready"} {
			status, _ := get(t, probes[1], path)
			assert.Equal(t, http.StatusOK, status, path)
		}

		f.waitForWhy("Dead letters: 1 waiting")
		_, out, _ := f.command("deadletters", "-group", "orders")
		assert.Contains(t, out, `422 Unprocessable Entity: "no such customer"`)
		code, _, errs := f.command("replay", "-group", "orders")
		require.Zero(t, code, errs)
		assert.EqualValues(t, 20, f.endOffset("invoices"))

		require.Zero(t, w.stop())
		assert.NotContains(t, w.log(), "secret")
		type line struct {
			Msg          string
			Handled      int
			DeadLettered int `json:"dead_lettered"`
		}
		var lines []line
		for text := range strings.Lines(w.log()) {
			var l line
			require.NoError(t, json.Unmarshal([]byte(text), &l), text)
			lines = append(lines, l)
		}
		assert.Equal(t, "forwarding messages", lines[0].Msg)
		assert.True(t, slices.Contains(lines, line{"stopped forwarding", 120, 1}))
	})
}

func TestForwardMakesADeadLetterOfAMessageThatAlwaysGetsPHPsFatalError(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t, testutil.WithTopic("invoices", 1), testutil.WithTopic("dlq", 1))
		var attempts atomic.Int64
		w := f.forward(func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Marshal-Partition") == "0" && r.Header.Get("Marshal-Offset") == "3" {
				attempts.Add(1)
				fmt.Fprint(w, "\nFatal error: Uncaught Exception: wrong password secret in /srv/a.php on line 1\n")
			}
		}, "-output-topic", "invoices", "-dead-letter-topic", "dlq", "-max-outage", "0s", "-listen", "127.0.0.1:0", "-o", "json", "-v")
		why := f.waitForWhy("Dead letters: 1 waiting")
		assert.EqualValues(t, 5, attempts.Load())
		assert.Zero(t, f.endOffset("invoices"))

		_, letters, _ := f.command("deadletters", "-group", "orders", "-json")
		assert.Contains(t, letters, "the service returned 200 OK with PHP's fatal error in the page; turn display_errors off")
		_, coordination, _ := f.command("log", "-group", "orders", "-all", "-o", "json")
		assert.NotRegexp(t, "secret|Uncaught", w.log()+why+letters+coordination)

		_, metrics := get(t, regexp.MustCompile(`"address":"([^"]+)"`).FindStringSubmatch(w.log())[1], "/metrics")
		for _, count := range []string{`status="200"} 119`, `status="500"} 0`, `status="broken"} 5`} {
			assert.Contains(t, metrics, count+"\n")
		}
	})
}

func TestForwardRetries401UntilTheHeaderFileHasTheRightCredential(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f, path := newFleet(t, testutil.WithTopic("dlq", 1)), filepath.Join(t.TempDir(), "headers")
		require.NoError(t, os.WriteFile(path, []byte("Authorization: Bearer old-secret\n"), 0o600))
		var accepted atomic.Int64
		w := f.forward(func(w http.ResponseWriter, r *http.Request) {
			if got := r.Header.Get("Authorization"); got != "Bearer new-secret" {
				http.Error(w, "expired: "+got, http.StatusUnauthorized)
				return
			}
			accepted.Add(1)
		}, "-header-file", path, "-dead-letter-topic", "dlq", "-max-attempts", "1", "-max-outage", "0s", "-v")

		why := f.waitForWhy("401 Unauthorized: messages have waited")
		assert.Contains(t, why, "ERROR postponed: group")
		assert.Empty(t, forwardingtest.LibraryWords(why))
		assert.Contains(t, w.log(), "probably a wrong URL or credential")

		require.NoError(t, os.WriteFile(path, []byte("Authorization: Bearer new-secret\n"), 0o600))
		require.Eventually(t, func() bool { return accepted.Load() == 120 }, 3*patience, 5*time.Millisecond)
		assert.Zero(t, f.endOffset("dlq"))
		assert.NotContains(t, w.log(), "secret")
	})
}

func TestForwardWarnsAtStartWithoutDeadLetterTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		w := f.forward(func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Marshal-Partition") == "2" && r.Header.Get("Marshal-Offset") == "7" {
				w.WriteHeader(http.StatusBadRequest)
			}
		}, "-rate", "1000")
		f.waitForWhy("ERROR blocked: orders/2")
		first, _, _ := strings.Cut(w.log(), "\n")
		assert.Contains(t, first, "no dead-letter topic, so a bad message blocks its key")
		f.waitFor("a line of progress", func() bool { return strings.Contains(w.log(), "msg=progress") })
		assert.Regexp(t, `msg=progress concurrency_limit=[1-9]\d* .* rate_limit=1000 `, w.log())
		assert.Zero(t, w.stop())
		assert.Regexp(t, `msg="stopped forwarding" .*handled=119 `, w.log())
	})
}

func TestForwardWarnsOfATinyMaxOutageInItsOwnTerms(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		w := f.forward(func(http.ResponseWriter, *http.Request) {}, "-max-outage", "30ns")
		f.waitFor("a line of progress", func() bool { return strings.Contains(w.log(), "msg=progress") })
		assert.Contains(t, w.log(), "-max-outage is 30ns; check the unit")
		assert.NotContains(t, w.log(), "MaxOutage")
	})
}

func TestForwardSuggestsFlagsForIgnoredProperties(t *testing.T) {
	simulate(t, func(t *testing.T) {
		var properties strings.Builder
		for name := range strings.FieldsSeq(`auto.offset.reset enable.auto.commit auto.commit.interval.ms group.id group.instance.id session.timeout.ms
		max.poll.interval.ms max.poll.records partition.assignment.strategy topic.blacklist exclude.internal.topics enable.partition.eof
		interceptor.classes partitioner.class transactional.id transaction.timeout.ms buffer.memory value.serializer`) {
			fmt.Fprintf(&properties, "%s=1\n", name)
		}
		path := filepath.Join(t.TempDir(), "client.properties")
		require.NoError(t, os.WriteFile(path, []byte(properties.String()), 0o600))
		_, _, log := runCommand(t, "forward", "-brokers", testenv.RefusingAddr(t), "-config", path, "-timeout", "50ms",
			"-group", "g", "-topic", "orders", "-url", "http://"+testenv.RefusingAddr(t))
		assert.Contains(t, log, "group.id (use -group)")
		assert.Contains(t, log, "transactional.id (use -exactly-once")
		assert.Empty(t, forwardingtest.LibraryWords(log))
	})
}

func TestForwardDrainsWhileTheServiceStops(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f, stopping := newFleet(t, testutil.WithTopic("dlq", 1)), make(chan struct{})
		var requests atomic.Int64
		w := f.forward(func(_ http.ResponseWriter, r *http.Request) {
			requests.Add(1)
			<-stopping
			if r.Header.Get("Marshal-Partition") != "0" {
				panic(http.ErrAbortHandler)
			}
		}, "-order", "partition", "-dead-letter-topic", "dlq", "-max-attempts", "1", "-max-outage", "0s")
		release := sync.OnceFunc(func() { close(stopping) })
		defer release()
		f.waitFor("a request for each partition", func() bool { return requests.Load() == 6 })

		w.signal()
		release()
		assert.Zero(t, w.stop())
		assert.Zero(t, f.endOffset("dlq"))
		for partition := range int32(6) {
			committed, _, err := f.Committed("orders", "orders", partition)
			require.NoError(t, err)
			assert.Equal(t, partition == 0, committed > 0, "partition %d", partition)
		}
	})
}

// The exit code is 3 when the connection attempt times out, and 0 if a signal comes first.
func TestForwardExitCodesWhenKafkaIsUnreachable(t *testing.T) {
	simulate(t, func(t *testing.T) {
		args := []string{"-brokers", testenv.RefusingAddr(t), "-group", "g", "-topic", "orders", "-url", "http://" + testenv.RefusingAddr(t)}
		assert.Zero(t, startForwarder(t, args...).stop(), "a signal while the forwarder connects should give exit code 0")
		code, _, errs := runCommand(t, append([]string{"forward", "-timeout", "100ms"}, args...)...)
		assert.Equal(t, 3, code)
		assert.Contains(t, errs, "cannot connect to")
	})
}

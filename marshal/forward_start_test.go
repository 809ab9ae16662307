package main

import (
	"encoding/json"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestForwardParsesStartFlag(t *testing.T) {
	for value, want := range map[string]marshal.StartOffset{"EARLIEST": marshal.StartEarliest, "Latest": marshal.StartLatest} {
		s, _, err := parseForwardWith(forwardFlags + "-start " + value)
		require.NoError(t, err)
		assert.Equal(t, want, s.consumerOptions.StartOffset)
	}
	for value, ambiguous := range map[string]bool{"0": true, "+0": true, "-0": true, "00": true, "0.0": true, `"0"`: true, "0s": false, "now": false} {
		s, _, err := parseForwardWith(forwardFlags, "MARSHAL_START="+value)
		require.NoError(t, err)
		assert.Equal(t, ambiguous, s.startsAtZero, value)
		assert.Equal(t, ambiguous, s.consumerOptions.StartOffset == marshal.StartEarliest, value)
	}
}

// The flag -start 0 is ambiguous. Once every partition has a committed offset, it only causes a warning.
func TestForwardRefusesStartZeroIfAPartitionHasNoCommittedOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		client, err := kafka.Dial(timeoutContext(t), "test", f.Addrs(), f.Config("test"))
		require.NoError(t, err)
		defer client.Close()
		for p := range int32(6) {
			code, _, errs := f.command("forward", "-group", "orders", "-topic", "orders", "-url", "http://localhost:1", "-start", "0")
			require.Equal(t, 2, code, errs)
			assert.Contains(t, errs, "write earliest to read the backlog, or 0s to skip it. Group orders has no committed offset for "+keyName("orders", p))
			require.NoError(t, client.CommitOffsets(timeoutContext(t), "orders", []kafka.Committed{{Topic: "orders", Partition: p, Offset: 15}}))
		}
		var posted atomic.Int32
		w := f.forward(func(http.ResponseWriter, *http.Request) { posted.Add(1) }, "-start", "0")
		f.waitFor("the messages after the committed offsets", func() bool { return posted.Load() == 30 })
		assert.Zero(t, w.stop())
		assert.Contains(t, w.log(), `level=warning msg="-start 0 is ambiguous`)
	})
}

func TestForwardKeepsWhiteSpaceInAGroupNameOnlyIfThatGroupExists(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		client, err := kafka.Dial(timeoutContext(t), "test", f.Addrs(), f.Config("test"))
		require.NoError(t, err)
		defer client.Close()
		require.NoError(t, client.CommitOffsets(timeoutContext(t), "old ", []kafka.Committed{{Topic: "orders", Offset: 15}}))
		for typed, joined := range map[string]string{"old ": `group="old "`, "new\n": "group=new "} {
			w := startForwarder(t, "-brokers", f.Addrs()[0], "-group", typed, "-topic", "orders", "-url", "http://"+testenv.RefusingAddr(t))
			f.waitFor("the forwarder joins with "+joined, func() bool { return strings.Contains(w.log(), "event=MemberJoined "+joined) })
		}
	})
}

// ACLs allow a worker to ask only for the coordinator of its own group.
func TestForwardAsksWithItsOwnGroupWhetherANewClusterIsComplete(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		k := f.Kfake()
		k.ControlKey(int16(kmsg.FindCoordinator), func(r kmsg.Request) (kmsg.Response, error, bool) {
			k.KeepControl()
			resp := r.ResponseKind().(*kmsg.FindCoordinatorResponse)
			resp.ErrorCode = kerr.GroupAuthorizationFailed.Code
			if r.(*kmsg.FindCoordinatorRequest).CoordinatorKey == "orders" {
				resp.ErrorCode = kerr.CoordinatorNotAvailable.Code
			}
			return resp, nil, true
		})
		code, _, errs := f.command("forward", "-group", "orders", "-topic", "orders", "-url", "http://localhost:1")
		assert.NotZero(t, code)
		assert.Contains(t, errs, "some brokers are not up yet")
		assert.Nil(t, k.TopicInfo(marshal.MarshalTopic))
	})
}

func TestForwardLogsItsSettingsAndWarnings(t *testing.T) {
	simulate(t, func(t *testing.T) {
		t.Setenv("MARSHAL_DEAD_LETTER_TOPICS", "secret")
		t.Setenv("MARSHAL_ID", `"pod-1"`)
		f := newFleet(t, testutil.WithTopic("invoices", 1))
		headers := tempFile(t, "Authorization: Bearer secret\n")
		w := f.forward(func(http.ResponseWriter, *http.Request) {},
			"-o", "json", "-lease", "20s", "-rate", "60000/min", "-output-topic", "invoice", "-exactly-once", "-header-file", headers)
		f.waitFor("the warning", func() bool {
			return strings.Contains(w.log(), `output topic invoice is not available, so replies will block their keys: `+
				`it is missing: create it or correct -output-topic; did you mean \"invoices\"?`)
		})
		_, state, _ := f.command("state", "-group", "orders")
		assert.Regexp(t, `"pod-1" .* 20s `, state)
		require.Zero(t, w.stop())

		assert.Contains(t, w.log(), "MARSHAL_DEAD_LETTER_TOPICS sets no flag; did you mean MARSHAL_DEAD_LETTER_TOPIC?")
		assert.Contains(t, w.log(), "MARSHAL_ID has quotes")
		assert.NotContains(t, w.log(), "secret")
		var settings map[string]json.RawMessage
		for line := range strings.Lines(w.log()) {
			require.True(t, json.Valid([]byte(line)), line)
			if strings.Contains(line, "forwarding messages") {
				require.NoError(t, json.Unmarshal([]byte(line), &settings))
			}
		}
		for _, name := range flagsOf(t, "forward").flagNames() {
			if !slices.Contains([]string{"id", "topic", "o", "v", "config", "dead-letter-topic", "listen"}, name) { // these flags are logged under another name, only affect the log, or are not set
				assert.Contains(t, settings, strings.ReplaceAll(name, "-", "_"))
			}
		}
		for name, want := range map[string]string{
			"group": `"orders"`, "topics": `"orders"`, "brokers": `"` + f.Addrs()[0] + `"`, "security": `"none"`, "start": `"earliest"`, "order": `"key"`,
			"lease": `"20s"`, "rate": "1000", "concurrency": "256", "output_topic": `"invoice"`, "exactly_once": "true", "read_committed": "true",
		} {
			assert.Equal(t, want, string(settings[name]), name)
		}
	})
}

func TestForwardChoosesTheIsolationLevel(t *testing.T) {
	const once = "-exactly-once -output-topic out "
	config := "-config " + tempFile(t, "isolation.level=read_committed\n") + " "
	off := "-config " + tempFile(t, "isolation.level=read_uncommitted\n") + " "
	silent := "-config " + tempFile(t, "client.id=a\n") + " "
	for args, committed := range map[string]bool{
		"": true, "-read-committed": true, "-read-committed=false": false, once: true, silent: true,
		config: true, config + "-read-committed=false": false,
		off: false, off + "-read-committed": true, off + once: true,
	} {
		s, tool, err := parseForwardWith(forwardFlags + args)
		require.NoError(t, err, args)
		assert.Equal(t, committed, s.consumerOptions.IsolationLevel == sarama.ReadCommitted, args)
		assert.Equal(t, marshal.LeaseTTL, s.lease)
		if !committed && tool.sarama != nil {
			assert.Equal(t, sarama.ReadUncommitted, tool.sarama.Consumer.IsolationLevel, "the file would override %s", args)
		}
	}
	s, _, err := parseForwardWith(forwardFlags, "MARSHAL_READ_COMMITTED=false")
	require.NoError(t, err)
	assert.Equal(t, sarama.ReadUncommitted, s.consumerOptions.IsolationLevel)
	_, _, err = parseForwardWith(forwardFlags + once + "-read-committed=false")
	assert.ErrorContains(t, err, "cannot be combined")
}

func TestForwardPostsNoAbortedRecord(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		producer := f.transactor()
		defer producer.Close()
		for _, end := range []kgo.TransactionEndTry{kgo.TryAbort, kgo.TryCommit} {
			require.NoError(t, producer.BeginTransaction())
			require.NoError(t, producer.ProduceSync(timeoutContext(t), &kgo.Record{Topic: "orders", Key: []byte("transaction")}).FirstErr())
			require.NoError(t, producer.EndTransaction(timeoutContext(t), end))
		}
		offsets := make(chan string, 2)
		f.forward(func(_ http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Marshal-Key") == "transaction" {
				offsets <- r.Header.Get("Marshal-Offset")
			}
		})
		select {
		case first := <-offsets:
			assert.Equal(t, "22", first, "offset 20 was aborted, and 21 is its transaction marker")
		case <-time.After(patience):
			t.Fatal("the committed record was not posted")
		}
	})
}

func TestWhyExplainsThatAForwarderWaitsForAnOpenTransaction(t *testing.T) {
	for name, busy := range map[string]bool{"idle": false, "busy with another partition": true} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				f := newFleet(t)
				producer := f.transactor()
				defer producer.Close()
				begin := func() {
					require.NoError(t, producer.BeginTransaction())
					require.NoError(t, producer.ProduceSync(timeoutContext(t), &kgo.Record{Topic: "orders"}).FirstErr())
				}
				begin()
				require.NoError(t, producer.EndTransaction(timeoutContext(t), kgo.TryAbort)) // offsets 20 and 21
				begin()
				var posted atomic.Int32
				w := f.forward(func(_ http.ResponseWriter, r *http.Request) {
					if posted.Add(1); busy && r.Header.Get("Marshal-Partition") == "1" && r.Header.Get("Marshal-Offset") == "19" {
						time.Sleep(25 * time.Second)
					}
				}, "-listen", "127.0.0.1:0", "-o", "json")
				why := func() string {
					_, out, _ := f.command("why", "-group", "orders", "-topic", "orders", "-partition", "0")
					return out
				}
				time.Sleep(20 * time.Second)
				assert.Regexp(t, `(?s)ERROR stuck.*behind an open transaction that begins at offset 22.*producer commits or aborts`, why())
				assert.EqualValues(t, 120, posted.Load())
				lag := map[bool]string{false: "1", true: "2"}[busy]
				assert.Contains(t, w.log(), `"lag":`+lag+",")
				_, metrics := get(t, regexp.MustCompile(`"address":"([^"]+)"`).FindStringSubmatch(w.log())[1], "/metrics")
				assert.Regexp(t, `(?s)\nmarshal_lag_messages\S* `+lag+`\n.*\nmarshal_unfinished_messages\S* `+lag+`\n`, metrics)

				require.NoError(t, producer.EndTransaction(timeoutContext(t), kgo.TryAbort))
				time.Sleep(10 * time.Second)
				assert.NotRegexp(t, "ERROR|WARNING", why())
				_, state, _ := f.command("state", "-group", "orders", "-o", "json")
				assert.NotRegexp(t, `"lag":[1-9]`, state, "aborted records should leave no lag")
				assert.EqualValues(t, 120, posted.Load())
			})
		})
	}
}

func TestForwardResumesAfterASeekToTheEndDuringATransaction(t *testing.T) {
	for flag, want := range map[string]int32{"-read-committed": 2, "-read-committed=false": 1} {
		t.Run(flag, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				f := newFleet(t)
				producer := f.transactor()
				defer producer.Close()
				produce := func() {
					require.NoError(t, producer.ProduceSync(timeoutContext(t), &kgo.Record{Topic: "orders"}).FirstErr())
				}
				require.NoError(t, producer.BeginTransaction())
				produce()
				var posted atomic.Int32
				f.forward(func(http.ResponseWriter, *http.Request) { posted.Add(1) })
				time.Sleep(5 * time.Second)
				code, _, errs := f.command("seek", "-group", "orders", "-topic", "orders", "-partition", "0", "-latest", flag)
				require.Zero(t, code, errs)
				produce()
				assert.Contains(t, f.waitForWhy("ERROR stuck: orders/0"), "open transaction that begins at offset 20")
				assert.EqualValues(t, 120, posted.Load())

				require.NoError(t, producer.EndTransaction(timeoutContext(t), kgo.TryCommit))
				time.Sleep(5 * time.Second)
				assert.Equal(t, 120+want, posted.Load())
			})
		})
	}
}

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// deadLetterGroup is the group "orders" with one worker, which runs a handler on partition 0 of the
// topic "orders". The handler always rejects the value "poison", and rejects "bug" until fixed is set.
type deadLetterGroup struct {
	*fleet
	options marshal.RunOptions
	fixed   atomic.Bool
	member  *marshal.Marshaler
	stop    func()

	mu       sync.Mutex
	replayed []int64 // the offsets that were handled as replays
}

func newDeadLetterGroup(t *testing.T, options marshal.RunOptions) *deadLetterGroup {
	cluster := testutil.NewCluster(t, testutil.WithTopic("orders", 1), testutil.WithTopic("dead", 2))
	s := &deadLetterGroup{fleet: &fleet{t, cluster}, options: options}
	s.start()
	return s
}

func (s *deadLetterGroup) start() {
	m, err := marshal.NewMarshaler("w1", "orders", s.Addrs(), s.network(), marshal.WithLogger(testutil.Logger(s.t)), marshal.WithLease(2*fleetTTL, 0))
	require.NoError(s.t, err)
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond})
	require.NoError(s.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(s.t, c.Run(ctx, s.handle, s.options)) })
	s.member, s.stop = m, func() { cancel(); running.Wait(); m.Terminate() }
	s.t.Cleanup(s.stop)
}

func (s *deadLetterGroup) handle(ctx context.Context, m *marshal.Message) error {
	if value := string(m.Value); value == "poison" {
		return marshal.Permanent(errors.New("invalid\x1b[2J order"))
	} else if value == "bug" && !s.fixed.Load() {
		return marshal.Permanent(fmt.Errorf("order %d not found", m.Offset))
	}
	if marshal.IsReplay(ctx) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.replayed = append(s.replayed, m.Offset)
	}
	return nil
}

// takeReplayed returns the offsets that were replayed since the last call, sorted.
func (s *deadLetterGroup) takeReplayed() (offsets []int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	offsets, s.replayed = s.replayed, nil
	slices.Sort(offsets)
	return offsets
}

// produce writes messages given as key=value.
func (s *deadLetterGroup) produce(messages string) {
	for m := range strings.FieldsSeq(messages) {
		key, value, _ := strings.Cut(m, "=")
		_, err := s.Produce("orders", 0, testutil.Message{Key: []byte(key), Value: []byte(value)})
		require.NoError(s.t, err)
	}
}

func (s *deadLetterGroup) waitForCommit(next int64) {
	s.t.Helper()
	s.waitFor(fmt.Sprint("the group has committed offset ", next), func() bool {
		keys := s.member.State().Keys
		return len(keys) == 1 && keys[0].Next == next
	})
}

// fails runs a command on the group "orders", requires the given exit code, and returns its stdout and stderr.
func (s *deadLetterGroup) fails(code int, line string) string {
	s.t.Helper()
	got, out, errs := s.command(strings.Fields(line + " -group orders")...)
	s.t.Logf("$ marshal %s\n%s%s", line, out, errs)
	require.Equal(s.t, code, got)
	return out + errs
}

// export returns the dead letters that marshal deadletters -json prints.
func (s *deadLetterGroup) export(flags string) (letters []letterJSON) {
	s.t.Helper()
	for line := range strings.Lines(s.succeeds("deadletters -json " + flags)) {
		var l letterJSON
		require.NoError(s.t, json.Unmarshal([]byte(line), &l))
		letters = append(letters, l)
	}
	return letters
}

func TestReplayRedeliversDeadLettersOnceAfterAFix(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		s.produce("a=bug b=bug c=bug d=bug e=bug e=bug p=poison a=ok")
		s.waitForCommit(8)
		out := s.succeeds("deadletters")
		assert.Regexp(t, `^Group orders has 7 waiting dead letters.\n\nCOUNT +OLDEST +NEWEST +EXAMPLE +ERROR
6 +\S+ ago +\S+ ago +orders/0 offset \d +order \* not found
1 +\S+ ago +\S+ ago +orders/0 offset 6 +invalid\\x1b\[2J order
\n.*marshal replay -n -group orders -brokers `, out)

		s.stop()
		s.fixed.Store(true)
		before := s.countRecords()
		assert.Regexp(t, `would replay 7 of 7 dead letters.*\n  1 superseded: `, s.succeeds("replay -n"))
		assert.Contains(t, s.succeeds(`replay -n -error order*found -no-superseded`), "would replay 5 of 7 ")
		assert.Equal(t, before, s.countRecords(), "a dry run should write nothing")
		s.start()

		assert.Contains(t, s.succeeds("replay -key b"), "Replayed 1 of 7 dead letters")
		assert.Equal(t, []int64{1}, s.takeReplayed())
		out = s.succeeds("replay -no-superseded")
		assert.Regexp(t, `Replayed 5 of 6 .*\n  4 handled\n  1 failed again.*\n  1 superseded.*left out\n`, out)
		assert.NotContains(t, out, "discard", "a discard should not be suggested: it would match the superseded message as well as the one that failed again")
		assert.Equal(t, []int64{2, 3, 4, 5}, s.takeReplayed())
		assert.Contains(t, s.succeeds("deadletters"), "has 2 waiting dead letters")

		assert.Contains(t, s.succeeds("replay -topic orders -partition 0 -offset 0"), "Replayed 1 of 1 message")
		assert.Equal(t, []int64{0}, s.takeReplayed())
		assert.Contains(t, s.succeeds("replay -error found"), "Nothing to do")
		var report replayReport
		require.NoError(t, json.Unmarshal([]byte(s.succeeds("replay -json -by ops")), &report))
		assert.Equal(t, marshal.ReplayResult{
			By: "ops", Selected: 1, FailedAgain: 1, Superseded: -1, NotReplayed: []marshal.UnreplayedMessage{}, Partitions: []marshal.ControlledPartition{},
		}, report.ReplayResult)
		assert.Empty(t, s.takeReplayed())

		letters := s.export("")
		require.Len(t, letters, 1)
		assert.Equal(t, "poison", string(letters[0].Value))
		assert.EqualValues(t, 6, letters[0].Source.Offset)
		_, end, err := s.Offsets("orders", 0)
		require.NoError(t, err)
		assert.EqualValues(t, 8, end, "a replay should write nothing to the source topic")
	})
}

func TestReplayReportsMessagesOfATruncatedOrRecreatedTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		s.produce("a=bug b=bug c=bug")
		s.waitForCommit(3)
		s.fixed.Store(true)
		require.NoError(t, s.DeleteRecords("orders", 0, 1))
		s.succeeds("replay -key c")
		assert.Equal(t, []int64{2}, s.takeReplayed())

		s.stop()
		require.NoError(t, s.RecreateTopic("orders", 1, nil))
		s.produce("a=new b=new c=new d=new")
		s.start()
		s.waitForCommit(4)
		assert.Regexp(t, `would replay 0 of 2 .*\n  2 differ`, s.succeeds("replay -n"))
		assert.Regexp(t, `(?s)Replayed 0 of 2 .*orders/0 offset 1 \((differs|gone)\).*marshal deadletters -json -group orders`, s.fails(1, "replay"))
		s.fails(1, "replay -topic orders -partition 0 -offset 1")
		assert.Empty(t, s.takeReplayed())
		letters := s.export("-key b")
		require.Len(t, letters, 1)
		assert.Equal(t, "bug", string(letters[0].Value))
	})
}

func TestReplayOfAForwardersDeadLetterIsNotSupersededByAnAbortedRecord(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := &fleet{t, testutil.NewCluster(t, testutil.WithTopic("orders", 1), testutil.WithTopic("dead", 1))}
		s := &deadLetterGroup{fleet: f}
		s.produce("aborted=bug open=bug committed=bug")
		producer := f.transactor()
		defer producer.Close()
		begin := func(key string) {
			require.NoError(t, producer.BeginTransaction())
			require.NoError(t, producer.ProduceSync(timeoutContext(t), &kgo.Record{Topic: "orders", Key: []byte(key)}).FirstErr())
		}
		begin("aborted")
		require.NoError(t, producer.EndTransaction(timeoutContext(t), kgo.TryAbort))
		begin("committed")
		require.NoError(t, producer.EndTransaction(timeoutContext(t), kgo.TryCommit))
		begin("open")
		start := func() *forwarder {
			return f.forward(func(w http.ResponseWriter, r *http.Request) {
				if r.ContentLength > 0 && r.Header.Get("Marshal-Replay") == "" {
					w.WriteHeader(http.StatusUnprocessableEntity)
				}
			}, "-dead-letter-topic", "dead")
		}
		w := start()
		f.waitFor("the dead letters", func() bool { return f.endOffset("dead") == 3 })
		require.Zero(t, w.stop())
		assert.Regexp(t, `(?s)1 superseded of 3 .*offset 2 +offset 5`, s.succeeds("deadletters -superseded"), "the group is stopped")

		start()
		time.Sleep(time.Second)
		assert.Regexp(t, `"handled":2,.*"omitted":1,`, s.succeeds("replay -no-superseded -o json"))
	})
}

// The group reads uncommitted records.
func TestReplayComparesWhatTheGroupHasReadOfTransactions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		s.produce("before=bug")
		producer := s.transactor()
		defer producer.Close()
		begin := func(key string) {
			require.NoError(t, producer.BeginTransaction())
			require.NoError(t, producer.ProduceSync(timeoutContext(t), &kgo.Record{Topic: "orders", Key: []byte(key), Value: []byte("bug")}).FirstErr())
		}
		begin("aborted")
		require.NoError(t, producer.EndTransaction(timeoutContext(t), kgo.TryAbort))
		begin("open")
		s.produce("before=ok behind=bug behind=ok")
		s.waitForCommit(7)
		s.fixed.Store(true)
		assert.Regexp(t, `"handled":2,.*"omitted":2,`, s.succeeds("replay -no-superseded -o json"))
		assert.Equal(t, []int64{1, 3}, s.takeReplayed())
	})
}

func TestReplayUndoesASkip(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{})
		s.produce("a=ok b=bug c=ok")
		s.waitForCommit(1)
		s.succeeds("skip -topic orders -partition 0 -offset 1")
		s.waitForCommit(3)
		s.fixed.Store(true)
		assert.Contains(t, s.succeeds("replay -topic orders -partition 0 -offset 1 -n"), "would replay 1 of 1 message")
		assert.Contains(t, s.succeeds("replay -topic orders -partition 0 -offset 1"), "1 handled")
		assert.Equal(t, []int64{1}, s.takeReplayed())
		assert.Contains(t, s.fails(1, "deadletters"), "name it with -dead-letter-topic")
		assert.Contains(t, s.fails(1, "replay"), "name it with -dead-letter-topic")
	})
}

func TestAnInterruptedReplayContinuesAndIsNotRepeated(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		s.produce("a=bug b=bug")
		s.waitForCommit(2)
		s.stop()
		s.fixed.Store(true)

		ctx, cancel := context.WithCancel(timeoutContext(t))
		defer cancel()
		var out strings.Builder
		stderr := &watchingWriter{text: "wait for an owner", found: cancel}
		assert.Equal(t, 1, run(ctx, strings.Fields("replay -group orders -brokers "+s.Addrs()[0]), &out, stderr))
		t.Log(out.String(), stderr.all.String())
		assert.Contains(t, stderr.all.String(), "0 of 2 done")
		assert.Contains(t, out.String(), "2 pending: the workers continue without this command")
		assert.Contains(t, s.succeeds("deadletters"), "a replay is under way for 2")

		s.start()
		s.succeeds("replay")
		assert.Contains(t, s.succeeds("replay"), "Nothing to do")
		assert.Equal(t, []int64{0, 1}, s.takeReplayed())
	})
}

// watchingWriter calls found on each write, once its output contains text.
type watchingWriter struct {
	all   strings.Builder
	text  string
	found func()
}

func (w *watchingWriter) Write(b []byte) (int, error) {
	if w.all.Write(b); strings.Contains(w.all.String(), w.text) {
		w.found()
	}
	return len(b), nil
}

// oldHeaders returns the seven headers that a worker of Marshal's second release appends each time that
// it writes a message as a dead letter.
func oldHeaders(group, topic, offset, cause string) (headers []kmsg.Header) {
	values := []string{topic, "0", offset, "1700000000000", group, "3", cause}
	for i, name := range []string{"topic", "partition", "offset", "timestamp", "group", "attempts", "error"} {
		headers = append(headers, kmsg.Header{Key: "marshal-" + name, Value: []byte(values[i])})
	}
	return headers
}

func TestOldFormatDeadLettersAreListedAndReplayedFromASharedTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{})
		_, err := s.Produce("orders", 0, testutil.Message{Key: []byte("\x00k"), Value: []byte("v"), Time: time.UnixMilli(1_700_000_000_000)})
		require.NoError(t, err)
		s.waitForCommit(1)
		ours, theirs := oldHeaders("orders", "orders", "0", "timeout"), oldHeaders("audit", "orders", "7", "theirs")
		_, err = s.Produce("dead", 0,
			testutil.Text("not a dead letter"),
			testutil.Message{Headers: theirs},
			testutil.Message{Headers: slices.Concat(ours, theirs)},
			testutil.Message{Key: []byte("\x00k"), Value: []byte("v"), Headers: slices.Concat(theirs, ours), Time: time.Now().Add(-3 * time.Hour)},
			testutil.Message{Headers: oldHeaders("orders", "no\x1btopic", "x", "malformed")})
		require.NoError(t, err)
		var aborted []kgo.RecordHeader
		for _, h := range oldHeaders("orders", "orders", "0", "aborted") {
			aborted = append(aborted, kgo.RecordHeader{Key: h.Key, Value: h.Value})
		}
		s.transact("dead", false, aborted...)

		for flags, want := range map[string][]string{
			"": {"timeout", "malformed"}, "-since 1h": {"malformed"}, "-until 1h": {"timeout"}, `-key \x00k`: {"timeout"},
			"-topic orders -partition 0": {"timeout"}, "-error t*out -since 1h": nil, "-partition 1": nil,
		} {
			var causes []string
			for _, l := range s.export("-dead-letter-topic dead " + flags) {
				causes = append(causes, l.Error)
			}
			assert.Equal(t, want, causes, flags)
		}
		assert.NotContains(t, s.succeeds("deadletters -dead-letter-topic dead"), "\x1b")
		out := s.fails(1, "replay -force -dead-letter-topic dead") // one is older than the group
		assert.Regexp(t, `Replayed 1 of 2 .*\n  1 handled\n  1 gone`, out)
		assert.NotContains(t, out, "\x1b")
		assert.Equal(t, []int64{0}, s.takeReplayed())
		assert.Len(t, s.export("-dead-letter-topic dead"), 1)
	})
}

func TestDeadLetterCommandsWriteNothingOnBadInput(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		s.produce("a=bug")
		s.waitForCommit(1)
		s.stop()
		before := s.countRecords()
		for _, c := range []struct {
			line string
			code int
			want string
		}{
			{"deadletters -group oders", 3, `did you mean "orders"?`},
			{"replay -group oders", 1, `did you mean "orders"?`},
			{"replay -group oders -json", 1, `"error":"there is no group`},
			{"deadletters -group orders -topic oders", 1, `did you mean "orders"?`},
			{"deadletters -group orders -dead-letter-topic deat", 1, `did you mean "dead"?`},
			{"replay -group orders -topic oders", 1, `did you mean "orders"?`},
			{"replay -group orders -topic orders -partition 1", 1, "partitions 0 to 0"},
			{"replay -group orders -topic oders -partition 0 -offset 0 -n", 1, `did you mean "orders"?`},
			{"replay -group orders -topic orders -partition 0 -offset 1", 1, "no offset 1 in orders/0"},
			{"replay -group orders -topic orders -offset 0", 2, "-partition is required"},
			{"replay -group orders -topic orders -partition 0 -offset 0 -key a", 2, "cannot be combined"},
			{"replay -group orders -error=", 2, "-error is empty"},
			{`replay -group orders -key a\`, 2, "backslash"},
			{"replay -group orders -since yesterday", 2, "use a duration"},
			{"replay -group orders -since 1h -until 2h", 2, "is not before"},
			{"replay", 2, "-group is required"},
		} {
			code, out, errs := s.command(strings.Fields(c.line)...)
			assert.Equal(t, c.code, code, c.line)
			assert.Contains(t, out+errs, c.want, c.line)
		}
		assert.Equal(t, before, s.countRecords())
	})
}

func TestDeadLettersCommandTimesOutWithoutProgress(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		s.produce("a=bug")
		s.waitForCommit(1)
		for partition := range int32(2) {
			s.OnFetch("dead", partition, func(p *kmsg.FetchResponseTopicPartition) { p.ErrorCode = int16(sarama.ErrNotLeaderForPartition) })
		}
		assert.Contains(t, s.fails(3, "deadletters -timeout 3s"), "no progress for 3s (-timeout)")
	})
}

func TestMissingDeadLetterTopicGetsOnlySimilarAndPossibleSuggestions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "orders.dlq"})
		s.produce("a=good")
		s.waitForCommit(1)
		for _, line := range []string{
			"deadletters", "replay", "deadletters -dead-letter-topic orders2", "deadletters -dead-letter-topic __marshal2",
		} {
			out := s.fails(1, line)
			assert.Contains(t, out, "there is no topic", line)
			assert.NotContains(t, out, "did you mean", line)
		}
		assert.NotContains(t, s.succeeds("why"), "did you mean")

		require.NoError(t, s.CreateTopic("orders-dlq", 1, nil))
		assert.Contains(t, s.fails(1, "deadletters"), `did you mean "orders-dlq"?`)
	})
}

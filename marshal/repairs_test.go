package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	logtest "github.com/sirupsen/logrus/hooks/test"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// repairGroup is the group "orders" with one worker of any kind. A message's value starts with its number, and
// may go on with "bug", which is rejected, "stuck", which fails, or "hang". After fixed is set, all succeed.
type repairGroup struct {
	*deadLetterGroup
	mode     string
	callTime time.Duration

	consumer *marshal.Consumer // nil for a forwarder
	log      func() string
	produced int
	handled  []int // guarded by mu
}

// inEachMode runs test for Run, RunBatch, ExactlyOnce and a forwarder.
func inEachMode(t *testing.T, partitions int32, test func(*testing.T, *repairGroup)) {
	for _, mode := range []string{"Run", "RunBatch", "ExactlyOnce", "forward"} {
		t.Run(mode, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				cluster := testutil.NewCluster(t, testutil.WithTopic("orders", partitions), testutil.WithTopic("dead", 1))
				test(t, &repairGroup{deadLetterGroup: &deadLetterGroup{fleet: &fleet{t, cluster}}, mode: mode})
			})
		})
	}
}

var errRejected = marshal.Permanent(errors.New("rejected"))

func (g *repairGroup) process(ctx context.Context, value []byte) error {
	number, kind, _ := strings.Cut(string(value), " ")
	switch {
	case g.fixed.Load():
		time.Sleep(g.callTime)
	case kind == "bug":
		return errRejected
	case kind == "stuck":
		return errors.New("unknown error")
	case kind == "hang":
		<-ctx.Done()
		return ctx.Err()
	}
	n, err := strconv.Atoi(number)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.handled = append(g.handled, n)
	return err
}

func (g *repairGroup) start() {
	if g.mode == "forward" {
		w := g.forward(func(w http.ResponseWriter, r *http.Request) {
			value, _ := io.ReadAll(r.Body)
			if err := g.process(r.Context(), value); err == errRejected {
				w.WriteHeader(http.StatusUnprocessableEntity)
			} else if err != nil {
				w.WriteHeader(http.StatusInternalServerError)
			}
		}, "-id", "w1", "-dead-letter-topic", "dead", "-concurrency", "4", "-max-attempts", "1000")
		g.stop, g.log = func() { w.stop() }, w.log
		return
	}
	logger := testutil.Logger(g.t)
	entries := logtest.NewLocal(logger)
	g.log = func() (text string) {
		for _, e := range entries.AllEntries() {
			text += e.Message + "\n"
		}
		return text
	}
	m, err := marshal.NewMarshaler("w1", "orders", g.Addrs(), g.network(), marshal.WithLogger(logger))
	require.NoError(g.t, err)
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{ExactlyOnce: g.mode == "ExactlyOnce", MaxInFlight: 50})
	require.NoError(g.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		o := marshal.RunOptions{DeadLetterTopic: "dead", Concurrency: 4, KeepPartitions: g.options.KeepPartitions}
		if g.mode != "RunBatch" {
			_ = c.Run(ctx, func(ctx context.Context, m *marshal.Message) error { return g.process(ctx, m.Value) }, o)
			return
		}
		_ = c.RunBatch(ctx, func(ctx context.Context, batch []*marshal.Message) error {
			failed, keys := marshal.BatchErrors{}, map[string]bool{}
			for _, m := range batch {
				if !keys[string(m.Key)] {
					failed[m] = g.process(ctx, m.Value)
					keys[string(m.Key)] = failed[m] != nil
				}
			}
			return failed.Err()
		}, marshal.BatchOptions{Size: 2, Wait: time.Millisecond}, o)
	})
	g.member, g.consumer = m, c
	g.stop = func() { cancel(); running.Wait(); m.Terminate() }
	g.t.Cleanup(g.stop)
}

// add writes n messages of a kind. An empty key gives each message its own.
func (g *repairGroup) add(partition int32, n int, key, kind string) {
	messages := make([]testutil.Message, n)
	for i := range messages {
		messages[i] = testutil.Message{Key: []byte(key), Value: fmt.Append(nil, g.produced, " ", kind)}
		if key == "" {
			messages[i].Key = fmt.Append(nil, g.produced)
		}
		g.produced++
	}
	_, err := g.Produce("orders", partition, messages...)
	require.NoError(g.t, err)
}

func (g *repairGroup) takeHandled() (handled []int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	handled, g.handled = g.handled, nil
	return handled
}

// waiting returns the numbers of the messages that have a waiting dead letter, in the order of those.
func (g *repairGroup) waiting() (numbers []int) {
	for _, l := range g.export("") {
		number, _, _ := strings.Cut(string(l.Value), " ")
		n, err := strconv.Atoi(number)
		require.NoError(g.t, err)
		numbers = append(numbers, n)
	}
	return numbers
}

// paste runs the last command in out that matches a pattern, and returns its exit code and output.
func (f *fleet) paste(out, pattern string) (code int, output string) {
	f.t.Helper()
	commands := regexp.MustCompile(`marshal (`+pattern+`.*)`).FindAllStringSubmatch(out, -1)
	require.NotEmpty(f.t, commands, out)
	code, stdout, stderr := runCommand(f.t, strings.Fields(commands[len(commands)-1][1])...)
	f.t.Logf("$ %s\n%s%s", commands[len(commands)-1][0], stdout, stderr)
	return code, stdout + stderr
}

func numbers(from, to int) (all []int) {
	for n := from; n < to; n++ {
		all = append(all, n)
	}
	return all
}

func TestCancelEndsAReplayAndLeavesTheRestWaiting(t *testing.T) {
	inEachMode(t, 3, func(t *testing.T, g *repairGroup) {
		const letters = 90
		g.callTime = 20 * time.Millisecond
		for p := range int32(3) {
			for range letters / 3 { // a forwarder rejects messages only while others succeed
				g.add(p, 1, "", "ok")
				g.add(p, 1, "", "bug")
			}
		}
		g.start()
		require.Eventually(t, func() bool { return g.endOffset("dead") >= letters }, time.Minute, 100*time.Millisecond)
		time.Sleep(time.Second)
		all := g.waiting()
		g.takeHandled()
		g.fixed.Store(true)

		var out bytes.Buffer
		ctx, interrupt := context.WithTimeout(commandContext(t), 150*time.Millisecond+rand.N(100*time.Millisecond))
		defer interrupt()
		require.Equal(t, 1, run(ctx, []string{"replay", "-group", "orders", "-brokers", g.Addrs()[0]}, &out, &out))
		code, cancelled := g.paste(out.String(), "replay -cancel")
		require.Zero(t, code)
		assert.Contains(t, cancelled, "Cancelled the replay")
		time.Sleep(10 * time.Second)

		handled, waiting := g.takeHandled(), g.waiting()
		assert.Greater(t, len(waiting), letters/4)
		assert.Subset(t, slices.Concat(handled, waiting), all)
		assert.LessOrEqual(t, len(handled)+len(waiting), letters+8, "only the running calls may be repeated")
		assert.Contains(t, g.succeeds("log"), "cancels the replay of")
		assert.Contains(t, g.succeeds("replay -cancel"), "Nothing to do")
		g.succeeds("replay")
		assert.ElementsMatch(t, waiting, g.takeHandled())
	})
}

func TestCancelAlsoEndsAReplayCommandThatHasMoreToRequest(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const partitions = 40 // more than one round of requests
		cluster := testutil.NewCluster(t, testutil.WithTopic("orders", partitions), testutil.WithTopic("dead", 1))
		g := &repairGroup{deadLetterGroup: &deadLetterGroup{fleet: &fleet{t, cluster}}, mode: "Run"}
		for p := range int32(partitions) {
			g.add(p, 1, "", "bug")
		}
		g.start()
		g.waitFor("the dead letters", func() bool { return g.endOffset("dead") == partitions })
		g.stop()
		g.fails(2, "replay -cancel -topic orders")

		var replaying sync.WaitGroup
		replaying.Go(func() {
			code, _, errs := g.command("replay", "-group", "orders")
			assert.Equal(t, 1, code)
			assert.Contains(t, errs, "the replay was cancelled")
		})
		g.waitFor("a request", func() bool { return strings.Contains(g.succeeds("replay -cancel -n"), "would cancel") })
		g.succeeds("replay -cancel")
		replaying.Wait()
		g.fixed.Store(true)
		g.start()
		time.Sleep(5 * time.Second)
		assert.Empty(t, g.takeHandled())
		assert.Len(t, g.waiting(), partitions)
	})
}

func TestSkipSetsAStuckMessageAside(t *testing.T) {
	inEachMode(t, 1, func(t *testing.T, g *repairGroup) {
		g.add(0, 1, "k", "stuck")
		g.add(0, 1, "k", "ok")
		g.start()
		for range 10 {
			time.Sleep(time.Second)
			g.add(0, 1, "", "ok")
		}
		command := g.waitForWhy("-offset 0 -dead-letter")

		denial := g.deny(kmsg.Produce, "dead")
		code, out := g.paste(command, "skip")
		assert.Equal(t, 3, code)
		assert.Contains(t, out, "nothing was skipped")
		denial.Remove()
		denial = g.Kfake().Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.ListOffsets}, Topic: "dead", Err: kerr.NotLeaderForPartition, Count: -1})
		assert.Contains(t, g.fails(3, "skip -topic orders -partition 0 -offset 0 -dead-letter -timeout 1s"), "use a plain skip")
		denial.Remove()
		g.succeeds("skip -topic orders -partition 0 -offset 0 -dead-letter -n")
		assert.Contains(t, g.succeeds("skip -topic orders -partition 0 -offset 2 -dead-letter"), "finished or skipped already")
		assert.NotContains(t, g.takeHandled(), 1)
		assert.Empty(t, g.waiting())

		// The dead letter is written, but the command cannot join the group.
		denial = g.Kfake().Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: marshal.MarshalTopic, Err: kerr.NotEnoughReplicas, Count: -1})
		g.fails(3, "skip -topic orders -partition 0 -offset 0 -dead-letter -timeout 1s")
		denial.Remove()
		for range 2 {
			code, _ = g.paste(command, "skip")
			assert.Zero(t, code)
			assert.Equal(t, []int{0}, g.waiting())
		}
		time.Sleep(5 * time.Second)
		assert.Equal(t, []int{1}, g.takeHandled())
		g.fixed.Store(true)
		g.succeeds("replay")
		assert.Equal(t, []int{0}, g.takeHandled())
	})
}

func TestSkipDoesNotWaitForASlowSearchOfTheDeadLetters(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		s.produce("a=bug")
		s.waitForCommit(1)
		s.succeeds("pause -topic orders")
		s.produce("b=ok")
		fault := s.Kfake().Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Topic: "dead", Err: kerr.NotLeaderForPartition, Count: -1})
		s.succeeds("skip -topic orders -partition 0 -offset 1 -dead-letter")
		fault.Remove()
		assert.Len(t, s.export(""), 2)
	})
}

func TestSkipKeepsAReplayedMessageThatIsStuckAndHasExpired(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		s.produce("a=bug")
		s.waitForCommit(1)
		s.succeeds("pause -topic orders")
		require.NoError(t, s.DeleteRecords("orders", 0, 1))
		s.fails(1, "replay -timeout 1s")
		s.succeeds("skip -topic orders -partition 0 -offset 0 -dead-letter -reason later")
		letters := s.export("")
		require.Len(t, letters, 1)
		assert.Equal(t, []string{"bug", "skipped by an operator: later"}, []string{string(letters[0].Value), letters[0].Error})
	})
}

func TestExpiredMessagesBecomeDeadLettersWhenTheirPartitionIsGivenUp(t *testing.T) {
	inEachMode(t, 1, func(t *testing.T, g *repairGroup) {
		kind, behind := []string{"stuck", "hang"}[rand.N(2)], 1<<rand.N(9) // can be above MaxInFlight
		g.options.KeepPartitions = rand.N(2) == 0
		giveUp := rand.N(4)
		t.Log(kind, behind, g.options.KeepPartitions, giveUp)
		g.add(0, 2, "", "ok")
		g.start()
		time.Sleep(2 * time.Second)
		g.add(0, 1, "k", kind)
		g.add(0, behind+1, "k", "ok")
		time.Sleep(5 * time.Second)
		last := g.produced - 1
		require.NoError(t, g.DeleteRecords("orders", 0, int64(last)))
		if kind == "hang" || rand.N(2) == 0 { // a worker asks for the start of the log only if a message fails
			assert.NotContains(t, g.waitForWhy("so only this worker"), "marshal skip")
			time.Sleep(20 * time.Second)
			assert.Contains(t, g.fails(1, "skip -topic orders -partition 0 -offset 2 -dead-letter"), "nothing was skipped")
			assert.True(t, g.consumer == nil || g.consumer.Stats().Partitions[0].Expired)
		}
		assert.Empty(t, g.waiting())

		switch {
		case g.consumer == nil:
		case giveUp == 0:
			g.member.Terminate()
		case giveUp < 3:
			g.consumer.Terminate(giveUp == 1)
		}
		g.stop()
		assert.Equal(t, numbers(2, last), g.waiting())
		g.fixed.Store(true)
		g.start()
		time.Sleep(2 * time.Second)
		assert.ElementsMatch(t, []int{0, 1, last}, g.takeHandled())
		g.succeeds("replay")
		assert.Equal(t, numbers(2, last), g.takeHandled())
	})
}

// No message has failed for long, and no fetch follows the second removal.
func TestWorkerThatKnowsOfExpiredMessagesAsksWhetherMoreHaveExpired(t *testing.T) {
	inEachMode(t, 1, func(t *testing.T, g *repairGroup) {
		g.start()
		time.Sleep(5 * time.Second)
		g.add(0, 2, "k", "stuck")
		time.Sleep(100 * time.Millisecond)
		require.NoError(t, g.DeleteRecords("orders", 0, 1))
		g.add(0, 1, "k", "ok") // the response to its fetch has the start of the log
		time.Sleep(100 * time.Millisecond)
		require.NoError(t, g.DeleteRecords("orders", 0, 2))
		g.stop()
		assert.Equal(t, numbers(0, 2), g.waiting())
	})
}

func TestFailingWriteOfExpiredMessagesHoldsAHandoverOnlyForDrainTimeout(t *testing.T) {
	inEachMode(t, 1, func(t *testing.T, g *repairGroup) {
		g.add(0, 3, "k", "stuck")
		g.start()
		time.Sleep(5 * time.Second)
		require.NoError(t, g.DeleteRecords("orders", 0, 3))
		var refused atomic.Int32
		g.Kfake().Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: "dead", Err: kerr.NotEnoughReplicas, Count: -1})
		g.OnResponse(func(r kmsg.Response) {
			if r, ok := r.(*kmsg.ProduceResponse); ok && len(r.Topics) > 0 && r.Topics[0].Partitions[0].ErrorCode != 0 {
				refused.Add(1)
			}
		})
		began := time.Now()
		g.stop()
		assert.Contains(t, g.log(), "the message at offset 0 is lost")
		assert.Positive(t, refused.Load())
		limit := 5 * time.Second
		if g.mode == "forward" {
			limit += 30 * time.Second // its -request-timeout
		}
		assert.Less(t, time.Since(began), limit+time.Second)
	})
}

func TestTerminateWaitsForNoCallUnlessAMessageHasExpired(t *testing.T) {
	simulate(t, func(t *testing.T) {
		cluster := testutil.NewCluster(t, testutil.WithTopic("orders", 1), testutil.WithTopic("dead", 1))
		g := &repairGroup{deadLetterGroup: &deadLetterGroup{fleet: &fleet{t, cluster}}, mode: "Run"}
		g.add(0, 1, "", "stuck")
		g.add(0, 1, "", "hang")
		g.start()
		time.Sleep(5 * time.Second)
		began := time.Now()
		g.consumer.Terminate(false)
		assert.Less(t, time.Since(began), time.Second)
		assert.Empty(t, g.waiting())
	})
}

// addTooLarge writes six stuck messages of one key. The first is too large for the dead-letter topic.
func (g *repairGroup) addTooLarge() {
	require.NoError(g.t, g.RecreateTopic("dead", 1, map[string]string{"max.message.bytes": "20000"}))
	large := testutil.Message{Key: []byte("k"), Value: []byte("0 stuck"), Headers: []kmsg.Header{{Key: "noise", Value: make([]byte, 30_000)}}}
	_, _ = rand.NewChaCha8([32]byte{}).Read(large.Headers[0].Value)
	_, err := g.Produce("orders", 0, large)
	require.NoError(g.t, err)
	g.produced++
	g.add(0, 5, "k", "stuck")
}

func TestExpiredMessageThatIsTooLargeIsTheOnlyOneLost(t *testing.T) {
	for _, how := range []string{"stop", "drain"} {
		t.Run(how, func(t *testing.T) {
			inEachMode(t, 1, func(t *testing.T, g *repairGroup) {
				g.addTooLarge()
				g.start()
				time.Sleep(5 * time.Second)
				require.NoError(t, g.DeleteRecords("orders", 0, 6))
				if how == "drain" {
					g.fleet.member("other")
					g.succeeds("drain -client w1")
				}
				g.stop()
				assert.Equal(t, numbers(1, 6), g.waiting())
				assert.Contains(t, g.log(), "the message at offset 0 is lost")
			})
		})
	}
}

func TestExpiredMessageThatIsTooLargeOutlastsAHandoverThatIsCalledOff(t *testing.T) {
	simulate(t, func(t *testing.T) {
		cluster := testutil.NewCluster(t, testutil.WithTopic("orders", 1), testutil.WithTopic("dead", 1))
		g := &repairGroup{deadLetterGroup: &deadLetterGroup{fleet: &fleet{t, cluster}}, mode: "Run"}
		g.addTooLarge()
		g.add(0, 1, "", "hang") // holds up the handover
		g.start()
		time.Sleep(5 * time.Second)
		require.NoError(t, g.DeleteRecords("orders", 0, 6))
		g.fleet.member("other")
		g.fails(1, "drain -client w1 -timeout 1s")
		g.succeeds("undrain -client w1")

		out := g.waitForWhy("-offset 0")
		assert.NotContains(t, out, "-offset 0 -dead-letter", "the command cannot read the message")
		code, _ := g.paste(out, "skip .* -offset 0")
		assert.Zero(t, code)
		time.Sleep(5 * time.Second)
		assert.Equal(t, numbers(1, 6), g.waiting())
	})
}

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// runSuggested finds the command that output suggests and that begins with prefix. It runs that command
// without -n (dry run), and returns its output.
func (s *deadLetterGroup) runSuggested(output, prefix string, more ...string) string {
	s.t.Helper()
	line := regexp.MustCompile(`(?m)marshal (` + prefix + ` .*)$`).FindStringSubmatch(output)
	require.NotNil(s.t, line, "no %q in:\n%s", prefix, output)
	var out, errs strings.Builder
	code := run(timeoutContext(s.t), append(strings.Fields(strings.Replace(line[1], " -n ", " ", 1)), more...), &out, &errs)
	s.t.Logf("$ marshal %s %s\n%s%s", line[1], more, &out, &errs)
	require.Zero(s.t, code)
	return out.String()
}

// waitingLetters returns the summary of waiting dead letters that marshal why prints as JSON.
func (s *deadLetterGroup) waitingLetters(flags string) *waitingLetters {
	s.t.Helper()
	var report struct {
		Problems    []marshal.Problem
		DeadLetters *waitingLetters `json:"dead_letters"`
	}
	require.NoError(s.t, json.Unmarshal([]byte(s.succeeds("why -o json "+flags)), &report))
	for _, p := range report.Problems {
		// One problem is allowed: the worker reports a burst of dead letters from 2 s after the burst
		// began until 100 messages have succeeded.
		assert.Equal(s.t, "dead_lettering", p.Code)
	}
	return report.DeadLetters
}

func TestWhySuggestsCommandsThatReplayAndDiscard(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		var messages []testutil.Message
		for i := range 500 {
			m := testutil.Message{Key: fmt.Append(nil, "user-", i), Value: []byte("bug")}
			if i%25 == 7 {
				m.Value = []byte("poison")
			}
			messages = append(messages, m)
		}
		_, err := s.Produce("orders", 0, messages...)
		require.NoError(t, err)
		s.waitForCommit(500)
		s.fixed.Store(true)

		why := s.succeeds("why")
		assert.Regexp(t, `\n\nDead letters: 500 waiting; the oldest is orders/0 offset \d+, written \S+ ago.\n`, why)
		for _, flags := range []string{"", "-topic orders", "-topic orders -partition 0"} {
			letters := s.waitingLetters(flags)
			assert.Equal(t, 500, letters.Count)
			assert.False(t, letters.AtLeast)
			assert.Equal(t, "orders", letters.Oldest.Topic)
			assert.Contains(t, letters.Command, "marshal deadletters -group orders "+flags)
		}
		replayed := s.runSuggested(s.runSuggested(why, "deadletters"), "replay")
		assert.Regexp(t, `480 handled\n +20 failed again`, replayed)
		assert.Contains(t, s.succeeds("why"), "Dead letters: 20 waiting")
		assert.Contains(t, s.runSuggested(replayed, "discard", "-by", "ops", "-reason", "junk"), "Discarded 20 of 20 dead letters")

		assert.Contains(t, s.succeeds("why"), "Dead letters: none waiting.")
		assert.Equal(t, &waitingLetters{}, s.waitingLetters(""))
		assert.Contains(t, s.succeeds("replay"), "Nothing to do: group orders has no waiting dead letters.")
		assert.Contains(t, s.succeeds("discard -all"), "Nothing to do: group orders has no waiting dead letters.")
		assert.Regexp(t, `ops discards \d+ dead letters up to offset \d+ of dead/\d \(junk\)`, s.succeeds("log"))
		assert.Regexp(t, `"kind": ?"discard"`, s.succeeds("log -o json"))
		s.succeeds("verify")
	})
}

func TestDiscardWorksWhileNoWorkerIsRunning(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		s.produce("a=bug b=bug c=bug p=poison")
		s.waitForCommit(4)
		s.stop()
		before := s.countRecords()
		for _, flags := range []string{"", "-n", "-dead-letter-topic dead", "-partition -1", "-error *", "-error **", "-all=false"} {
			assert.Contains(t, s.fails(2, "discard "+flags), "add a filter such as -error, or -all")
		}
		assert.Contains(t, s.fails(2, "discard -offset 1"), "-topic is required with -offset")
		assert.Contains(t, s.fails(1, "discard -topic oders"), `did you mean "orders"?`)
		assert.Contains(t, s.succeeds("discard -n -all -error found"), "would discard 3 of 4 ")
		assert.Equal(t, before, s.countRecords())

		var report discardReport
		require.NoError(t, json.Unmarshal([]byte(s.succeeds("discard -json -by ops -error invalid")), &report))
		assert.Contains(t, strings.Join(report.Notes, ""), "show as waiting again")
		assert.Equal(t, discardReport{
			Group: "orders", By: "ops", Waiting: 4, Selected: 1, Discarded: 1, Notes: report.Notes,
		}, report)
		_, beforeLast, err := s.Offsets(marshal.MarshalTopic, s.shard())
		require.NoError(t, err)
		assert.Contains(t, s.succeeds("discard orders/0 offset 1"), "Discarded 1 of 3 ")
		require.NoError(t, s.DeleteRecords(marshal.MarshalTopic, s.shard(), beforeLast), "discard should have written a snapshot")

		var offsets []int64
		for _, l := range s.export("") {
			offsets = append(offsets, l.Source.Offset)
		}
		assert.ElementsMatch(t, []int64{0, 2}, offsets)
		s.fixed.Store(true)
		s.start()
		s.succeeds("replay")
		assert.Equal(t, []int64{0, 2}, s.takeReplayed())
		assert.Contains(t, s.succeeds("replay orders/0 offset 1"), "1 handled")
		assert.Equal(t, []int64{1}, s.takeReplayed())
	})
}

func TestDiscardSkipsDeadLettersOfUnfinishedReplay(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		s.produce("a=bug b=bug")
		s.waitForCommit(2)
		s.stop()
		ctx, cancel := context.WithCancel(timeoutContext(t))
		defer cancel()
		run(ctx, strings.Fields("replay -key a -group orders -brokers "+s.Addrs()[0]), io.Discard, &watchingWriter{text: "wait for an owner", found: cancel})
		assert.Regexp(t, `(?s)1 dead letter to discard:\n.*\n1 [^\n]*order 1 not found\n$`, s.succeeds("discard -all -n"))
		assert.Regexp(t, `(?s)Discarded 1 of 2 .*1 left out.*could not discard 1 dead letter of an unfinished replay`, s.fails(1, "discard -all"))
		assert.Contains(t, s.succeeds("why"), "1 waiting (a replay is under way for 1); the oldest is orders/0 offset 0")
	})
}

// The dead letters are discarded while the replay is reading the source topic.
func TestReplaySkipsDeadLettersDiscardedMeanwhile(t *testing.T) {
	for flags, want := range map[string]string{
		"":      `^Replayed 0 of 3 .*\n  3 skipped or discarded by an operator\n$`,
		"-n":    `^Dry run: would replay 0 of 3 .*\n  3 skipped or discarded by an operator\n\nThe errors `,
		"-json": `(?s)"handled": ?0,.*"skipped": ?3,`,
	} {
		simulateSubtest(t, flags, func(t *testing.T) {
			s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
			s.produce("a=bug b=bug c=bug")
			s.waitForCommit(3)
			s.stop()
			source := s.Kfake().TopicInfo("orders").TopicID
			var discarded atomic.Bool
			s.Kfake().ControlKey(kmsg.Fetch.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
				for _, topic := range r.(*kmsg.FetchRequest).Topics {
					if topic.TopicID == source && !discarded.Swap(true) {
						s.Kfake().SleepControl(func() { s.succeeds("discard -all") })
					}
				}
				return nil, nil, false
			})
			assert.Regexp(t, want, s.succeeds("replay -no-superseded "+flags))
		})
	}
}

func TestDiscardWorksOnARecreatedDeadLetterTopicWithoutTopicIDs(t *testing.T) {
	simulate(t, func(t *testing.T) {
		cluster := testutil.NewCluster(t, testutil.WithKafkaVersion("2.6.0"), testutil.WithTopic("orders", 1), testutil.WithTopic("dead", 1))
		s := &deadLetterGroup{fleet: &fleet{t, cluster}, options: marshal.RunOptions{DeadLetterTopic: "dead"}}
		s.start()
		s.produce("a=bug a=bug")
		s.waitForCommit(2)
		s.succeeds("discard -all")
		s.stop()
		require.NoError(t, s.RecreateTopic("dead", 1, nil))
		s.start()
		s.produce("a=bug a=bug a=poison")
		s.waitForCommit(5)
		s.succeeds("discard -error invalid")
		assert.Len(t, s.export(""), 2)
	})
}

func TestDeadLetterFilterThatMatchesNothingGetsAHint(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		s.produce("user-21=bug user-3=bug p=poison")
		s.waitForCommit(3)
		for given, want := range map[string]string{
			"-error FOUND": "-error found", "-key user-2*": "-key user-21", "-topic dead": "-topic orders", "-partition 9": "-partition 0",
		} {
			for _, command := range []string{"deadletters", "replay -n", "discard -n"} {
				out := s.succeeds(command + " " + given)
				assert.Contains(t, out, "0 of 3 waiting dead letters")
				assert.Contains(t, out, "The nearest filter that matches: marshal "+command+" -group orders "+want+" -brokers ")

				code, out, errs := s.command(strings.Fields(command + " -json -group orders " + given)...)
				assert.Zero(t, code)
				assert.True(t, out == "" || json.Valid([]byte(out)), out)
				assert.Regexp(t, `(?s)0 of 3 .* `+want+` `, errs)
			}
		}
		assert.Contains(t, s.succeeds("discard -error FOUND"), "marshal discard -n ", "pasting the hint must be safe")
		assert.Contains(t, s.succeeds("replay -topic dead"), "dead is the dead-letter topic")
		assert.Regexp(t, `(?s)0 of 3 .*-topic orders -partition 0 .*partitions 0 to 0`, s.fails(1, "deadletters -topic orders -partition 9"))
		assert.NotContains(t, s.succeeds(`deadletters -error INVALID*ORDER`), "\x1b")
		assert.Len(t, s.export(""), 3)
	})
}

func TestWhyWorksIfDeadLettersCannotBeCounted(t *testing.T) {
	for want, code := range map[string]sarama.KError{
		"Dead letters: not counted: .*dead/0": sarama.ErrTopicAuthorizationFailed,
		"counting stopped after 2s":           sarama.ErrNotLeaderForPartition,
	} {
		simulateSubtest(t, want, func(t *testing.T) {
			s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
			s.produce("a=bug b=bug c=bug d=bug")
			s.waitForCommit(4)
			s.OnFetch("dead", 0, func(p *kmsg.FetchResponseTopicPartition) { p.ErrorCode = int16(code) })
			assert.Regexp(t, `(?s)No problem found.*`+want, s.succeeds("why"))
			assert.True(t, s.waitingLetters("").AtLeast)
		})
	}
}

func TestWhyOmitsDeadLettersIfThereIsNoDeadLetterTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{})
		s.produce("a=ok")
		s.waitForCommit(1)
		assert.NotContains(t, s.succeeds("why"), "letters")
		assert.Nil(t, s.waitingLetters(""))
	})
}

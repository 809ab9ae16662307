package main

import (
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestReplayLeavesOutAnExpiredMessageThatMayBeSuperseded(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		s.produce("hidden=bug known=bug hidden=ok")
		_, err := s.Produce("orders", 0, testutil.Text("bug")) // nothing supersedes a message without a key
		require.NoError(t, err)
		s.produce("known=ok present=bug")
		s.waitForCommit(6)
		s.fixed.Store(true)
		require.NoError(t, s.DeleteRecords("orders", 0, 4))

		assert.Regexp(t, `would replay 4 of 4 .*\n  1 superseded: .*\n  1 possibly superseded; .*\n.*come from their dead letters: 3\.\n`, s.succeeds("replay -n"))
		assert.Regexp(t, `"superseded":2,"possibly_superseded":1,"expired":1,.*"pending":2,.*"omitted":2,`, s.succeeds("replay -n -no-superseded -json"))
		assert.Regexp(t, `(?s)1 superseded of 4 .*Possibly superseded: 1 of 4\..*offset 1 +offset 4 +known`, s.succeeds("deadletters -superseded"))
		assert.Nil(t, s.export("-key hidden")[0].Superseded)

		out := s.fails(1, "replay -no-superseded") // or a script might go on to discard the rest
		assert.Regexp(t, `(?s)Replayed 2 of 4 .*1 superseded by .*1 possibly superseded, and left out.*a later one of the same key may have expired too`, out)
		assert.NotContains(t, out, "discard")
		assert.Equal(t, []int64{3, 5}, s.takeReplayed())

		assert.Contains(t, s.succeeds("replay -topic orders -partition 0 -offset 1"), "Replayed 1 of 1 message")
		assert.Contains(t, s.succeeds("replay"), "Replayed 1 of 1 dead letter")
		assert.Equal(t, []int64{0, 1}, s.takeReplayed())
		assert.Empty(t, s.export(""))
	})
}

func TestReplaySaysWhatToDoIfTheOwnerCannotReadADeadLetter(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		s.produce("a=bug b=bug c=bug")
		s.waitForCommit(3)
		s.stop()
		s.fixed.Store(true)
		require.NoError(t, s.DeleteRecords("orders", 0, 2))
		denial := make(chan *kfake.FaultHandle, 1)
		time.AfterFunc(time.Second, func() { // the command has read the dead letters by then
			fault := s.Kfake().Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Topic: "dead", Err: kerr.TopicAuthorizationFailed, Count: -1})
			s.start()
			denial <- fault
		})
		out := s.fails(1, "replay")
		assert.Regexp(t, `(?s)Replayed 1 of 3 .*2 gone.*dead letters: 2\. Check that the workers have Read on topic dead, and upgrade those`, out)
		assert.NotContains(t, out, "discard")

		(<-denial).Remove()
		assert.Contains(t, s.succeeds("replay"), "Replayed 2 of 2 ")
	})
}

func TestForwarderSendsAnExpiredMessageAsItDidAtFirst(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := &fleet{t, testutil.NewCluster(t, testutil.WithTopic("orders", 1), testutil.WithTopic("dead", 1))}
		_, err := f.Produce("orders", 0, testutil.Message{Key: []byte("k"), Value: []byte("v"), Headers: []kmsg.Header{{Key: "trace", Value: []byte("7")}}})
		require.NoError(t, err)
		requests := make(chan http.Header, 2)
		f.forward(func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Marshal-Replay") == "" {
				w.WriteHeader(http.StatusUnprocessableEntity)
			}
			body, _ := io.ReadAll(r.Body)
			assert.Equal(t, "v", string(body))
			r.Header.Del("Marshal-Replay")
			requests <- r.Header
		}, "-dead-letter-topic", "dead")
		first := <-requests
		time.Sleep(time.Second)
		require.NoError(t, f.DeleteRecords("orders", 0, 1))
		assert.Contains(t, f.succeeds("replay"), "1 handled")
		assert.Equal(t, first, <-requests)
	})
}

func TestCommandsSayWhenTheOldestDeadLetterCanExpire(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		require.NoError(t, s.RecreateTopic("dead", 1, map[string]string{"retention.ms": "60000"}))
		s.produce("a=bug")
		s.waitForCommit(1)
		const expiry = `The oldest waiting dead letter can expire in \d+s, at \S+, because topic dead has a retention of 1m0s\.\n`
		const command = `kafka-configs.sh --alter --entity-type topics --entity-name dead --add-config retention.ms=-1 --bootstrap-server \S+\n`
		commands := []string{"why", "why -topic orders -partition 0", "deadletters"}
		for _, line := range commands {
			out := s.succeeds(line)
			assert.Regexp(t, expiry, out)
			assert.NotContains(t, strings.ToLower(out), "warning")
		}

		time.Sleep(30 * time.Second)
		for _, line := range append(commands, "deadletters -superseded", "deadletters -json") {
			assert.Regexp(t, `(?s)(WARNING dead_letters_expiring|Warning).*`+expiry+`.*`+command, s.fails(0, line))
		}
		var why struct{ Problems []marshal.Problem }
		require.NoError(t, json.Unmarshal([]byte(s.succeeds("why -o json")), &why))
		require.Len(t, why.Problems, 1)
		assert.Equal(t, "warning", why.Problems[0].Severity)

		denial := s.Kfake().Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.DescribeConfigs}, Resource: "dead", Err: kerr.TopicAuthorizationFailed, Count: -1})
		began := time.Now()
		for _, line := range commands {
			assert.NotRegexp(t, "expire|authoriz", s.fails(0, line))
		}
		assert.Less(t, time.Since(began), time.Second)
		denial.Remove()

		require.NoError(t, s.RecreateTopic("dead", 1, map[string]string{"retention.ms": "-1"}))
		s.produce("b=bug")
		s.waitForCommit(2)
		for _, line := range commands {
			assert.NotContains(t, s.succeeds(line), "expire")
		}
	})
}

// One offset yields one message in a replay, so the other needs a second run.
func TestReplayOffersNoDiscardForASecondDeadLetterOfAnExpiredOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		s.produce("old=bug")
		s.waitForCommit(1)
		s.stop()
		require.NoError(t, s.RecreateTopic("orders", 1, nil))
		s.produce("new=bug other=ok")
		s.start()
		s.waitForCommit(2)
		s.fixed.Store(true)
		require.NoError(t, s.DeleteRecords("orders", 0, 2))
		out := s.fails(1, "replay")
		assert.Regexp(t, `(?s)Replayed 1 of 2 .*replay again`, out)
		assert.NotContains(t, out, "discard")
		assert.Contains(t, s.succeeds("replay"), "Replayed 1 of 1 ")
	})
}

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
	"github.com/kafka-marshal/marshal/internal/admin/explain"
	"github.com/kafka-marshal/marshal/testutil"
)

// listGroups returns the group's entry in marshal groups -o json, and the whole output of marshal groups as a table.
func (s *deadLetterGroup) listGroups() (groupSummary, string) {
	s.t.Helper()
	code, out, errs := s.command("groups", "-o", "json")
	require.Zero(s.t, code, errs)
	var groups []groupSummary
	require.NoError(s.t, json.Unmarshal([]byte(out), &groups))
	require.Len(s.t, groups, 1)
	code, out, errs = s.command("groups")
	require.Zero(s.t, code, errs)
	return groups[0], out + errs
}

// assertWaiting checks that marshal groups, why and deadletters all report n waiting dead letters.
func (s *deadLetterGroup) assertWaiting(n int) {
	s.t.Helper()
	group, table := s.listGroups()
	why := s.waitingLetters("")
	why.Expiry = nil // marshal groups does not ask for it
	assert.Equal(s.t, why, group.DeadLetters)
	assert.Equal(s.t, n, group.DeadLetters.Count)
	assert.False(s.t, group.DeadLetters.AtLeast)
	assert.Regexp(s.t, fmt.Sprintf(`DEAD LETTERS  TOPICS\norders .* %d +orders\n`, n), table)
	assert.Equal(s.t, n > 0, strings.Contains(table, "marshal deadletters -group orders"))
	assert.Len(s.t, s.export(""), n)
}

func TestReplayAndDiscardSelectDeadLettersByError(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		var messages []testutil.Message
		for i := range 500 {
			m := testutil.Message{Key: fmt.Append(nil, "user-", i), Value: []byte("bug")}
			if i%25 < 6 {
				m.Value = []byte("poison")
			}
			messages = append(messages, m)
		}
		_, err := s.Produce("orders", 0, messages...)
		require.NoError(t, err)
		s.produce("user-0=ok user-6=ok user-7=ok") // these supersede one "poison" and two "bug" messages with the same keys
		s.waitForCommit(503)
		s.fixed.Store(true)
		s.assertWaiting(500)
		assert.Regexp(t, `(?s)has 500 waiting.*\n380 [^\n]*not found\n120 [^\n]*invalid.*same key: 3 of 500\.`, s.succeeds("deadletters"))

		assert.Regexp(t, `^Dry run: would discard 120 of 500 .*\n  380 not matched .*\n.*\n\n.* 120 dead letters to discard:\nCOUNT.*\n120 .*invalid.*\n$`,
			s.succeeds("discard -n -error invalid"))
		assert.Regexp(t, `^Dry run: would replay 380 of 500 .*\n +2 superseded.*\n  120 not matched .*\n\n.*\nCOUNT.*\n380 .*order \* not found\n\n`,
			s.succeeds("replay -n -error found"))
		assert.Regexp(t, `"waiting":500,"errors":\[{"error":"order \* not found","count":380}\],"selected":380,`, s.succeeds("discard -n -json -error found"))
		assert.Regexp(t, `"waiting":500,"errors":\[[^\]]*"count":1}\],.*"selected":1,`, s.succeeds("replay -n -json -key user-9"))

		out := s.succeeds("replay -error found -no-superseded")
		assert.Regexp(t, `Replayed 378 of 500 .*\n  378 handled\n +2 superseded.*\n  120 not matched `, out)
		assert.Regexp(t, `(?s)Replay events.*Leave out replaced states.*If they are events.*Only if all of them are replaced states`, out)
		s.assertWaiting(122)
		assert.Regexp(t, `has 2 superseded of 2 waiting .*\n\nMESSAGE.*\norders/0 offset 6 +offset 501 +user-6 .*\norders/0 offset 7 +offset 502 +user-7 .*\n\n`,
			s.runSuggested(out, "deadletters"))
		assert.Contains(t, s.runSuggested(out, "replay"), "Replayed 2 of 122 ")
		assert.Len(t, s.takeReplayed(), 380)

		assert.Contains(t, s.succeeds("discard -error invalid"), "Discarded 120 of 120 ")
		s.assertWaiting(0)
	})
}

// supersededByOffset returns the field "superseded" of each exported dead letter, by the offset of its
// source message.
func (s *deadLetterGroup) supersededByOffset(flags string) map[int64]*bool {
	code, out, errs := s.command(strings.Fields("deadletters -json -group orders " + flags)...)
	require.Zero(s.t, code, errs)
	supersededByOffset := map[int64]*bool{}
	for line := range strings.Lines(out) {
		var l letterJSON
		require.NoError(s.t, json.Unmarshal([]byte(line), &l))
		supersededByOffset[l.Source.Offset] = l.Superseded
	}
	return supersededByOffset
}

func TestDeadLettersCommandReportsWhichMessagesAreSuperseded(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		s.produce("a=bug b=bug b=poison a=ok")
		s.waitForCommit(4)
		s.stop()
		before := s.countRecords()
		assert.Equal(t, map[int64]*bool{0: new(true), 1: new(false), 2: new(false)}, s.supersededByOffset(""))
		assert.Equal(t, map[int64]*bool{0: new(true)}, s.supersededByOffset("-superseded -error found"), "offset 1 is not superseded: offset 2 is a waiting dead letter too, although the filter hides it")
		assert.Equal(t, "Group orders has 0 superseded of 2 waiting dead letters matching the filters.\n", s.succeeds("deadletters -superseded -key b"))
		assert.Equal(t, before, s.countRecords())

		s.OnFetch("orders", 0, func(p *kmsg.FetchResponseTopicPartition) { p.ErrorCode = int16(sarama.ErrTopicAuthorizationFailed) })
		assert.Equal(t, map[int64]*bool{0: nil, 1: nil, 2: nil}, s.supersededByOffset(""))
		assert.Regexp(t, `(?s)has 3 waiting.*3 dead letters could not be checked for superseded messages: .*orders/0`, s.succeeds("deadletters"))
		assert.Contains(t, s.fails(3, "deadletters -superseded"), "orders/0")
	})
}

func TestGroupsCommandDistinguishesUnknownDeadLetterCountFromZero(t *testing.T) {
	simulateSubtest(t, "no topic", func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{})
		s.produce("a=ok")
		s.waitForCommit(1)
		group, table := s.listGroups()
		assert.Nil(t, group.DeadLetters)
		assert.Regexp(t, ` - +orders\n$`, table)
	})
	simulateSubtest(t, "no permission", func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		s.produce("a=bug")
		s.waitForCommit(1)
		for partition := range int32(2) {
			s.OnFetch("dead", partition, func(p *kmsg.FetchResponseTopicPartition) { p.ErrorCode = int16(sarama.ErrTopicAuthorizationFailed) })
		}
		group, table := s.listGroups()
		assert.True(t, group.DeadLetters.AtLeast)
		assert.Regexp(t, ` unknown +orders\n.*not counted in full; for orders, .*dead/`, table)
	})
	assert.Equal(t, "500+", (&waitingLetters{Count: 500, AtLeast: true}).cell())
}

func TestCountingDeadLettersOfManyGroupsStaysWithinOneTimeLimit(t *testing.T) {
	const total, groups = 6 * time.Second, 50
	b, spent := newCountBudget(total, groups), time.Duration(0)
	assert.Equal(t, deadletters.TallyLimit, b.limit())
	for range groups {
		limit := b.limit()
		assert.GreaterOrEqual(t, limit, total/groups/2, "every group should get time for its count")
		b.spend(limit)
		spent += limit
	}
	assert.LessOrEqual(t, spent, total)
}

func TestWaitingReplayCommandIsNotCountedAsMember(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		s.produce("a=bug")
		s.waitForCommit(1)
		s.stop()
		ctx, cancel := context.WithCancel(timeoutContext(t))
		defer cancel()
		var group groupSummary
		var why string
		run(ctx, strings.Fields("replay -group orders -brokers "+s.Addrs()[0]), io.Discard, &watchingWriter{text: "wait for an owner", found: func() {
			if ctx.Err() == nil {
				group, _ = s.listGroups()
				why = s.succeeds("why")
			}
			cancel()
		}})
		assert.Equal(t, "stopped", group.Status)
		assert.Zero(t, group.Members)
		assert.Contains(t, why, ": 0 running members, ")
	})
}

func TestGroupsCommandMarksSilentMembers(t *testing.T) {
	var out strings.Builder
	members := []marshal.InstanceState{{Status: "alive"}, {Status: "silent"}, {Status: "overdue", Overdue: true}}
	summary := summarize(&marshal.GroupState{Group: "g", Instances: members})
	require.NoError(t, newTool("groups", aboutGroups, &out, io.Discard).printSummaries([]groupSummary{summary}))
	assert.Regexp(t, `\ng +running, 1 silent +2 `, out.String())
}

func TestSuggestedCommandRepeatsErrorFilterAsTyped(t *testing.T) {
	const typed = `C:\\new`
	tool := newLetterTool("deadletters", aboutDeadLetters, io.Discard, io.Discard)
	require.NoError(t, tool.parse([]string{"-brokers", "localhost:1", "-group", "g", "-error", typed}))
	assert.Contains(t, tool.selection(), explain.Flag("error", typed))
}

func TestReplaySuggestsDiscardOnlyForTheDeadLettersThatFailed(t *testing.T) {
	for _, c := range []struct {
		flags   string
		result  marshal.ReplayResult
		offered bool
	}{
		{"", marshal.ReplayResult{FailedAgain: 1, Gone: 1}, true},
		{"-error x", marshal.ReplayResult{Gone: 1}, true},
		{"-error x", marshal.ReplayResult{FailedAgain: 1}, false}, // the new error may differ
		{"", marshal.ReplayResult{FailedAgain: 1, Pending: 1}, false},
		{"", marshal.ReplayResult{FailedAgain: 1, Deferred: 1}, false},
		{"", marshal.ReplayResult{Gone: 1, Refused: 1}, false},
		{"", marshal.ReplayResult{Gone: 1, Omitted: 1}, false},
		{"", marshal.ReplayResult{Omitted: 1, Deferred: 1}, false},
	} {
		r := &replayer{letterTool: newLetterTool("replay", aboutReplay, io.Discard, io.Discard)}
		require.NoError(t, r.parseFlags(strings.Fields("-brokers localhost:1 -group g "+c.flags)))
		assert.Equal(t, c.offered, strings.Contains(strings.Join(r.nextSteps(&c.result), "\n"), "marshal discard"), "%+v", c)
	}
}

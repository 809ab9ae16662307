package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestStateShowsMembersOwnersOffsetsAndLag(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		m1, c1 := f.member("w1")
		_, _ = f.member("w2")
		f.waitUntilCaughtUp(m1, 2)
		require.NoError(t, c1.Flush(timeoutContext(t)))
		_, err := f.Fill("orders", 0, 5, 10) // the owner consumes these at once
		require.NoError(t, err)
		f.waitUntilCaughtUp(m1, 2)

		code, out, errs := f.command("state")
		require.Zero(t, code, errs)
		require.Equal(t, 2, strings.Count(out, "  alive\n"), out)
		require.Empty(t, errs)
		assert.Regexp(t, `(?m)^GROUP orders, as of coordination offset \d+$`, out)
		assert.Regexp(t, `(?m)^MEMBER  INSTANCE  HOST +OWNS  LAG  IN FLIGHT  LAST HEARTBEAT +LEASE  STATE$`, out)
		assert.Regexp(t, `(?m)^w1      [0-9a-f]{8}  \S+ +3     0    0          \S+ ago +1.5s   alive$`, out)
		assert.Regexp(t, `(?m)^TOPIC   PARTITION  OWNER  INSTANCE  EPOCH  NEXT  END  LAG  UNFINISHED  LAG TIME  WHY$`, out)
		assert.Regexp(t, `(?m)^orders  0          w[12]     [0-9a-f]{8}  \d+ +25    25   0    0           0s$`, out)
		assert.Regexp(t, `(?m)^orders  5          w[12]     [0-9a-f]{8}  \d+ +20    20   0    0           0s$`, out)
		assert.NotRegexp(t, `(?m) $`, out, "no line should end in a space")

		code, out, _ = f.command("state", "-group", "orders", "-o", "json")
		require.Zero(t, code)
		var groups []struct {
			Group     string
			Offset    int64
			Instances []struct {
				Client string
				TTL    time.Duration `json:"ttl_ns"`
				Silent time.Duration `json:"silent_ns"`
				Status string
			}
			Keys []struct {
				Topic          string
				Partition      int32
				Client         string
				Next, End, Lag int64
			}
		}
		require.NoError(t, json.Unmarshal([]byte(out), &groups), out)
		require.Len(t, groups, 1)
		require.Len(t, groups[0].Instances, 2)
		assert.Equal(t, fleetTTL, groups[0].Instances[0].TTL)
		assert.EqualValues(t, -1, groups[0].Instances[0].Silent)
		require.Len(t, groups[0].Keys, 6)
		assert.EqualValues(t, 25, groups[0].Keys[0].End)

		m1.Terminate()
		f.waitFor("w2 owns all partitions", func() bool {
			_, out, _ := f.command("state")
			return strings.Count(out, " w2 ") == 6 && !strings.Contains(out, "w1")
		})
		code, _, errs = f.command("state", "-group", "oders")
		assert.Equal(t, 3, code)
		assert.Contains(t, errs, "there is no group oders in __marshal")
	})
}

func TestStateShowsLagAfterAllMembersHaveLeft(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		m, _ := f.member("w1")
		f.waitUntilCaughtUp(m, 1)
		m.Terminate()
		_, err := f.Fill("orders", 1, 7, 10)
		require.NoError(t, err)
		_, out, _ := f.command("state")
		assert.Contains(t, out, "no members\n")
		assert.Regexp(t, `(?m)^orders  1          -      -         -      20    27   7    7           \d+s +free, no member subscribes to it$`, out)
	})
}

func TestStatePrintsMembersAndPartitionsAsTables(t *testing.T) {
	now := time.Unix(1_700_000_000, 0)
	member := func(client string, heard time.Duration, status string, overdue bool) marshal.InstanceState {
		return marshal.InstanceState{Status: status, Instance: "0a0b0c0d", Client: client, Host: "h", TTL: 10 * time.Second, LastHeartbeat: now.Add(-heard), Parked: status == "parked" || status == "replaced", Overdue: overdue, Claims: 2}
	}
	v := marshal.GroupState{
		Time: now,
		State: marshal.State{Group: "g", Offset: 7, Instances: []marshal.InstanceState{
			member("a", 1500*time.Millisecond, "alive", false), member("bad\x1b[2J", 90*time.Second, "overdue", true), member("c", 0, "parked", false), member("d", time.Hour, "parked", true),
			member("e", 9*time.Second, "silent", false), member("f", 9*time.Second, "replaced", false),
		}},
		Keys: []marshal.KeyLag{
			{KeyState: marshal.KeyState{Topic: "t", Partition: -1, Client: "a", Instance: "0a0b0c0d", Epoch: 5, Parts: []int64{1, 2, 3, 4, 5, 6, 7, 8, 9}}, End: 45, Lag: 0},
			{KeyState: marshal.KeyState{Topic: "topic", Partition: 11, Client: "gone", Next: 3, Why: "free, to be claimed by a"}, End: 5, Lag: 2, Unfinished: 1, LagTime: 90 * time.Second},
		},
	}
	var out bytes.Buffer
	require.NoError(t, printGroup(&out, &v))
	assert.Equal(t, `GROUP g, as of coordination offset 7
MEMBER   INSTANCE  HOST  OWNS  LAG  IN FLIGHT  LAST HEARTBEAT  LEASE  STATE
a        0a0b0c0d  h     2     0    0          2s ago          10s    alive
bad�[2J  0a0b0c0d  h     2     0    0          1m30s ago       10s    overdue: lease expired
c        0a0b0c0d  h     2     -    -          0s ago          10s    parked: partitions reserved for its restart
d        0a0b0c0d  h     2     -    -          1h0m0s ago      10s    parked, overdue
e        0a0b0c0d  h     2     0    0          9s ago          10s    silent
f        0a0b0c0d  h     2     -    -          9s ago          10s    replaced after a restart

TOPIC  PARTITION  OWNER  INSTANCE  EPOCH  NEXT               END  LAG  UNFINISHED  LAG TIME  WHY
t      all        a      0a0b0c0d  5      1 2 3 4 5 6 7 8 …  45   0    0           0s
topic  11         -      -         -      3                  5    2    1           1m30s     free, to be claimed by a
`, out.String())
	out.Reset()
	require.NoError(t, printGroup(&out, &marshal.GroupState{State: marshal.State{Group: "g", Unreadable: "no snapshot is left"}}))
	assert.Equal(t, "GROUP g: state unknown: no snapshot is left\n", out.String())
}

func TestStateReportsTruncatedHistory(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		m, _ := f.member("w1")
		f.waitUntilCaughtUp(m, 1)
		shard := f.shard()
		require.NoError(t, f.DeleteRecords(marshal.MarshalTopic, shard, m.State().Offset))
		code, out, errs := f.command("state")
		assert.Zero(t, code, errs)
		assert.Contains(t, out, "GROUP orders: state unknown: the group's history was truncated")
		for _, format := range []string{"table", "json"} {
			code, out, errs = f.command("state", "-group", "orders", "-o", format)
			assert.Equal(t, 3, code)
			assert.Contains(t, out, "the group's history was truncated")
			assert.Contains(t, errs, "group orders: the group's history was truncated")
		}
	})
}

func TestLogShowsRecordsAndTheirEffects(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		m, _ := f.member("w1")
		f.waitUntilCaughtUp(m, 1)
		m.Terminate()
		f.refuseWrites()
		code, out, errs := f.command("log", "-group", "orders")
		require.Zero(t, code, errs)
		for _, want := range []string{
			`(?m)^0  \S+Z  w1 \([0-9a-f]{8}\) joins from \S+ with a lease of 1.5s, subscribed to nothing\n    w1 \([0-9a-f]{8}\) is a member$`,
			`(?m)^\d+  \S+Z  w1 \([0-9a-f]{8}\) changes its subscription: orders \(6 partitions\)\n    subscription updated$`,
			`(?m)^\d+  \S+Z  w1 \([0-9a-f]{8}\) claims orders/0-5\n    granted to w1 \([0-9a-f]{8}\): orders/0-5$`,
			`(?m)^\d+  \S+Z  heartbeat of w1 \([0-9a-f]{8}\): .*orders/\S+ at 20.*\n    committed: .*orders/\S+ at 20`,
			`(?m)^\d+  \S+Z  w1 \([0-9a-f]{8}\) leaves.*\n(    .*\n)*    w1 \([0-9a-f]{8}\) has left$`,
		} {
			assert.Regexp(t, want, out)
		}
		assert.NotContains(t, out, "VIOLATION")

		code, out, _ = f.command("log", "-group", "orders", "-o", "json", "-all")
		require.Zero(t, code)
		lines := strings.Split(strings.TrimSpace(out), "\n")
		for i, line := range lines {
			var r marshal.LogRecord
			require.NoError(t, json.Unmarshal([]byte(line), &r))
			require.EqualValues(t, i, r.Offset)
			require.Equal(t, "w1", r.Client)
			require.True(t, r.Replayed)
		}
		for _, c := range []struct {
			args []string
			want int
		}{
			{[]string{"-from", "3"}, len(lines) - 3},
			{[]string{"-since", "1h"}, len(lines)},
			{[]string{"-from", "2030-01-02T15:04:05Z"}, 0},
			{[]string{"-from", "2020-01-02T15:04:05Z"}, len(lines)},
		} {
			code, out, errs := f.command(append([]string{"log", "-group", "orders", "-o", "json", "-all"}, c.args...)...)
			assert.Zero(t, code, errs)
			assert.Equal(t, c.want, strings.Count(out, "\n"), c.args)
		}
		code, _, errs = f.command("log", "-group", "oders")
		assert.Equal(t, 3, code)
		assert.Contains(t, errs, "there is no record of group oders in partition 3 of __marshal")
		code, _, errs = f.command("verify", "-group", "oders")
		assert.Equal(t, 3, code)
		assert.Contains(t, errs, "there is no record of group oders in partition 3 of __marshal")
	})
}

func TestVerifyNamesGroupsWhoseHistoryIsTruncated(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		m, _ := f.member("w1")
		f.waitUntilCaughtUp(m, 1)
		m.Terminate()
		f.refuseWrites()
		shard := f.shard()
		_, next, err := f.Offsets(marshal.MarshalTopic, shard)
		require.NoError(t, err)
		require.NoError(t, f.DeleteRecords(marshal.MarshalTopic, shard, next-2))
		code, out, errs := f.command("verify")
		assert.Zero(t, code, errs)
		assert.Equal(t, "1 group, 2 records, 0 of them replayed: 0 findings\nnot replayed, no snapshot is left: orders\n", out)
		code, _, errs = f.command("verify", "-group", "orders")
		assert.Equal(t, 3, code)
		assert.Contains(t, errs, "cannot replay group orders")
		_, out, _ = f.command("log", "-group", "orders")
		assert.Contains(t, out, "(not replayed: ")
	})
}

func TestVerifyPrintsNoControlCharactersOfAFinding(t *testing.T) {
	var out bytes.Buffer
	r := report{Found: []marshal.LogRecord{{Findings: []string{"client a\n\tb\x1b"}}}}
	require.NoError(t, r.print(&tool{stdout: &out, output: new("table")}))
	assert.Contains(t, out.String(), "client a\ufffd\ufffdb\ufffd\n")
}

func TestSeekMovesARunningGroup(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		m, c := f.member("w1")
		f.waitUntilCaughtUp(m, 1)
		code, out, errs := f.command("seek", "-group", "orders", "-topic", "orders", "-earliest", "-n")
		require.Zero(t, code, errs)
		require.Equal(t, 6, strings.Count(out, "  20    0   not set: dry run\n"), out)
		require.Contains(t, out, "TOPIC   PARTITION  FROM  TO\n")
		f.command("seek", "-group", "oders", "-topic", "orders", "-earliest")
		require.NotContains(t, shardText(t, f), "marshal-seek", "a dry run or a refused seek should write nothing")

		messages := c.read.Load()
		code, out, errs = f.command("seek", "-group", "orders", "-topic", "orders", "-partition", "2", "-offset", "15", "-o", "json")
		require.Zero(t, code, errs)
		require.JSONEq(t, `{"group": "orders", "topic": "orders", "dry_run": false, "partitions": [{"partition": 2, "from": 20, "to": 15}]}`, out)
		f.waitFor("five messages are redelivered", func() bool { return c.read.Load() == messages+5 })
		f.waitUntilCaughtUp(m, 1)
		code, out, errs = f.command("seek", "-group", "orders", "-topic", "orders", "-back", "1h") // every message is less than an hour old
		require.Zero(t, code, errs)
		require.Regexp(t, `(?m)^orders  5          20    0$`, out)
		f.waitFor("all messages are redelivered", func() bool { return c.read.Load() == messages+5+120 })
		f.waitUntilCaughtUp(m, 1)
		code, out, errs = f.command("verify")
		assert.Zero(t, code, out+errs)
	})
}

func TestSeekMovesAGroupThatIsNotRunning(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		m, _ := f.member("w1")
		f.waitUntilCaughtUp(m, 1)
		m.Terminate()
		code, out, errs := f.command("seek", "-group", "orders", "-topic", "orders", "-time", time.Now().Add(time.Hour).UTC().Format(time.RFC3339))
		require.Zero(t, code, errs)
		require.Regexp(t, `(?m)^orders  0          20    20$`, out, "a time after the newest message should seek to the end")
		code, _, errs = f.command("seek", "-group", "orders", "-topic", "orders", "-earliest", "-partition", "4")
		require.Zero(t, code, errs)
		at, _, err := f.Committed("orders", "orders", 4)
		require.NoError(t, err)
		assert.Zero(t, at, "the offset committed in Kafka should move too")
		m, c := f.member("w1")
		f.waitUntilCaughtUp(m, 1)
		assert.EqualValues(t, 20, c.read.Load(), "only one partition's messages should be redelivered")
	})
}

func TestSeekRefusesATimeWithoutAZoneIfItCouldSkipMessages(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		m, _ := f.member("w1")
		f.waitUntilCaughtUp(m, 1)
		m.Terminate()
		began := time.Now().UTC()
		for range 2 { // a backlog at offsets 20 and 30, after one and two hours
			time.Sleep(time.Hour)
			_, err := f.Fill("orders", 3, 10, 10)
			require.NoError(t, err)
		}
		at := func(d time.Duration) string { return began.Add(d).Format("2006-01-02T15:04:05") }
		for _, c := range []struct {
			args   string
			code   int
			offset int64
		}{
			{"-group orders -time " + at(6*time.Hour+30*time.Minute), 2, 20}, // an hour ago in India
			{"-group orders -time " + at(90*time.Minute), 2, 20},
			{"-group orders -back " + at(90*time.Minute), 2, 20},
			{"-group orders -n -time " + at(90*time.Minute), 2, 20},
			{"-group unknown -force -time " + at(90*time.Minute), 2, 20},
			{"-group orders -time " + at(30*time.Minute), 0, 20},
			{"-group orders -time " + at(90*time.Minute) + "Z", 0, 30},
			{"-group orders -time " + at(30*time.Minute), 0, 20}, // a rewind
			{"-group orders -time " + fmt.Sprint(began.Add(90*time.Minute).UnixMilli()), 0, 30},
		} {
			code, _, errs := f.command(strings.Fields("seek -topic orders " + c.args)...)
			assert.Equal(t, c.code, code, c.args)
			assert.Equal(t, c.code != 0, strings.Contains(errs, "could skip messages"), errs)
			offset, _, err := f.Committed("orders", "orders", 3)
			require.NoError(t, err)
			assert.Equal(t, c.offset, offset, c.args)
		}
	})
}

func TestSeekThroughAnIsolatedBrokerFindsTheRealEnd(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t, testutil.WithBrokers(3), testutil.WithTopic(marshal.MarshalTopic, 32))
		require.NoError(t, f.Kfake().MoveTopicPartition("orders", 0, 0))
		testenv.Isolate(t, f.Cluster, 0).Fence()
		_, err := f.Fill("orders", 0, 5, 10)
		require.NoError(t, err)

		code, _, errs := runCommand(t, "seek", "-brokers", f.Addrs()[0], "-group", "orders", "-topic", "orders", "-latest", "-force")
		require.Zero(t, code, errs)
		committed, _, err := f.Committed("orders", "orders", 0)
		require.NoError(t, err)
		assert.EqualValues(t, 25, committed)
	})
}

func TestSeekRefusesUnknownTargets(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		m, _ := f.member("w1")
		f.waitUntilCaughtUp(m, 1)
		for _, c := range []struct {
			args, says string
			code       int
		}{
			{"-group orders -topic orders -partition 9 -earliest", "orders has 6 partitions, so there is no partition 9; nothing was set", 1},
			{"-group orders -topic orders -partition 1 -offset 21", "orders/1 has offsets 0 to 20, not 21; nothing was set", 1},
			{"-group orders -topic nothing -earliest", "topic nothing does not exist", 1},
			{"-group oders -topic orders -earliest", "group oders has no offsets for topic orders in __marshal", 1},
		} {
			code, out, errs := f.command(append([]string{"seek"}, strings.Fields(c.args)...)...)
			assert.Equal(t, c.code, code, c.args)
			assert.Empty(t, out, c.args)
			assert.Contains(t, errs, c.says, c.args)
		}
		code, _, errs := f.command("seek", "-group", "new", "-topic", "orders", "-latest", "-force")
		assert.Zero(t, code, errs)
	})
}

func TestInvalidCommandLinesAreUsageErrors(t *testing.T) {
	t.Setenv("MARSHAL_BROKERS", "")
	for _, c := range []struct{ args, says string }{
		{"", "usage: marshal <command>"},
		{"nonsense", `unknown command "nonsense"`},
		{"state", "no brokers: use -brokers, MARSHAL_BROKERS, or bootstrap.servers"},
		{"state -brokers ,", "no brokers"},
		{"state -brokers a:1 -o xml", "-o xml: use table or json"},
		{"state -brokers a:1 more", `unexpected argument "more"`},
		{"state -brokers a:1 -timeout 0s", "-timeout 0s: must be positive"},
		{"state -brokers foo", "broker foo: use host:port, as in foo:9092"},
		{"seek -brokers a:1,b: -group g -topic t -earliest", "broker b:: use host:port, as in b:9092"},
		{"demo -brokers foo", "broker foo: use host:port, as in foo:9092"},
		{"verify -brokers :9092", "broker :9092: use host:port"},
		{"verify -brokers a:1 -since -1s", "-since -1s: must be positive"},
		{"log -brokers a:1 -group g -partition 3", "-partition needs -topic"},
		{"log -brokers a:1 -group g -topic t -partition -3", "-partition -3: use a partition number, or -1 for all"},
		{"log -brokers a:1 -group g -all -no-heartbeats", "-all and -no-heartbeats cannot be combined"},
		{"state -nonsense", "unknown flag -nonsense"},
		{"state -config /does/not/exist", "-config: open /does/not/exist"},
		{"log -brokers a:1", "-group is required"},
		{"log -brokers a:1 -group g -from yesterday", "-from yesterday: use an offset, or a time"},
		{"log -brokers a:1 -group g -from 1 -since 1h", "-from and -since cannot be combined"},
		{"log -brokers a:1 -group g -since -1h", "-since -1h0m0s: must be positive"},
		{"seek -brokers a:1 -group g -earliest", "-group and -topic are required"},
		{"seek -brokers a:1 -group g -topic t", "give exactly one of -offset, -time, -back, -earliest and -latest (got 0)"},
		{"seek -brokers a:1 -group g -topic t -earliest -latest", "(got 2)"},
		{"seek -brokers a:1 -group g -topic a,b -back 10m", "-topic a,b: seek one topic at a time"},
		{"seek -brokers a:1 -group g -topic t -offset 3", "-offset needs -partition"},
		{"seek -brokers a:1 -group g -topic t -partition 1 -offset -3", "-offset needs -partition and must not be negative"},
		{"seek -brokers a:1 -group g -topic t -partition -3 -latest", "-partition -3: use a partition number, or -1 for all"},
		{"seek -brokers a:1 -group g -topic t -time noon", "-time noon: use a time"},
		{"seek -brokers a:1 -group g -topic t -back -1h", "-back -1h0m0s: must be positive"},
		{"demo -log-topic a/b", `-log-topic "a/b": use up to 249 letters`},
		{"demo -config=", "-config needs a file"},
		{"demo -config /dev/null", "no brokers: use -brokers"},
		{"demo -brokers user:password@foo:9092", "put credentials in the -config file"},
		{"demo -plant typo", "-plant typo: use one of overlap"},
		{"dev -addr 9092", "-addr 9092: use host:port"},
		{"dev -addr 127.0.0.1:99999", "use host:port"},
		{"verify -brokers a:1 -since 7dys", "use a duration"},
		{"version 1", `unexpected argument "1"`},
		{"demo -brokers", "-brokers needs a value"},
	} {
		var out, errs bytes.Buffer
		assert.Equal(t, 2, run(context.Background(), strings.Fields(c.args), &out, &errs), c.args)
		assert.Contains(t, errs.String(), c.says, c.args)
		assert.Empty(t, out.String(), c.args)
	}
}

func TestEveryCommandHasHelp(t *testing.T) {
	for name := range commands {
		var out, errs bytes.Buffer
		assert.Zero(t, run(context.Background(), []string{name, "-h"}, &out, &errs), name)
		assert.Empty(t, errs.String(), name)
		assert.Regexp(t, `^usage: marshal `+name+` \[flags\]\n\n[A-Z]`, out.String())
		assert.Contains(t, usage, "\n  "+name+" ", "the usage text should list every command")
		assert.LessOrEqual(t, longestLine(out.String()), 120, name)
	}
	var out, errs bytes.Buffer
	assert.Zero(t, run(context.Background(), []string{"help"}, &out, &errs))
	assert.Equal(t, usage, out.String())
	out.Reset()
	assert.Zero(t, run(context.Background(), []string{"version"}, &out, &errs))
	assert.Regexp(t, `^marshal \S+ go1\.`, out.String())
}

func longestLine(text string) (n int) {
	for line := range strings.Lines(text) {
		n = max(n, len(line))
	}
	return n
}

// TestHelpExamplesAreValid runs each example in the help of state, log, verify and seek. Each must get
// past the parsing of its flags, and fail only when it connects to the brokers.
func TestHelpExamplesAreValid(t *testing.T) {
	simulate(t, func(t *testing.T) {
		n := 0
		for _, about := range []string{aboutState, aboutLog, aboutVerify, aboutSeek} {
			for _, m := range regexp.MustCompile(`(?m)^  marshal (.+?)  `).FindAllStringSubmatch(about, -1) {
				var out, errs bytes.Buffer
				code := run(commandContext(t), append(strings.Fields(m[1]), "-brokers", testenv.RefusingAddr(t), "-timeout", "100ms"), &out, &errs)
				assert.Equal(t, 3, code, "%s: %s", m[1], errs.String())
				n++
			}
		}
		assert.Equal(t, 8, n)
	})
}

func TestCommandsFailWhenBrokersAreUnreachable(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, args := range []string{"state", "log -group g", "verify", "seek -group g -topic t -earliest"} {
			var out, errs bytes.Buffer
			began := time.Now()
			code := run(commandContext(t), append(strings.Fields(args), "-brokers", testenv.RefusingAddr(t), "-timeout", "300ms"), &out, &errs)
			assert.Equal(t, 3, code, args)
			assert.Less(t, time.Since(began), patience, args)
			assert.Contains(t, errs.String(), "127.0.0.1", args)
			assert.Empty(t, out.String(), args)
		}
	})
}

func TestCommandsDoNotCreateTheCoordinationTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := &fleet{t, testutil.NewCluster(t, testutil.WithTopic("t", 1))}
		for _, args := range []string{"state", "log -group g", "verify", "seek -group g -topic t -earliest"} {
			code, _, errs := f.command(append(strings.Fields(args), "-timeout", "5s")...)
			assert.Equal(t, 3, code, args)
			assert.NotEmpty(t, errs, args)
		}
		_, _, err := f.Offsets(marshal.MarshalTopic, 0)
		assert.Error(t, err, "the coordination topic should not exist")
	})
}

// timeoutContext returns a [commandContext] that expires, so that a call that hangs fails the test.
func timeoutContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(commandContext(t), patience)
	t.Cleanup(cancel)
	return ctx
}

// shardText returns the concatenated values of all records in the group's shard. Client IDs appear in
// it as plain text.
func shardText(t *testing.T, f *fleet) (all string) {
	t.Helper()
	for _, m := range f.readShard(f.shard()) {
		all += string(m.Value)
	}
	return all
}

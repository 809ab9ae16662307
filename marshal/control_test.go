package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// succeeds runs a command on the group "orders", requires exit code 0, and returns its output.
func (f *fleet) succeeds(line string) string {
	f.t.Helper()
	code, out, errs := f.command(strings.Fields(line + " -group orders")...)
	f.t.Logf("$ marshal %s\n%s%s", line, out, errs)
	require.Zero(f.t, code)
	return out
}

// countRecords returns the number of records in the coordination topic. All records of one member count
// as one, because a write that a worker has abandoned can still arrive after the worker has stopped.
func (f *fleet) countRecords() int {
	cluster, err := marshal.Dial("counter", f.Addrs(), f.network(), marshal.WithLogger(testutil.Logger(f.t)), marshal.WithoutTopicCreation())
	require.NoError(f.t, err)
	defer cluster.Terminate()
	members, others := map[string]bool{}, 0
	for r, err := range cluster.Log(f.t.Context(), "") {
		if require.NoError(f.t, err); r.Instance == "" {
			others++
		} else {
			members[r.Instance] = true
		}
	}
	return len(members) + others
}

// The commands have bad input, would change nothing, or are dry runs.
func TestControlCommandsWithoutEffectWriteNoRecords(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		m, c := f.member("worker-1")
		f.waitUntilCaughtUp(m, 1)
		c.Terminate(false)
		m.Terminate()
		before := f.countRecords()
		const orders = " -group orders -topic orders"
		for _, c := range []struct {
			line string
			code int
			want string
		}{
			{"pause -group oders -topic orders", 1, `no group oders in __marshal; did you mean "orders"?`},
			{"pause -group oders -topic orders -o json", 1, `"error":"there is no group`},
			{"pause -group orders -topic Orders", 1, `no topic Orders in group orders; did you mean "orders"?`},
			{"drain -group orders -client worker1", 1, `did you mean "worker-1"?`},
			{"resume -partition 6" + orders, 1, "partitions 0 to 5"},
			{"skip -partition 0 -offset 20" + orders, 1, "no offset 20 in orders/0"},
			{"skip -partition 0 -offset 19" + orders, 0, "already finished"},
			{"skip -offset 1" + orders, 2, "-partition is required"},
			{"pause -partition 4294967296" + orders, 2, "use a partition number"},
			{"pause -reason " + strings.Repeat("x", 1025) + orders, 2, "at most"},
			{"pause -n" + orders, 0, "would pause orders"},
			{"resume" + orders, 0, "is not paused"},
			{"drain --dry-run -group orders -client worker-1", 0, "reserved for the member's restart"},
			{"why -partition 0" + orders, 0, "parked by worker-1"},
			{"why -group orders -topic oders", 1, `did you mean "orders"?`},
			{"why -group oders", 3, `did you mean "orders"?`},
			{"state -group oders", 3, `did you mean "orders"?`},
			{"log -group oders", 3, `did you mean "orders"?`},
			{"log -group orders -topic oders", 0, `did you mean "orders"?`},
			{"verify -group oders", 3, `did you mean "orders"?`},
			{"state -at 2999-01-01T00:00:00Z", 2, "in the future"},
			{"state -at 1h", 0, "no members"},
			{"groups", 0, "orders  stopped  0        6/6"},
		} {
			code, out, errs := f.command(strings.Fields(c.line)...)
			assert.Equal(t, c.code, code, c.line)
			assert.Contains(t, out+errs, c.want, c.line)
		}
		assert.Equal(t, before, f.countRecords())
	})
}

func TestPauseAndSkipOnStoppedGroupApplyWhenItStarts(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		m, _ := f.member("w1")
		f.waitUntilCaughtUp(m, 1)
		m.Terminate()
		for p := range int32(2) {
			_, err := f.Fill("orders", p, 5, 10)
			require.NoError(t, err)
		}
		assert.Regexp(t, `(?s)^Paused orders .*No running worker.*retention.*To undo: marshal resume -group orders -topic orders -brokers `,
			f.succeeds("pause -topic orders -by ops -reason failover\x1b"))
		assert.Regexp(t, `(?s)already paused.*by ops`, f.succeeds("pause -topic orders"))
		f.succeeds("skip -topic orders -partition 0 -offset 22")
		f.succeeds("resume -topic orders -partition 0")
		assert.Contains(t, f.succeeds("log -topic orders -partition 1 -no-heartbeats"), "ops pauses orders (whole) (failover�)")

		m, c := f.member("w2")
		f.waitFor("partition 0 is committed", func() bool { return m.State().Keys[0].Next == 25 })
		assert.EqualValues(t, 4, c.read.Load())
		assert.Contains(t, f.succeeds("why"), "INFO paused: orders/1, orders/2,")
		assert.Contains(t, f.succeeds("state"), "PAUSED orders except partitions [0] by ops")
		f.succeeds("resume -topic orders")
		f.waitUntilCaughtUp(m, 1)
		assert.EqualValues(t, 9, c.read.Load())
	})
}

func TestDrainListsMovedAndUnmovablePartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		m, _ := f.member("w1")
		f.waitUntilCaughtUp(m, 1)
		assert.Regexp(t, `(?s)keeps 6 of its 6 claims.*no other member`, f.succeeds("drain -client w1 -n"))
		f.member("w2")
		f.waitUntilCaughtUp(m, 2)
		require.NoError(t, f.CreateTopic("manual", 1, nil))
		require.True(t, m.ClaimPartition("manual", 0))
		assert.Regexp(t, `(?s)keeps 1 of its 4 claims.*claimed manually.*manual/0\n  moved to w2: orders/\d, orders/\d, orders/\d\n`,
			f.succeeds("drain -client w1 -by ops -reason disk"))
		assert.Contains(t, f.succeeds("drain -client w1 -o json"), `"changed":false,"in_effect":true`)
		h, err := m.Admin().History(timeoutContext(t), "orders", marshal.HistoryQuery{Limit: 1})
		require.NoError(t, err)
		assert.Contains(t, f.succeeds(fmt.Sprint("why -topic orders -partition ", h.Changes[0].Partition)), "from w1 to w2: ops drained the owner (disk)")
		f.succeeds("undrain -client w1")
		f.waitFor("w1 gets partitions back", func() bool { return m.State().Instances[0].Claims > 1 })
	})
}

//go:build integration

package integration

import (
	"encoding/json"
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// operator watches and controls a fixture's group through the marshal binary alone.
type operator struct {
	*fixture
	binary    string
	durations map[string][]time.Duration
}

// buildCommand returns the path of a new marshal binary.
func buildCommand(t *testing.T) string {
	binary := filepath.Join(t.TempDir(), "marshal")
	out, err := exec.Command("go", "build", "-o", binary, "../marshal").CombinedOutput()
	require.NoError(t, err, "%s", out)
	return binary
}

func newOperator(t *testing.T) *operator {
	o := &operator{binary: buildCommand(t), durations: map[string][]time.Duration{}}
	o.fixture = newFixture(t, ttl(4*time.Second), func(s *fixture) { s.unwatched = true })
	return o
}

func (o *operator) try(args ...string) (string, error) {
	cmd := exec.CommandContext(o.t.Context(), o.binary, args...)
	cmd.Env = []string{"MARSHAL_BROKERS=" + strings.Join(o.addrs, ",")}
	began := time.Now()
	out, err := cmd.CombinedOutput()
	o.durations[args[0]] = append(o.durations[args[0]], time.Since(began))
	return string(out), err
}

// command runs a command line on the group, and returns its output.
func (o *operator) command(line string) string {
	o.t.Helper()
	out, err := o.try(append(strings.Fields(line), "-group", o.group)...)
	o.t.Logf("$ marshal %s\n%s", line, out)
	require.NoError(o.t, err)
	return out
}

// await polls "marshal state" until the group's state satisfies ok, and returns that state.
func (o *operator) await(what string, ok func(marshal.GroupState) bool) marshal.GroupState {
	o.t.Helper()
	var states []marshal.GroupState
	o.poll(200*time.Millisecond, what, func() bool {
		states = nil
		out, err := o.try("state", "-group", o.group, "-o", "json")
		return err == nil && json.Unmarshal([]byte(out), &states) == nil && len(states[0].Keys) > 0 && ok(states[0])
	})
	return states[0]
}

// finishes counts how often the workers have finished each offset of each partition.
func (o *operator) finishes() map[int32]map[int64]int {
	logs, err := testutil.ReadHandoutLogs(o.dir)
	require.NoError(o.t, err)
	counts := map[int32]map[int64]int{}
	for _, log := range logs {
		for _, f := range log.Finishes {
			if counts[f.Partition] == nil {
				counts[f.Partition] = map[int64]int{}
			}
			counts[f.Partition][f.First]++
		}
	}
	return counts
}

// The test is not parallel, because it times the commands.
func TestCommandLineDiagnosesAndRepairsARunningGroup(t *testing.T) {
	requireBrokers(t, oneBroker|embedded)
	o := newOperator(t)
	const partitions, batch, poisonAt = 4, 20, 20
	topic := o.topic("orders", partitions, nil)
	running := map[string]*workers.Process{}
	start := func(names ...string) {
		for _, name := range names {
			running[name] = o.start(o.worker(name, []string{topic}, func(w *workers.Worker) { w.Read, w.Poison = workers.Run, "poison" }))
		}
	}
	// caughtUp returns a condition: every partition is owned by a running worker, partition 0 has the
	// given lag, and the others have none.
	caughtUp := func(lag int64) func(marshal.GroupState) bool {
		return func(s marshal.GroupState) bool {
			return !slices.ContainsFunc(s.Keys, func(k marshal.KeyLag) bool {
				return k.Instance == "" || running[k.Client] == nil || k.Partition > 0 && k.Lag != 0
			}) && s.Keys[0].Lag == lag
		}
	}
	shared := func(s marshal.GroupState) bool {
		return len(s.Instances) == 2 && s.Instances[0].Claims == partitions/2 && caughtUp(0)(s)
	}
	o.fill(topic, partitions, poisonAt)
	start("a", "b")
	o.await("two workers to share the topic", shared)
	listed, err := o.try("groups")
	require.NoError(t, err, listed)
	assert.Regexp(t, o.group+` +running +2 +4/4`, listed)

	producer := o.client.NewProducer(topic, 0)
	defer producer.Close()
	_, err = producer.Append(o.within(patience), []kafka.Message{{Value: []byte("poison")}})
	require.NoError(t, err)
	o.fill(topic, partitions, batch)
	o.await("the owner to report the failing message", func(s marshal.GroupState) bool {
		return slices.ContainsFunc(s.Keys[0].Conditions, func(c marshal.Condition) bool { return c.Failing > 0 })
	})
	first := " -topic " + topic + " -partition 0"
	skip := regexp.MustCompile(`skip -group .*`).FindString(o.command("why" + first))
	require.Equal(t, fmt.Sprint("skip -group ", o.group, first, " -offset ", poisonAt), skip)
	o.command(skip + " -reason unparsable")
	owner := o.await("the skip to free the partition", caughtUp(0)).Keys[0].Client

	o.command("pause" + first)
	before := o.finishes()[0]
	o.kill(running[owner])
	delete(running, owner)
	o.fill(topic, partitions, batch)
	o.await("the failover", caughtUp(batch))
	assert.Contains(t, o.command("why"+first), owner+" was evicted")
	for name, p := range running {
		o.term(p)
		delete(running, name)
	}
	o.fill(topic, partitions, batch)
	start("c", "d")
	o.await("the restart", caughtUp(2*batch))
	require.Equal(t, before, o.finishes()[0], "the paused partition should deliver nothing")
	o.command("resume" + first)
	o.await("the backlog to be read", shared)

	o.fill(topic, partitions, batch)
	assert.Contains(t, o.command("drain -client c"), "moved to d")
	assert.Regexp(t, `(?m)^c +\S+ +\S+ +0 .*drained$`, o.command("state"))
	o.command("undrain -client c")
	final := o.await("the partitions to return", shared)
	assert.Contains(t, o.command("log -no-heartbeats"+first), "(unparsable)")
	o.command("verify")

	want := map[int32]map[int64]int{}
	for _, k := range final.Keys {
		want[k.Partition] = map[int64]int{}
		for offset := range k.End {
			want[k.Partition][offset] = 1
		}
	}
	delete(want[0], poisonAt)
	assert.Equal(t, want, o.finishes(), "every other message is finished exactly once")
	for _, name := range slices.Sorted(maps.Keys(o.durations)) {
		figure(t, "marshal %s: %s", name, summarize(o.durations[name]))
		assert.Less(t, slices.Max(o.durations[name]), 2*time.Second, name)
	}
}

//go:build compat

package compat

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/txn"
	"github.com/kafka-marshal/marshal/internal/window"
	"github.com/kafka-marshal/marshal/testutil"
)

// A recovery fixture is what workers with ExactlyOnce and MaxCrashes left behind; see testdata/invoice.
// They finished the first invoiceCount messages of every partition, with these exceptions.
const (
	invoiceCount = 6

	soughtPartition, soughtOffset = 0, 2 // a Seek moved this partition back here after the last transaction
	stuckPartition, stuckOffset   = 1, 2 // paused, and this message is unfinished
	crashPartition, crashOffset   = 3, 6 // one more message, which has killed two workers while it ran alone

	replayPartition = 2 // paused, with two dead letters
	replayedOffset  = 1 // its replay was handled
	pendingOffset   = 3 // its replay is requested
)

// recovery holds the additional parts of a recovery or restore fixture.
type recovery struct {
	Checkpoints     []committedOffset // the transaction checkpoint of each partition
	LetterTopicID   []byte
	SeekAt          int64   `json:",omitempty"` // the offset of a recovery fixture's Seek in the coordination topic
	CrashedInEpochs []int64 // the epoch of crashPartition under each worker
}

func invoiceKey(partition int32, offset int64) string { return fmt.Sprintf("%d/%d", partition, offset) }

// produceInvoice appends a message that is the same in every run, because a replay checks its fingerprint.
func (f *fleet) produceInvoice(partition int32, offset int64) {
	key := invoiceKey(partition, offset)
	value := map[string]string{
		invoiceKey(stuckPartition, stuckOffset):     "retry",
		invoiceKey(replayPartition, replayedOffset): "reject",
		invoiceKey(replayPartition, pendingOffset):  "reject",
		invoiceKey(crashPartition, crashOffset):     "crash",
	}[key]
	_, err := f.Produce(topic, partition, testutil.Message{Key: []byte(key), Value: []byte(value), Time: time.UnixMilli(1_700_000_000_000)})
	require.NoError(f.t, err)
}

// produceInvoices creates the workers' output topics, and produces every message but the one that crashes.
func (f *fleet) produceInvoices() {
	require.NoError(f.t, f.CreateTopic(outputTopic, 1, nil))
	require.NoError(f.t, f.CreateTopic(deadLetterTopic, 1, nil))
	for p := range int32(partitions) {
		for offset := range int64(invoiceCount) {
			f.produceInvoice(p, offset)
		}
	}
}

func orderKey(partition int32) lease.Key { return lease.Key{Topic: topic, Partition: partition} }

// extensionStates returns the state that the records lead to, from offset 0 and from each snapshot.
func (x fixture) extensionStates(t *testing.T) map[string]*extension.State {
	records := x.decoded()
	replay := func(world *lease.World, state extension.State) *extension.State {
		for _, r := range records[world.Last()+1:] {
			state.Apply(world, &r, world.Apply(&r, nil))
		}
		return &state
	}
	states := map[string]*extension.State{
		"from the records": replay(lease.NewWorld(lease.TopicID(x.TopicIDs[marshal.MarshalTopic])), extension.State{}),
	}
	var snapshots history.Assembler
	for _, r := range records {
		if r.Kind == lease.KindSnapshot {
			_, snapshot, complete, err := snapshots.Add(&r)
			require.NoError(t, err)
			require.True(t, complete, "the snapshots of so small a group have one chunk")
			states[fmt.Sprint("from the snapshot at ", r.Offset)] = replay(snapshot, extension.Restore(snapshot, r.Snapshot.Extension))
		}
	}
	require.Greater(t, len(states), 1, "the fixture has no snapshot")
	return states
}

// The recovery state consists of crash records, replays and transactions.
func TestRecoveryStateWrittenByEachReleaseIsDecoded(t *testing.T) {
	forEachRelease(t, level5OrLater, func(t *testing.T, release version) {
		x := loadFixture(t, recoveryFixtures, release)
		for source, state := range x.extensionStates(t) {
			t.Run(source, func(t *testing.T) {
				x.assertCrashes(t, state)
				x.assertReplays(t, state.Replays())
				assert.Equal(t, extension.SeekMark{Offset: x.Recovery.SeekAt, Exact: true}, state.SeekMark(orderKey(soughtPartition)))
				assert.Zero(t, state.SeekMark(orderKey(stuckPartition)))
			})
		}
		t.Run("transaction checkpoints", x.assertCheckpoints)
	})
}

func (x fixture) assertCrashes(t *testing.T, state *extension.State) {
	crashes, ok := state.Crashes(orderKey(crashPartition))
	require.True(t, ok)
	assert.Equal(t, lease.TopicID(x.TopicIDs[topic]), crashes.TopicID)
	assert.EqualValues(t, crashOffset, crashes.Next)
	assert.Equal(t, 2, crashes.Count)
	assert.Equal(t, window.Range{From: crashOffset, To: crashOffset + 8}, crashes.Suspects, "the range that the second worker announced")
	epochs := x.Recovery.CrashedInEpochs
	assert.Equal(t, []extension.Blame{{Offset: crashOffset, Epoch: epochs[2]}, {Offset: crashOffset, Epoch: epochs[3]}}, crashes.Blames)

	_, ok = state.Crashes(orderKey(soughtPartition))
	assert.False(t, ok, "an ordinary Seek must clear the crash history")
}

func (x fixture) assertReplays(t *testing.T, replays *extension.Replays) {
	assert.Equal(t, []string{deadLetterTopic}, replays.LetterTopics())
	requests := replays.Requests()
	require.Len(t, requests, 2)
	for i, want := range []struct {
		offset  int64
		outcome extension.ReplayOutcome
	}{{replayedOffset, extension.ReplayHandled}, {pendingOffset, extension.ReplayPending}} {
		q := requests[i]
		assert.Equal(t, orderKey(replayPartition), q.Key)
		assert.Equal(t, []string{"ops", "fixed", deadLetterTopic}, []string{q.By, q.Reason, q.LetterTopic})
		assert.Equal(t, lease.TopicID(x.Recovery.LetterTopicID), q.LetterTopicID)
		assert.Equal(t, []extension.ReplayOutcome{want.outcome}, q.Outcomes)
		require.Len(t, q.Entries, 1)
		assert.Equal(t, want.offset, q.Entries[0].Offset)
		assert.Equal(t, extension.Fingerprint(1_700_000_000_000, []byte(invoiceKey(replayPartition, want.offset)), []byte("reject")), q.Entries[0].Fingerprint)
		letter := extension.Letter{Topic: deadLetterTopic, TopicID: q.LetterTopicID, Offset: q.Entries[0].LetterOffset}
		assert.Equal(t, want.outcome == extension.ReplayHandled, replays.Done(letter), "the dead letter of offset %d", want.offset)
	}
}

func (x fixture) assertCheckpoints(t *testing.T) {
	require.Len(t, x.Recovery.Checkpoints, partitions)
	for _, o := range x.Recovery.Checkpoints {
		c, err := txn.Parse(o.Offset, o.Metadata)
		require.NoError(t, err)
		next, ranges := int64(invoiceCount), window.Ranges(nil)
		if o.Partition == stuckPartition {
			next, ranges = stuckOffset, window.Ranges{{From: stuckOffset + 1, To: invoiceCount}}
		}
		assert.Equal(t, next, c.Next, "partition %d", o.Partition)
		assert.Equal(t, ranges, c.Ranges, "partition %d", o.Partition)
		assert.Equal(t, lease.TopicID(x.TopicIDs[topic]), c.TopicID)
		assert.Positive(t, c.Mark.Offset)
		assert.Less(t, c.Mark.Offset, x.Recovery.SeekAt)
		assert.Equal(t, o.Metadata, c.Metadata(), "the current version writes it differently")
	}
}

func TestUpgradedWorkerResumesReplaysAndTransactions(t *testing.T) {
	forEachReleaseInParallel(t, level5OrLater, func(t *testing.T, release version) {
		x := loadFixture(t, recoveryFixtures, release)
		for start := range x.Digests {
			x.replay(t, start)
		}

		// The last snapshot is left out, because it gives the pending replay a date. The replay would
		// then expire a week after the fixture was recorded.
		t.Run("from the records", func(t *testing.T) {
			f := withRun(x.restore(t, x.Records[:x.Running]))
			c, stop := x.resume(f)
			f.cli(current, "resume -topic orders")
			f.await("the replay", func() bool { return len(f.directives(extension.ReportReplay)) == 2 })
			f.awaitInvoices()
			assert.EqualValues(t, 1, c.Stats().DeadLettered)
			stop()
			want := map[string]int{invoiceKey(stuckPartition, stuckOffset): 1, invoiceKey(replayPartition, pendingOffset): 1}
			for _, offset := range offsetsBetween(soughtOffset, invoiceCount) {
				want[invoiceKey(soughtPartition, offset)] = 1
			}
			assert.Equal(t, want, f.countHandled())
			f.verify()
		})

		t.Run("from transaction checkpoints alone", func(t *testing.T) {
			f := withRun(x.restore(t, nil))
			_, stop := x.resume(f)
			f.awaitInvoices()
			stop()
			assert.Equal(t, map[string]int{invoiceKey(stuckPartition, stuckOffset): 1, invoiceKey(crashPartition, crashOffset): 1}, f.countHandled())
		})
	})
}

// resume restores the transaction checkpoints, and starts a worker that can handle every message.
func (x fixture) resume(f *runFleet) (c *marshal.Consumer, stop func()) {
	for _, o := range x.Recovery.Checkpoints {
		f.commitAs(txn.Group(group), o)
	}
	return f.startExactlyOnceWith("current-1", nil, marshal.RunOptions{MaxCrashes: 2, DeadLetterTopic: deadLetterTopic})
}

func (f *fleet) awaitInvoices() {
	f.t.Helper()
	f.await("all messages to be committed", func() bool {
		return !slices.ContainsFunc(f.offsets(), func(o committedOffset) bool {
			_, end, err := f.Offsets(topic, o.Partition)
			require.NoError(f.t, err)
			return o.Offset != end
		})
	})
}

// buildInvoice builds testdata/invoice with the last release, and returns the program's path.
func buildInvoice(t *testing.T) string {
	source, err := filepath.Abs("testdata/invoice/main.go")
	require.NoError(t, err)
	program := filepath.Join(t.TempDir(), "invoice")
	lastRelease.tool(t, "go", "build", "-o", program, source)
	return program
}

// awaitUnstuckInvoices waits until everything is committed that the stuck message does not hold back.
func (f *fleet) awaitUnstuckInvoices() {
	f.t.Helper()
	f.await("all messages that can be finished to be committed", func() bool {
		return !slices.ContainsFunc(f.offsets(), func(o committedOffset) bool {
			return o.Offset != invoiceCount && (o.Partition != stuckPartition || o.Offset != stuckOffset)
		})
	})
}

// awaitCrash waits for an invoice worker to crash, and returns the epoch in which it owned crashPartition.
func (f *fleet) awaitCrash(worker *exec.Cmd, name string) int64 {
	f.t.Helper()
	require.EqualError(f.t, worker.Wait(), "exit status 3")
	keys := f.state(f.release).Keys
	k := keys[slices.IndexFunc(keys, func(k marshal.KeyState) bool { return k.Topic == topic && k.Partition == crashPartition })]
	require.Equal(f.t, name, k.Client)
	return k.Epoch
}

func TestRecordRecovery(t *testing.T) {
	skipUnlessRecording(t)
	invoice := buildInvoice(t)
	f := newRunFleet(t, lastRelease)
	f.produceInvoices()
	f.startBystander("released-1") // evicts the last worker, and writes the snapshot
	x := fixture{Recovery: &recovery{LetterTopicID: f.Kfake().TopicInfo(deadLetterTopic).TopicID[:]}}
	replay := func(offset int64) string {
		return "replay -by ops -reason fixed -key " + invoiceKey(replayPartition, offset)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 2*patience)
	defer cancel()
	for i := range 4 { // finding the message takes two crashes more than MaxCrashes
		name := fmt.Sprint("invoice-", i+1)
		worker := exec.CommandContext(ctx, invoice, f.Addrs()[0], name)
		require.NoError(t, worker.Start())
		if i == 0 {
			f.awaitUnstuckInvoices()
			f.cli(lastRelease, replay(replayedOffset))
			for _, p := range []int{stuckPartition, replayPartition} {
				f.cli(lastRelease, fmt.Sprint("pause -by ops -topic orders -partition ", p))
			}
			f.produceInvoice(crashPartition, crashOffset)
		}
		x.Recovery.CrashedInEpochs = append(x.Recovery.CrashedInEpochs, f.awaitCrash(worker, name))
	}
	f.await("the last eviction", func() bool {
		return !slices.ContainsFunc(f.state(lastRelease).Keys, func(k marshal.KeyState) bool { return k.Topic == topic && k.Instance != "" })
	})

	f.cli(lastRelease, fmt.Sprintf("seek -topic orders -partition %d -offset %d", soughtPartition, soughtOffset))
	f.requestReplay(lastRelease, replay(pendingOffset))
	x.Running = f.requestSnapshot()
	f.terminate("released-1")
	x.Recovery.Checkpoints = f.offsetsOf(txn.Group(group))
	x.complete(f.fleet, 0, x.Running)
	x.Recovery.SeekAt = int64(slices.IndexFunc(x.decoded(), func(r lease.Record) bool {
		return r.Kind == lease.KindDirective && r.Directive.Kind == lease.Seek
	}))
	writeFixture(t, recoveryFixtures, x)
}

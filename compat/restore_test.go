//go:build compat

package compat

import (
	"context"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/txn"
)

// A restore fixture holds what feature level 6 added. Its messages are those of a recovery fixture.
//
//   - An operator skipped the stuck message, and discarded the dead letter of discardedOffset.
//   - Then the message at crashOffset killed four workers, and the fifth made it a dead letter.
//   - The fifth worker wrote a snapshot and was killed. The snapshot has the skip and the offsets
//     blamed for the crashes, although the committed offsets have passed them.
//   - The sixth worker called Seek in OnAssigned to move both partitions back to offset 0, and did not
//     deliver from them.
//   - Finally it wrote a snapshot, which still has the skip and the blamed offsets, and marks both
//     partitions as interrupted.
const discardedOffset = 1 // in replayPartition

var restoredPartitions = []int32{stuckPartition, crashPartition}

func TestDiscardSkipAndCrashStateOfEachReleaseIsDecoded(t *testing.T) {
	forEachRelease(t, level6OrLater, func(t *testing.T, release version) {
		x := loadFixture(t, restoreFixtures, release)
		discard := x.assertDiscard(t)
		for source, state := range x.extensionStates(t) {
			t.Run(source, func(t *testing.T) {
				x.assertRestored(t, state)
				letter := extension.Letter{Topic: deadLetterTopic, TopicID: discard.TopicID, Offset: discard.Ranges[0].From}
				assert.Equal(t, discard.Ranges[0].To, state.Replays().NextWaiting(letter), "exactly one dead letter is done")
			})
		}
	})
}

// assertDiscard checks the fixture's only discard, and returns it.
func (x fixture) assertDiscard(t *testing.T) extension.Discard {
	var discards []extension.Discard
	for _, r := range x.decoded() {
		if d, ok := extension.ParseDiscard(&r.Directive); ok {
			discards = append(discards, d)
			assert.True(t, strings.HasPrefix(d.Directive().Body, r.Directive.Body), "the current version writes it differently")
		}
	}
	require.Len(t, discards, 1)
	d := discards[0]
	require.Len(t, d.Ranges, 1)
	assert.EqualValues(t, 1, d.Ranges[0].To-d.Ranges[0].From)
	assert.Positive(t, d.Newest)
	assert.Equal(t, extension.Discard{
		Key: lease.Key{Topic: deadLetterTopic}, TopicID: lease.TopicID(x.Recovery.LetterTopicID),
		Ranges: d.Ranges, Newest: d.Newest, Count: 1, By: "ops", Reason: "unwanted",
	}, d)
	return d
}

func (x fixture) assertRestored(t *testing.T, state *extension.State) {
	skips := state.Controls().Skips(orderKey(stuckPartition))
	require.Len(t, skips, 1)
	assert.EqualValues(t, stuckOffset, skips[0].Offset)
	assert.Equal(t, []string{"ops", "locked"}, []string{skips[0].By, skips[0].Reason})

	crashes, ok := state.Crashes(orderKey(crashPartition))
	require.True(t, ok)
	assert.Zero(t, crashes.Next)
	assert.EqualValues(t, crashOffset+1, crashes.Reach.Committed)
	epochs := x.Recovery.CrashedInEpochs
	assert.Equal(t, []extension.Blame{{Offset: crashOffset, Epoch: epochs[2]}, {Offset: crashOffset, Epoch: epochs[3]}}, crashes.Blames)

	for p := range int32(partitions) {
		assert.Equal(t, slices.Contains(restoredPartitions, p), state.Interrupted(orderKey(p)), "whether partition %d is interrupted", p)
	}
}

// A current worker delivers both partitions again, except for the skipped message and the one that crashes.
func TestSkipsAndCrashRecordsSurviveASeekBackAndAnUpgrade(t *testing.T) {
	forEachReleaseInParallel(t, level6OrLater, func(t *testing.T, release version) {
		x := loadFixture(t, restoreFixtures, release)
		for start := range x.Digests {
			t.Run(fmt.Sprint("from offset ", start), func(t *testing.T) {
				t.Parallel()
				f := withRun(x.replay(t, start))
				c, stop := x.resume(f)
				f.awaitInvoices()
				assert.EqualValues(t, 1, c.Stats().DeadLettered)
				stop()
				want := map[string]int{}
				for _, p := range restoredPartitions {
					for offset := range int64(invoiceCount) {
						want[invoiceKey(p, offset)] = 1
					}
				}
				delete(want, invoiceKey(stuckPartition, stuckOffset))
				assert.Equal(t, want, f.countHandled())
				f.verify()
			})
		}
	})
}

func TestRecordRestore(t *testing.T) {
	skipUnlessRecording(t)
	invoice := buildInvoice(t)
	f := newFleet(t, lastRelease)
	f.produceInvoices()
	x := fixture{Recovery: &recovery{LetterTopicID: f.Kfake().TopicInfo(deadLetterTopic).TopicID[:]}}
	ctx, cancel := context.WithTimeout(t.Context(), 3*patience)
	defer cancel()
	start := func(name string, restored ...string) *exec.Cmd {
		worker := exec.CommandContext(ctx, invoice, append([]string{f.Addrs()[0], name}, restored...)...)
		require.NoError(t, worker.Start())
		return worker
	}
	kill := func(worker *exec.Cmd) {
		require.NoError(t, worker.Process.Kill())
		require.EqualError(t, worker.Wait(), "signal: killed")
	}

	for i := range 4 {
		name := fmt.Sprint("invoice-", i+1)
		worker := start(name)
		if i == 0 {
			f.awaitUnstuckInvoices()
			f.cli(lastRelease, fmt.Sprintf("skip -by ops -reason locked -topic orders -partition %d -offset %d", stuckPartition, stuckOffset))
			f.awaitInvoices()
			f.cli(lastRelease, "discard -by ops -reason unwanted -key "+invoiceKey(replayPartition, discardedOffset))
			f.produceInvoice(crashPartition, crashOffset)
		}
		x.Recovery.CrashedInEpochs = append(x.Recovery.CrashedInEpochs, f.awaitCrash(worker, name))
	}
	worker := start("invoice-5")
	f.await("a heartbeat that passes the message", func() bool {
		return slices.ContainsFunc(f.state(lastRelease).Keys, func(k marshal.KeyState) bool { return k.Next == crashOffset+1 })
	})
	passed := f.requestSnapshot()
	kill(worker)

	worker = start("invoice-6", fmt.Sprint(stuckPartition), fmt.Sprint(crashPartition))
	f.await("both Seeks, and the other partitions to resume", func() bool {
		x.readNewRecords(f)
		x.TopicIDs = map[string][]byte{marshal.MarshalTopic: f.Kfake().TopicInfo(marshal.MarshalTopic).TopicID[:]}
		state := x.extensionStates(t)["from the records"]
		for p := range int32(partitions) {
			if state.Interrupted(orderKey(p)) != slices.Contains(restoredPartitions, p) {
				return false
			}
		}
		return len(f.directives(lease.Seek)) == len(restoredPartitions)
	})
	kept := f.requestSnapshot()
	kill(worker)
	x.Running = f.logEnd()
	x.Recovery.Checkpoints = f.offsetsOf(txn.Group(group))
	x.complete(f, 0, passed, kept)
	writeFixture(t, restoreFixtures, x)
}

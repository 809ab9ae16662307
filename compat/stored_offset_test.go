//go:build compat

package compat

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/testutil"
)

// Feature level 6 of the protocol adds coordination records and snapshot sections for an application
// that seeks back to its own stored offset in OnAssigned. One worker of level 5 reads these records as
// they are written, and another one starts from the snapshot.
func TestSeekToStoredOffsetWorksInAGroupWithTheThirdRelease(t *testing.T) {
	forEachReleaseInParallel(t, built([]version{thirdRelease}), testStoredOffsetsBesideLevel5)
}

func testStoredOffsetsBesideLevel5(t *testing.T, release version) {
	f := withRun(newFleet(t, release, testutil.WithTopic(outputTopic, 1)))
	f.start("released-1")
	f.startBystander("released-2")
	f.produce(afterPoison)
	f.awaitCommits()
	f.kill("released-1")

	t.Log("the successor of an evicted worker seeks back to a stored offset")
	const stored = 1
	var consumer *marshal.Consumer
	var sought atomic.Bool
	started, noticed := make(chan struct{}), make(chan struct{})
	hooks := &marshal.ClaimHooks{OnAssigned: func(ctx context.Context, c *marshal.Claim) error {
		if c.Partition != 0 {
			return nil
		}
		if sought.Swap(true) {
			select { // waits, because a commit would clear the crash history, and with it the notice about the older member
			case <-noticed:
			case <-ctx.Done():
			}
			return nil
		}
		<-started
		return consumer.Seek(ctx, topic, 0, stored)
	}}
	consumer, stop := f.startExactlyOnceWith("current-1", hooks, marshal.RunOptions{MaxCrashes: 2})
	close(started)
	f.await("a notice that names the older member", func() bool {
		return strings.Contains(fmt.Sprint(f.state(current).Notices), "member released-2 is too old to keep them")
	})
	close(noticed)
	f.produce(1)
	f.awaitCommits()
	f.await("a directive about interruptions", func() bool { return len(f.directives(extension.ReportInterruptions)) > 0 })
	seeks := f.directives(lease.Seek)
	require.Len(t, seeks, 1)
	assert.True(t, extension.IsRestoringSeek(&seeks[0]))
	assert.Contains(t, f.applicationLog("current-1"), "member released-2 is too old to keep them")
	counts := f.countHandled()
	assert.Equal(t, []int{1, 2}, []int{counts[fmt.Sprint("0/", stored-1)], counts[fmt.Sprint("0/", stored)]})
	f.requestSnapshot()
	f.terminate("released-2")
	f.verify()

	t.Log("rollback from a snapshot of level 6")
	start := f.requestSnapshot()
	stop()
	require.NoError(t, f.DeleteRecords(marshal.MarshalTopic, shard, start))
	from := f.produced
	f.start("released-3")
	f.terminate("released-3")
	for p, finished := range f.finished("released-3") {
		assert.Equal(t, offsetsBetween(from, f.produced), finished, "partition %d", p)
	}
	assert.Zero(t, f.count("base", start), "released-3 reset the group's history")
	f.checkWorkers()
	f.verify()
}

//go:build compat

package compat

import (
	"context"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// A worker with MaxCrashes takes over from a released worker that was killed. A second released worker
// reads its records, and a third takes over from its snapshot.
func TestReleasedWorkersShareAGroupWithCrashRecords(t *testing.T) {
	forEachReleaseInParallel(t, builtReleases, func(t *testing.T, release version) {
		f := newRunFleet(t, release)
		f.start("released-1")
		m, err := marshal.NewMarshaler("successor", group, f.Addrs(), marshal.WithLease(leaseTTL, 0), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer m.Terminate()
		f.startBystander("released-2")
		f.kill("released-1")
		f.produce(afterPoison)

		consumer, err := m.NewConsumer([]string{topic}, marshal.ConsumerOptions{})
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cancel()
		wg.Go(func() {
			assert.NoError(t, consumer.Run(ctx, func(context.Context, *marshal.Message) error { return nil }, marshal.RunOptions{MaxCrashes: 2}))
		})
		f.awaitCommits()
		require.True(t, strings.Contains(f.cli(current, "log -all"), "after a crash"), "the successor wrote no crash record")
		f.requestSnapshot()
		f.verify()

		cancel()
		wg.Wait()
		f.launch("released-3")
		f.produce(afterPoison)
		f.awaitCommits()
		f.verify()
	})
}

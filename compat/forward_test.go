//go:build compat

package compat

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"slices"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/testutil"
)

// A forwarder takes partitions from a released worker and hands them back. Each message goes to one of them.
func TestAForwarderSharesAGroupWithAReleasedWorker(t *testing.T) {
	inParallelAgainst(t, releases, func(t *testing.T, release version) {
		var mu sync.Mutex
		deliveries := map[string]int{}
		service := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			deliveries[r.Header.Get("Marshal-Partition")+"/"+r.Header.Get("Marshal-Offset")]++
		}))
		defer service.Close()

		f := newFleet(t, release)
		f.start("released-1")
		forwarder := exec.CommandContext(t.Context(), current.binary("marshal"),
			"forward", "-brokers", f.Addrs()[0], "-group", group, "-topic", topic, "-id", "forwarder", "-url", service.URL)
		require.NoError(t, forwarder.Start())
		f.await("the forwarder to commit", func() bool {
			f.produce(1)
			return slices.ContainsFunc(f.offsets(), func(o committedOffset) bool { return o.owner() == "forwarder" })
		})
		require.NoError(t, forwarder.Process.Signal(syscall.SIGTERM))
		require.NoError(t, forwarder.Wait())
		f.awaitBalance()
		f.stop("released-1")
		f.verify()

		mu.Lock()
		defer mu.Unlock()
		require.NotEmpty(t, deliveries)
		logs, err := testutil.ReadHandoutLogs(f.template.Dir)
		require.NoError(t, err)
		for _, log := range logs {
			for _, finish := range log.Finishes {
				for offset := finish.First; offset <= finish.Last; offset++ {
					deliveries[fmt.Sprint(finish.Partition, "/", offset)]++
				}
			}
		}
		assert.Len(t, deliveries, partitions*int(f.produced))
		for message, n := range deliveries {
			assert.Equal(t, 1, n, message)
		}
	})
}

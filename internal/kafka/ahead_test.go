package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kfake"
)

// A search for any broker can leave such a connection behind, open or still opening.
func TestFetchesLeaveAReservedConnectionThatNothingHasUsed(t *testing.T) {
	for name, before := range map[string]time.Duration{"opening": 0, "open": time.Second} {
		simulateSubtest(t, name, func(t *testing.T) {
			addrs := newCluster(t, kfake.NumBrokers(2)).ListenAddrs()
			p := dial(t, nil, addrs[0]).pool(addrs[1])
			p.mu.Lock()
			p.startDial(false)
			p.mu.Unlock()
			time.Sleep(before)

			p.reserve()
			time.Sleep(time.Second)
			assert.Nil(t, p.tryAcquire(t.Context(), need{dedicated: true}))
			if n := p.tryAcquire(t.Context(), need{}); assert.NotNil(t, n) {
				p.release(n)
			}
		})
	}
}

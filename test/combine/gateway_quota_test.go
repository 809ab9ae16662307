package combine

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// quota is a producer_byte_rate. The zero value is no quota. It counts every Produce request, so it
// also slows down heartbeats.
type quota struct {
	rate  int  // bytes per second, for each account
	plain bool // delay requests without telling the client, instead of throttling as Kafka does
}

func (q quota) String() string {
	if q.plain {
		return fmt.Sprintf("delay at %d kBps", q.rate/1000)
	}
	return fmt.Sprintf("throttle at %d kBps", q.rate/1000)
}

// timeFor returns how long some bytes take at the quota's rate.
func (q quota) timeFor(bytes int) time.Duration {
	return time.Duration(bytes) * time.Second / time.Duration(q.rate)
}

// account identifies what a quota applies to: all connections of one client ID to one broker.
type account struct{ client, addr string }

// meter measures the bytes of an account.
type meter interface {
	// charge returns how long a request waits, and how long its connection is muted after the response.
	charge(q quota, bytes int, now time.Time) (wait, throttle time.Duration)
}

// setQuota replaces the quota, and resets the meters.
func (g *gateway) setQuota(q quota) {
	g.locked(func() { g.quota, g.meters = q, map[account]meter{} })
}

func (g *gateway) charge(a account, bytes int) (wait, throttle time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case g.quota.rate == 0:
		return 0, 0
	case g.meters[a] != nil:
	case g.quota.plain:
		g.meters[a] = new(queueMeter)
	default:
		g.meters[a] = new(windowMeter)
	}
	return g.meters[a].charge(g.quota, bytes, time.Now())
}

// queueMeter lets requests pass one after the other, as a slow link would.
type queueMeter struct{ freeAt time.Time }

func (m *queueMeter) charge(q quota, bytes int, now time.Time) (wait, throttle time.Duration) {
	wait = max(m.freeAt.Sub(now), 0) + q.timeFor(bytes)
	m.freeAt = now.Add(wait)
	return wait, 0
}

// windowMeter follows Kafka's SampledStat, Rate and QuotaUtils, with the default of 11 windows of 1 s.
// An idle client can send ten seconds' worth at once.
type windowMeter struct{ samples []sample }

type sample struct {
	first, last time.Time
	bytes       int
}

func (m *windowMeter) charge(q quota, bytes int, now time.Time) (wait, throttle time.Duration) {
	const windows, window = 11, time.Second
	m.samples = slices.DeleteFunc(m.samples, func(s sample) bool { return now.Sub(s.last) >= windows*window })
	if n := len(m.samples); n == 0 || now.Sub(m.samples[n-1].first) >= window {
		m.samples = append(m.samples[max(n-windows, 0):], sample{first: now})
	}
	newest := &m.samples[len(m.samples)-1]
	newest.last = now
	newest.bytes += bytes

	total := 0
	for _, s := range m.samples {
		total += s.bytes
	}
	elapsed := now.Sub(m.samples[0].first)
	elapsed += max(windows-1-elapsed/window, 0) * window
	return 0, max(q.timeFor(total)-elapsed, 0)
}

func TestGatewayQuotaThrottlesLikeKafka(t *testing.T) {
	var m windowMeter
	began := time.Now()
	throttle := func(at time.Duration, bytes int) time.Duration {
		_, d := m.charge(quota{rate: 1000}, bytes, began.Add(at))
		return d
	}
	assert.Zero(t, throttle(0, 10_000), "ten windows' worth passes")
	assert.Equal(t, 1500*ms, throttle(500*ms, 2000), "12 s of bytes in 10.5 s")
	assert.Equal(t, 2*time.Second, throttle(5*time.Second, 0), "the period is padded to ten full windows")
	assert.Zero(t, throttle(11500*ms, 1000), "the first window has expired")
}

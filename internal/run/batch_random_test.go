package run

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// orderChecker is a handler that fails at random, and checks the order of the messages that it gets.
type orderChecker struct {
	t     *testing.T
	order Order

	mu       sync.Mutex
	random   *rand.Rand
	keys     map[position]string // "" for an unordered message
	previous map[position]int64  // the previous offset with the same key, or -1
	newest   map[string]int64
	running  map[string]bool
	finished map[position]int // how often each message was accepted, dead-lettered or skipped
	calm     bool             // random failures are off, so only bad messages fail
}

func isBad(p position) bool { return p.offset%97 == 13 }

func (l *orderChecker) note(p position, key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.order == OrderByPartition {
		key = "all"
	}
	if l.previous[p] = -1; key == "" || l.order == OrderNone {
		return
	}
	key = fmt.Sprint(p.partition, "/", key)
	l.keys[p], l.previous[p], l.newest[key] = key, l.newest[key]-1, p.offset+1
}

// begin checks that no key of a call is in another running call, and that no message overtakes an
// unfinished one. It returns how long the call takes.
func (l *orderChecker) begin(ps []position) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, p := range ps {
		assert.False(l.t, l.running[l.keys[p]], "the key of %v is running", p)
		for before := (position{p.partition, l.previous[p]}); before.offset >= 0 && !slices.Contains(ps[:i], before); before.offset = l.previous[before] {
			if l.finished[before] == 0 {
				assert.Fail(l.t, "out of order", "%v overtakes %v", p, before)
			}
		}
	}
	for _, p := range ps {
		l.running[l.keys[p]] = l.keys[p] != ""
	}
	return time.Duration(l.random.IntN(200)) * time.Millisecond
}

func (l *orderChecker) handle(ctx context.Context, ms []*message) error {
	var ps []position
	for _, m := range ms {
		assert.Equal(l.t, "payload", string(m.Value))
		ps = append(ps, positionOf(m))
		m.Value[0], m.Offset = 'X', -1
	}
	given := slices.Clone(ms)
	clear(ms)
	time.Sleep(l.begin(ps))

	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range ps {
		delete(l.running, l.keys[p])
	}
	dice := l.random.IntN(30)
	switch {
	case ctx.Err() != nil && dice%2 == 0:
		return ctx.Err()
	case l.calm:
	case dice == 0:
		panic("declined")
	case dice == 1:
		runtime.Goexit()
	case dice == 2:
		return Delay(errDeclined, time.Second, false)
	case dice == 3:
		return Delay(errDeclined, 100*time.Millisecond, true)
	case dice == 4:
		return errDeclined
	}
	if dice%2 == 0 && slices.ContainsFunc(ps, isBad) {
		return Permanent(errDeclined)
	}
	failed, held := failures{}, map[string]bool{}
	for i, p := range ps {
		switch n := l.random.IntN(60); {
		case isBad(p):
			failed[given[i]] = errDeclined
		case n == 0 && !l.calm:
			failed[given[i]] = Delay(errDeclined, 300*time.Millisecond, false)
		case !held[l.keys[p]]:
			l.finished[p]++
			continue
		}
		held[l.keys[p]] = l.keys[p] != ""
	}
	return failed
}

func (l *orderChecker) deadLetter(_ context.Context, m *message, _ error) error {
	assert.Equal(l.t, "payload", string(m.Value))
	p := positionOf(m)
	time.Sleep(l.begin([]position{p}))
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.running, l.keys[p])
	l.finished[p]++
	return nil
}

func TestBatchesUnderRandomFailuresMovesAndSkips(t *testing.T) {
	for seed := range rounds.Count(60, 15) {
		inBubble(t, fmt.Sprint("seed ", seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			pick := func(values ...int) int { return values[random.IntN(len(values))] }
			l := &orderChecker{
				t: t, order: Order(pick(0, 0, 0, 1, 2)), random: rand.New(rand.NewPCG(seed, 1)), keys: map[position]string{},
				previous: map[position]int64{}, newest: map[string]int64{}, running: map[string]bool{}, finished: map[position]int{},
			}
			setup := batchSetup{
				partitions: 3, quiet: true, maxBuffered: pick(0, 0, 40_000),
				BatchConfig: limits{Size: pick(1, 7, 50), Bytes: pick(0, 0, 200), MaxInFlight: pick(5, 60, 0), ByPartition: pick(0, 1) == 1},
				Config: Config[message]{OnDeadLetter: l.deadLetter, Options: Options{
					Order: l.order, Concurrency: pick(1, 3, 16), MaxAttempts: 3, MaxOutage: time.Duration(pick(0, 20)) * time.Second,
					RateLimit: float64(pick(0, 0, 100)), CancelOnLeaseExpiry: true,
				}},
			}
			if l.order == OrderByKey && pick(0, 1) == 1 {
				setup.Key = func(m *message) []byte { return m.Key }
			}
			if seed%3 == 0 {
				g := groupWithSuspects()
				setup.Coordination, setup.MaxCrashes = slowGroup{g}, 2
				setup.prepare = func(h *batchHost) { h.claims[0].InheritCrashes(g.epoch, &g.state) }
			}
			h := startBatches(t, setup, l.handle)
			keys, clean := pick(2, 10, 100), pick(0, 1) == 1
			for range 60 {
				id := random.IntN(3)
				switch action := random.IntN(12); {
				case action == 0:
					h.drain(id)
					h.restart(id)
				case action == 1:
					h.claims[id].gateClosed.Store(true)
					time.Sleep(time.Second)
					h.claims[id].reopen()
				case action == 2:
					h.expireIn(0)
					time.Sleep(time.Second)
					h.expireIn(24 * time.Hour)
				case action == 3 && !clean:
					h.restart(id)
				case action == 4 && !clean:
					p := position{int32(id), h.claims[id].Buffer.Position() + int64(pick(0, 0, 3))}
					if p.offset < int64(len(h.logs[id])) {
						l.mu.Lock()
						l.finished[p]++
						l.mu.Unlock()
						h.skip(id, p.offset)
					}
				default:
					var added []string
					for i := range 1 + random.IntN(30) {
						key := strconv.Itoa(random.IntN(keys))
						if random.IntN(10) == 0 {
							key = ""
						}
						added = append(added, key)
						l.note(position{int32(id), int64(len(h.logs[id]) + i)}, key)
					}
					h.produceKeys(id, added...)
				}
				time.Sleep(time.Duration(random.IntN(300)) * time.Millisecond)
			}
			l.mu.Lock()
			l.calm = true
			l.mu.Unlock()
			synctest.Sleep(10 * time.Minute)
			h.requireFinished()
			for p := range l.previous {
				if n := l.finished[p]; n == 0 || n > 1 && clean {
					t.Errorf("%v was finished %d times", p, n)
				}
			}
		})
	}
}

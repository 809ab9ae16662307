package combine

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// crashLoop is a fixture whose workers save their offset of t/0 now and then, and seek back to it in
// OnAssigned. A supervisor restarts the worker whenever a message kills it.
type crashLoop struct {
	*fixture
	end     int64
	poison  []int64
	every   int64         // the number of messages between two saves of the offset
	call    time.Duration // the duration of a call
	loading time.Duration // how long OnAssigned takes before it seeks
	seek    func(ctx context.Context, p *process, to int64) error

	stored  atomic.Int64
	started int
	current *process
}

const maxCrashes = 3

func newCrashLoop(s *fixture) *crashLoop {
	s.ro = marshal.RunOptions{Order: marshal.OrderByPartition, MaxCrashes: maxCrashes, DeadLetterTopic: "dlq"}
	return &crashLoop{fixture: s, end: 195, poison: []int64{190}, every: 100, call: 30 * ms, seek: consumerSeek}
}

func consumerSeek(ctx context.Context, p *process, to int64) error { return p.c.Seek(ctx, "t", 0, to) }

func (l *crashLoop) handle(ctx context.Context, p *process, batch []*marshal.Message) error {
	time.Sleep(l.call)
	for _, m := range batch {
		if slices.Contains(l.poison, m.Offset) {
			p.kill()
			<-ctx.Done()
			return ctx.Err()
		}
		if (m.Offset+1)%l.every == 0 && !p.down.Load() {
			l.stored.Store(m.Offset + 1)
		}
	}
	return nil
}

// restart starts a worker, and reports whether it crashes before it has finished the partition.
func (l *crashLoop) restart() (crashed bool) {
	if l.started == 0 {
		l.put(0, int(l.end), distinctKey)
	}
	var p *process
	var assigned atomic.Bool
	known := make(chan struct{})
	l.co.Hooks = &marshal.ClaimHooks{OnAssigned: func(ctx context.Context, c *marshal.Claim) error {
		<-known
		time.Sleep(l.loading)
		at, _ := p.c.Position("t", 0)
		stored := l.stored.Load()
		switch {
		case stored < at:
			return l.seek(ctx, p, stored)
		case stored > at && !l.co.ExactlyOnce && c.Partition == 0:
			return c.Progress(ctx, stored)
		}
		assigned.Store(true)
		return nil
	}}
	l.started++
	p = l.start(fmt.Sprint("w", l.started), l.handle)
	l.current = p
	close(known)
	finished := func() bool {
		at, _ := p.c.Position("t", 0)
		return at == l.end && (assigned.Load() || l.every == 1) && l.committed(0) == l.end
	}
	if !within(10*time.Minute, func() bool { time.Sleep(200 * ms); return p.down.Load() || finished() }) {
		l.t.Fatalf("%s is stuck at offset %d", p.id, l.committed(0))
	}
	return p.down.Load()
}

// expectCrashes restarts the worker until it has finished the partition, and checks the number of crashes.
func (l *crashLoop) expectCrashes(want int) {
	l.t.Helper()
	crashes := 0
	for crashes <= want && l.restart() {
		crashes++
	}
	if crashes != want {
		l.t.Fatalf("%d crashes, want %d", crashes, want)
	}
}

// operate calls f with a Marshaler that reads nothing, as an operator's tool would use.
func (s *fixture) operate(f func(*marshal.Marshaler) error) {
	m, err := joinGroup(&link{k: s.k}, "operator", "operator", s)
	must(s.t, err)
	defer m.Terminate()
	must(s.t, f(m))
}

func (s *fixture) skip(offset int64) {
	_, err := s.admin().Skip(bg, "g", "t", 0, offset, noOptions)
	must(s.t, err)
}

func TestMaxCrashesFindsTheBadMessageIfOnAssignedSeeksToAStoredOffset(t *testing.T) {
	for name, change := range rounds.Cases(t, map[string]func(*crashLoop){
		"saved every 100": func(*crashLoop) {},
		"saved always":    func(l *crashLoop) { l.every = 1 },
		"never saved":     func(l *crashLoop) { l.every = 1000 },
		"slow calls":      func(l *crashLoop) { l.call = 400 * ms },
		"batches":         func(l *crashLoop) { l.bo = &marshal.BatchOptions{Size: 10} },
		"whole topic":     func(l *crashLoop) { l.co.ClaimEntireTopic = true },
		"co-partitioned":  func(l *crashLoop) { l.co.CoPartition = true },
		"exactly once":    func(l *crashLoop) { l.co.ExactlyOnce = true },
		"exactly once and a slow hook": func(l *crashLoop) {
			l.co.ExactlyOnce, l.loading = true, 3*time.Second
		},
		"Marshaler.Seek": func(l *crashLoop) {
			l.seek = func(ctx context.Context, p *process, to int64) error { return p.m.Seek(ctx, "t", 0, to) }
		},
		"another goroutine and context": func(l *crashLoop) {
			l.seek = func(_ context.Context, p *process, to int64) (err error) {
				var wg sync.WaitGroup
				wg.Go(func() { err = consumerSeek(bg, p, to) })
				wg.Wait()
				return err
			}
		},
	}, "saved every 100", "batches", "exactly once") {
		t.Run(name, func(t *testing.T) {
			withFixture(t, 1, func(t *testing.T, s *fixture) {
				l := newCrashLoop(s)
				change(l)
				l.expectCrashes(maxCrashes + 2)
				deadLetters, err := readCommitted(s.k, "dlq", 1)
				must(t, err)
				if len(deadLetters) != 1 {
					t.Errorf("%d dead letters, want 1", len(deadLetters))
				}
			})
		})
	}
}

// The stored offset is still 100 when the bad message at offset 190 has become a dead letter, or has
// been skipped. OnAssigned's seek back to 100 must not redeliver that message, but an operator's seek
// must.
func TestSeekToAStoredOffsetDoesNotRedeliverAFinishedBadMessage(t *testing.T) {
	for _, skipped := range []bool{false, true} {
		t.Run(fmt.Sprint("skipped=", skipped), func(t *testing.T) {
			withFixture(t, 1, func(t *testing.T, s *fixture) {
				l := newCrashLoop(s)
				if skipped {
					s.ro.MaxCrashes = 0
					l.restart()
					s.skip(190)
					l.expectCrashes(0)
				} else {
					l.expectCrashes(maxCrashes + 2)
				}
				l.current.stop()
				l.expectCrashes(0)
				l.current.kill()
				l.expectCrashes(0)

				l.current.stop()
				s.operate(func(m *marshal.Marshaler) error { return m.Seek(bg, "t", 0, 100) })
				if !l.restart() {
					t.Error("an operator's seek did not deliver the message again")
				}
			})
		})
	}
}

func TestMaxCrashesFindsTwoBadMessagesAfterAStoredOffset(t *testing.T) {
	withFixture(t, 1, func(t *testing.T, s *fixture) {
		l := newCrashLoop(s)
		l.poison = []int64{110, 190}
		crashes, limit := 0, 2*(maxCrashes+2)
		for crashes <= limit && l.restart() {
			crashes++
		}
		if crashes > limit {
			t.Errorf("more than %d crashes", limit)
		}
	})
}

func TestSeekCancelsASkipUnlessCalledFromThePartitionsOnAssigned(t *testing.T) {
	for _, from := range []string{"its OnAssigned", "another partition's OnAssigned", "its OnRevoked", "outside"} {
		t.Run(from, func(t *testing.T) {
			withFixture(t, 2, func(t *testing.T, s *fixture) {
				var p *process
				var once sync.Once
				var delivered atomic.Bool
				known := make(chan struct{})
				seek := func(ctx context.Context, where string) {
					if where == from {
						<-known
						once.Do(func() { must(t, consumerSeek(ctx, p, 0)) })
					}
				}
				s.put(0, 1, distinctKey)
				s.operate(func(m *marshal.Marshaler) error { return m.Seek(bg, "t", 0, 0) })
				s.put(0, 4, distinctKey)
				s.skip(3)
				var revoked atomic.Pointer[marshal.Claim]
				s.co.Hooks = &marshal.ClaimHooks{
					OnAssigned: func(ctx context.Context, c *marshal.Claim) error {
						seek(ctx, []string{"its OnAssigned", "another partition's OnAssigned"}[c.Partition])
						if c.Partition == 0 {
							revoked.Store(c)
							return sleep(ctx, time.Second) // this hook is still running during the other partition's seek
						}
						return nil
					},
					OnRevoked: func(ctx context.Context, c *marshal.Claim) error {
						if c.Partition == 0 {
							seek(ctx, "its OnRevoked")
						}
						return nil
					},
				}
				p = s.start("a", func(_ context.Context, _ *process, batch []*marshal.Message) error {
					delivered.CompareAndSwap(false, batch[0].Offset == 3)
					return nil
				})
				close(known)
				time.Sleep(20 * time.Second)
				seek(bg, "outside")
				if from == "its OnRevoked" {
					_ = revoked.Load().Release(bg, -1) // the seek may end the claim first
				}
				time.Sleep(20 * time.Second)
				if want := from != "its OnAssigned"; delivered.Load() != want || s.committed(0) != 5 {
					t.Errorf("delivered: %v, want %v; committed offset %d", delivered.Load(), want, s.committed(0))
				}
			})
		})
	}
}

package flowtest

import (
	"cmp"
	"math"
	"math/rand/v2"
	"time"

	"github.com/kafka-marshal/marshal/internal/run/keyqueue"
	"github.com/kafka-marshal/marshal/internal/run/outage"
	"github.com/kafka-marshal/marshal/internal/run/turns"
	"github.com/kafka-marshal/marshal/marshal/internal/forward/flow"
)

const (
	maxInFlight = 10_000
	maxBackoff  = 30 * time.Second
)

type message struct {
	number, key      int
	history          flow.History
	attempts, delays int
	slow             bool
	retry            *outage.Message[*task]
}

type task = keyqueue.Task[message]

// forwarder stands in for Run, and is made of the same pure parts. Unlike Run, it never isolates a
// suspect message by sending it alone.
type forwarder struct {
	*client
	load   Load
	index  int
	loaded int

	flow   *flow.Controller
	queue  keyqueue.Queue[struct{}, message]
	lane   keyqueue.Partition[struct{}, message]
	outage *outage.Policy[*task]
	pause  outage.Pause
	slow   turns.Slow[*task]
	probes turns.Probes

	tokens            float64
	filledAt, alarmAt time.Duration
}

func startForwarder(m *Model, s *Server, load Load, index int) {
	config := Defaults()
	config.FixedRate = load.Fixed > 0
	f := &forwarder{
		client: &client{model: m, server: s, began: m.now, lifetimes: flow.Lifetimes{Timeout: Timeout}}, load: load, index: index,
		flow: flow.New(config), outage: outage.New[*task](config.MaxOutage, maxBackoff), probes: turns.Probes{Most: config.Concurrency},
	}
	f.queue.Lots = rand.NewPCG(1+s.Seed, uint64(index))
	m.forwarders = append(m.forwarders, f)
	f.review()
}

func (f *forwarder) review() {
	f.flow.Review(f.now())
	f.send()
	f.model.After(time.Second, f.review)
}

// alarm calls send by the given time.
func (f *forwarder) alarm(at time.Duration) {
	if now := f.now(); at < now+time.Second && (at < f.alarmAt || f.alarmAt <= now) {
		f.alarmAt = at
		f.model.After(at-now, func() {
			if f.alarmAt == at {
				f.send()
			}
		})
	}
}

// send starts what the limits allow.
func (f *forwarder) send() {
	now := f.now()
	if at, ok := f.queue.Advance(now); ok {
		f.alarm(at)
	}
	m, again := f.outage.Next(now)
	for ; m != nil; m, again = f.outage.Next(now) {
		f.queue.Unblock(&f.lane, m.Value)
	}
	f.alarm(again)
	f.queue.Wake(&f.lane)
	for f.step(now) {
	}
}

func (f *forwarder) step(now time.Duration) bool {
	limits := f.flow.Limits()
	if f.load.Fixed > 0 {
		limits = flow.Limits{Concurrency: f.load.Fixed}
	}
	f.probes.Concurrency, f.probes.Probes = limits.Concurrency, limits.Probes
	concurrency := max(limits.Concurrency, 1)
	for t, ok := f.slow.Release(concurrency); ok; t, ok = f.slow.Release(concurrency) {
		f.queue.Unblock(&f.lane, t)
	}
	if at := f.startAt(limits.PerSecond, now); at > now {
		f.alarm(at)
		return false
	}
	var t *task
	probe := f.probes.IsNext() && f.queue.NextUntried() != nil
	switch {
	case probe:
		t = f.queue.StartAhead(&f.lane, limits.Position)
	case f.probes.Admits(false) && f.lane.Ready():
		t = f.queue.Start(&f.lane)
	default:
		return false
	}
	switch {
	case t == nil:
		for range 64 {
			if !f.loadOne() {
				break
			}
		}
	case t.Value.slow && !f.slow.Admits(t, concurrency):
		f.queue.Block(&f.lane, t)
		f.slow.Join(t)
	default:
		f.start(t, probe)
	}
	return true
}

// startAt applies the rate limit and any pause.
func (f *forwarder) startAt(perSecond float64, now time.Duration) (at time.Duration) {
	f.tokens, f.filledAt = min(f.tokens+perSecond*(now-f.filledAt).Seconds(), math.Floor(perSecond/20+1)), now
	if perSecond == 0 {
		f.tokens = 1
	}
	if f.tokens < 1 {
		at = now + scale(time.Second, (1-f.tokens)/perSecond) + 1
	}
	if f.pause.Active() {
		return max(at, f.pause.StartAt())
	}
	return at
}

func (f *forwarder) loadOne() bool {
	number := f.loaded*f.load.Forwarders + f.index
	if f.load.Messages > 0 && number >= f.load.Messages {
		return false
	}
	if f.load.PerSecond > 0 {
		if at := scale(time.Second, float64(number)/f.load.PerSecond) - f.began; at > f.now() {
			f.alarm(at)
			return false
		}
	}
	if f.lane.Len() >= maxInFlight*max(f.load.Partitions, 1) {
		return false
	}
	key := number % cmp.Or(f.load.Keys, math.MaxInt)
	f.queue.Add(&f.lane, &task{Key: keyqueue.Key(key + 1), Value: message{number: number, key: key}})
	f.queue.Wake(&f.lane)
	f.loaded++
	return true
}

func (f *forwarder) start(t *task, probe bool) {
	m, began, round := &t.Value, f.now(), 0
	f.tokens--
	f.probes.Started(probe)
	if f.pause.Active() {
		round = f.pause.Started(began)
	}
	if m.slow {
		f.slow.Started(t)
	}
	if m.retry != nil {
		f.outage.Starting(m.retry)
	}
	var q flow.Request
	if probe {
		q = f.flow.StartProbe(began)
	} else {
		q = f.flow.Start(m.history, m.attempts+1, began)
	}
	f.post(m.number, m.key, func(r flow.Result) {
		f.probes.Ended(probe)
		f.pause.Ended(round, f.probes.Concurrency)
		f.settle(t, f.flow.End(q, r, f.now()), began)
		f.send()
	})
}

func (f *forwarder) settle(t *task, v flow.Verdict, began time.Duration) {
	m, now := &t.Value, f.now()
	if m.slow {
		f.slow.Ended()
		if v.Action == flow.Commit {
			f.slow.Succeeded()
		}
	}
	if m.history, m.slow = v.History, v.Action != flow.Commit && now-began >= turns.SlowFailure; m.slow {
		f.slow.Failed()
	}
	switch v.Action {
	case flow.Commit:
		f.queue.Done(&f.lane, t)
		f.outage.Succeeded(began, now)
	case flow.DeadLetter:
		f.giveUp(t)
	case flow.Attempt:
		f.fail(t)
	case flow.WorkerWaits:
		f.pause.Begin(now + v.Delay)
		f.queue.Retry(&f.lane, t, now+v.Delay+f.backoff(1))
	default:
		m.delays++
		f.queue.Retry(&f.lane, t, now+cmp.Or(v.Delay, f.backoff(m.delays)))
	}
}

func (f *forwarder) fail(t *task) {
	m := &t.Value
	if m.retry == nil {
		m.retry = &outage.Message[*task]{Value: t}
	}
	v := f.outage.Failed(m.retry, f.now())
	if v.Counts {
		m.attempts++
	}
	if v.MayBeBad && m.attempts >= Defaults().MaxAttempts {
		f.giveUp(t)
		return
	}
	f.queue.Block(&f.lane, t)
	f.outage.Wait(m.retry, f.backoff(m.attempts))
}

func (f *forwarder) giveUp(t *task) {
	f.model.DeadLetters = append(f.model.DeadLetters, t.Value.key)
	f.queue.Done(&f.lane, t)
}

func (f *forwarder) backoff(failures int) time.Duration {
	return keyqueue.Backoff(100*time.Millisecond, maxBackoff, failures, f.server.random.Float64())
}

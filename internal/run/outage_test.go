package run

import (
	"cmp"
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"golang.org/x/time/rate"

	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// scenario is a worker with a 5 ms handler, Concurrency 64, MaxAttempts 5 and MaxOutage 300 s, in virtual time.
type scenario struct {
	keys     int64                                       // the number of keys; 0 gives each message its own
	backlog  int                                         // messages at the start
	each     int                                         // how many messages arrive at each interval after the start
	every    time.Duration                               // the interval between arrivals
	until    time.Duration                               // when messages stop arriving
	result   func(offset int64, now time.Duration) error // the handler's result
	failures time.Duration                               // how long a failing call takes, if not 5 ms
	forever  bool                                        // there is no MaxAttempts
	recovery time.Duration                               // when the dependency is back
}

type outageResult struct {
	failed, deadLetters int
	normalAt            time.Duration // from the recovery until 100 of the waiting messages, or all of them, were handled
	caughtUp            time.Duration // from the recovery until the last waiting message was handled
	slowestGood         time.Duration // from a message's arrival to its success
	slowestDeadLetter   time.Duration // from a message's first call to its dead letter
}

func (s scenario) run(t *testing.T) (o outageResult) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		var arrivals []time.Duration
		firstCalls := map[int64]time.Duration{}
		began, recovered := time.Now(), 0
		config := Config[message]{
			Concurrency: 64, MaxAttempts: 5, MaxOutage: 300 * time.Second, RetryBackoffMin: 100 * time.Millisecond, RetryBackoffMax: 30 * time.Second,
			Handler: func(_ context.Context, m *message) error {
				started := time.Since(began)
				err := s.result(m.Offset, started)
				if time.Sleep(5 * time.Millisecond); err != nil {
					time.Sleep(s.failures)
				}
				mu.Lock()
				defer mu.Unlock()
				if err != nil {
					o.failed++
					firstCalls[m.Offset] = cmp.Or(firstCalls[m.Offset], started)
					return err
				}
				now := time.Since(began)
				o.slowestGood = max(o.slowestGood, now-arrivals[m.Offset])
				if arrivals[m.Offset] < s.recovery && now >= s.recovery {
					if recovered, o.caughtUp = recovered+1, now-s.recovery; recovered <= 100 {
						o.normalAt = o.caughtUp
					}
				}
				return nil
			},
			OnDeadLetter: func(_ context.Context, m *message, _ error) error {
				mu.Lock()
				defer mu.Unlock()
				o.deadLetters, o.slowestDeadLetter = o.deadLetters+1, max(o.slowestDeadLetter, time.Since(began)-firstCalls[m.Offset])
				return nil
			},
		}
		if s.forever {
			config.MaxAttempts = 0
		}
		h := startHost(t, config)
		h.keys = s.keys
		add := func(n int) {
			mu.Lock()
			for range n {
				arrivals = append(arrivals, time.Since(began))
			}
			mu.Unlock()
			h.add(n)
		}
		if time.Sleep(time.Millisecond); s.backlog > 0 {
			add(s.backlog)
		}
		for ; time.Since(began) < s.until; time.Sleep(s.every) {
			add(s.each)
		}
		for !s.forever && h.position() < int64(len(arrivals)) && time.Since(began) < time.Hour {
			synctest.Sleep(time.Second)
		}
		assert.True(t, s.forever || h.position() == int64(len(arrivals)), "messages are left")
		h.expireIn(0) // lets the running calls end
		synctest.Sleep(time.Minute)
	})
	t.Logf("%+v", o)
	return o
}

// down returns a handler result that is err for 60 s from the given time.
func down(from time.Duration, err error) func(int64, time.Duration) error {
	return func(_ int64, now time.Duration) error {
		if now >= from && now < from+time.Minute {
			return err
		}
		return nil
	}
}

func poison(is func(offset int64) bool) func(int64, time.Duration) error {
	return func(offset int64, _ time.Duration) error {
		if is(offset) {
			return errDeclined
		}
		return nil
	}
}

// steady is 500 messages per second on 10,000 keys, with an outage from second 1 to second 61.
var steady = scenario{keys: 10_000, each: 10, every: 20 * time.Millisecond, until: 66 * time.Second, result: down(time.Second, errDeclined), recovery: 61 * time.Second}

func (s scenario) with(change func(*scenario)) scenario {
	change(&s)
	return s
}

func TestAnOutageCostsFewCalls(t *testing.T) {
	o := steady.run(t)
	assert.Zero(t, o.deadLetters)
	assert.Less(t, o.failed, 25_000)
	assert.Less(t, o.normalAt, 4*time.Second)
	assert.Less(t, o.caughtUp, 6*time.Second)

	o = steady.with(func(s *scenario) { s.result = down(time.Second, Delay(errDeclined, time.Second, true)) }).run(t)
	assert.Zero(t, o.deadLetters)
	assert.Less(t, o.failed, 150)
	assert.Less(t, o.caughtUp, 6*time.Second)
}

func TestOutageMakesNoDeadLetterAndEndsQuickly(t *testing.T) {
	for name, change := range rounds.Cases(t, map[string]func(*scenario){
		"distinct keys":      func(s *scenario) { s.keys = 0 },
		"timeouts":           func(s *scenario) { s.failures = 2 * time.Second },
		"backlog":            func(s *scenario) { s.backlog = 150_000 },
		"from the start":     func(s *scenario) { s.result, s.recovery = down(0, errDeclined), time.Minute },
		"a message each 5 s": func(s *scenario) { s.each, s.every = 1, 5*time.Second },
		"three keys":         func(s *scenario) { s.keys, s.each = 3, 2 },
		"flapping": func(s *scenario) {
			s.recovery = time.Minute
			s.result = func(_ int64, now time.Duration) error {
				if now < time.Minute && now%(10*time.Second) >= 5*time.Second {
					return errDeclined
				}
				return nil
			}
		},
	}, "timeouts", "a message each 5 s", "three keys", "flapping") {
		t.Run(name, func(t *testing.T) {
			o := steady.with(change).run(t)
			assert.Zero(t, o.deadLetters)
			assert.Less(t, o.normalAt, 4*time.Second)
		})
	}
}

func TestBadMessagesStillBecomeDeadLettersWithMaxOutage(t *testing.T) {
	for name, c := range rounds.Cases(t, map[string]struct {
		change  func(*scenario)
		letters int
		within  time.Duration
	}{
		"1 %":  {func(s *scenario) { s.result = poison(func(o int64) bool { return o < 5000 && o%100 == 0 }) }, 50, 5 * time.Second},
		"30 %": {func(s *scenario) { s.result = poison(func(o int64) bool { return o < 5000 && o%10 < 3 }) }, 1500, 5 * time.Second},
		"a run of 50,000": {func(s *scenario) {
			s.keys, s.backlog, s.until, s.result = 0, 50_000, 30*time.Second, poison(func(o int64) bool { return o < 50_000 })
		}, 50_000, 20 * time.Second},
		"an idle topic": {func(s *scenario) {
			s.backlog, s.until, s.result = 1, 0, poison(func(int64) bool { return true })
		}, 1, 335 * time.Second},
		"a run on three keys of an idle topic": {func(s *scenario) {
			s.keys, s.backlog, s.until, s.result = 3, 300, 0, poison(func(int64) bool { return true })
		}, 300, 11 * time.Minute},
	}, "1 %", "30 %", "an idle topic", "a run on three keys of an idle topic") {
		t.Run(name, func(t *testing.T) {
			o := steady.with(func(s *scenario) { s.until = 20 * time.Second }).with(c.change).run(t)
			assert.Equal(t, c.letters, o.deadLetters)
			assert.Less(t, o.slowestDeadLetter, c.within)
		})
	}
}

func TestBadKeysDoNotDelayGoodOnes(t *testing.T) {
	s := scenario{backlog: 5000, each: 1, every: time.Second, until: 2 * time.Minute, forever: true}
	s.result = poison(func(o int64) bool { return o <= 5000 }) // this includes the first message that arrives after the backlog
	assert.Less(t, s.run(t).slowestGood, 50*time.Millisecond)
}

func TestUnavailableAdaptsToARateLimitedService(t *testing.T) {
	service := rate.NewLimiter(200, 200)
	o := scenario{backlog: 4000, result: func(int64, time.Duration) error {
		if service.Allow() {
			return nil
		}
		return Delay(errDeclined, time.Second, true)
	}}.run(t)
	assert.Less(t, o.slowestGood, 25*time.Second)
	assert.Less(t, o.failed, 1500)
}

func TestSecondOutageGetsAllOfMaxOutageAgain(t *testing.T) {
	s := scenario{each: 1, every: 400 * time.Second, until: 401 * time.Second}
	s.result = func(offset int64, now time.Duration) error {
		if offset == 0 || now < 500*time.Second {
			return errDeclined
		}
		return nil
	}
	assert.Equal(t, 1, s.run(t).deadLetters)
}

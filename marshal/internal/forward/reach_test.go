package forward

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

const fleetPartitions, fleetKeys = 6, 60

// fleet is a scene in which each forwarder has its own service. They are named a, b, c and so on.
type fleet struct {
	*scene
	workers  []*worker
	services []*service
}

func playFleet(t *testing.T, messages int, test func(t *testing.T, f *fleet)) {
	playOn(t, fleetPartitions, messages, fleetKeys, func(t *testing.T, s *scene) { test(t, &fleet{scene: s}) })
}

func (f *fleet) add(to *service, change ...func(*flags)) {
	f.services = append(f.services, to)
	f.workers = append(f.workers, f.forward(string(rune('a'+len(f.workers))), to, change...))
}

func (f *fleet) working() *service { return f.serve(&service{answer: takes(time.Second)}) }

func (f *fleet) missing() *service {
	to := f.working()
	to.stop()
	return to
}

// shares returns how many partitions each forwarder has.
func (f *fleet) shares() (counts []int) {
	for _, w := range f.workers {
		counts = append(counts, w.consumer.GetCurrentLoad())
	}
	return counts
}

func (f *fleet) awaitShares(limit time.Duration, want ...int) time.Duration {
	f.t.Helper()
	return f.await(fmt.Sprint("the shares ", want), limit, func() bool { return assert.ObjectsAreEqual(want, f.shares()) })
}

// pass lets time pass, while each partition gets a message at every interval.
func (f *fleet) pass(d, interval time.Duration) {
	for end := f.now() + d; f.now() < end; time.Sleep(interval) {
		f.produce(fleetPartitions)
	}
}

// crashInRequest stops a forwarder's service while each of its partitions has a request in flight.
func (f *fleet) crashInRequest(i int) {
	f.produce(fleetPartitions)
	time.Sleep(700 * time.Millisecond)
	require.NotEmpty(f.t, f.requests(func(v visit) bool { return inFlight(v) && f.workers[i].sends(&v) }))
	f.services[i].stop()
}

func TestForwardersWithoutAServiceLeaveThePartitionsToTheOthers(t *testing.T) {
	playFleet(t, 60, func(t *testing.T, f *fleet) {
		f.add(f.missing())
		f.add(f.working())
		f.add(f.working())
		scrape := f.scraper(f.workers[0])
		f.finish(10 * time.Second)
		f.pass(20*time.Second, 5*time.Second)
		assert.Equal(t, []int{0, 3, 3}, f.shares())
		assert.Zero(t, f.workers[0].consumer.Stats().Unavailable, "the first has had a partition")
		assert.Regexp(t, `\Aerror dependency_down: the forwarder cannot connect to the service: a owns nothing, .*check -url.*\n\z`, f.why())
		assert.Contains(t, f.logged(), "leaves the partitions to the others until its service is up: cannot connect to the service at service: connection refused")
		assert.ErrorContains(t, f.workers[0].consumer.Healthy(), "cannot connect to the service")

		f.crashInRequest(1)
		f.pass(55*time.Second, 5*time.Second)
		assert.Equal(t, []int{0, 3, 3}, f.shares(), "before a minute has passed")
		assert.Regexp(t, `(?m)^error dependency_down: the forwarder cannot connect .* 3 partitions on b\. .*After a minute, it hands`, f.why())
		f.finish(15 * time.Second)
		assert.Equal(t, []int{0, 0, 6}, f.shares())

		failed := scrape().requests(t, "no_connection")
		f.pass(4*time.Minute, 20*time.Second)
		assert.InDelta(t, 200, scrape().requests(t, "no_connection")-failed, 50, "for MarshalForwardServiceDown")
		assert.Regexp(t, `\A(error dependency_down: the forwarder cannot connect to the service: [ab] owns nothing.*\n){2}\z`, f.why())

		f.services[0].resume()
		f.services[1].resume()
		f.awaitShares(10*time.Second, 2, 2, 2)
		f.pass(10*time.Second, 5*time.Second)
		f.finish(5 * time.Second)
		assert.Equal(t, "no problem", f.why())
		assert.NoError(t, f.workers[0].consumer.Healthy())
		assert.Empty(t, f.deadLetters())
	})
}

func TestAForwarderThatHasNeverConnectedHandsOverAtOnce(t *testing.T) {
	playFleet(t, 60, func(t *testing.T, f *fleet) {
		f.add(f.missing())
		f.awaitShares(5*time.Second, 6) // so that -start latest takes effect, and the lag is reported
		f.add(f.working())
		f.awaitShares(5*time.Second, 0, 6)

		f.crashInRequest(1) // these messages cannot have crashed the first service, so their partitions may move again
		f.add(f.working())
		f.awaitShares(70*time.Second, 0, 0, 6)
		f.workers[1].stop()
		f.workers[2].stop()
		f.awaitShares(5*time.Second, 6, 0, 0)
	})
}

func TestNothingMovesWhileNoServiceWorks(t *testing.T) {
	for name, traffic := range rounds.Cases(t, map[string]func(f *fleet){
		"all have messages":                   func(f *fleet) { f.produce(fleetPartitions) },
		"the others are idle, and must check": func(f *fleet) { f.produce(1) },
		"all are in a crash loop": func(f *fleet) {
			for _, to := range f.services {
				to.loop(crashLoop{open: 2 * time.Second, closed: 18 * time.Second})
				time.Sleep(3 * time.Second)
			}
			f.produce(fleetPartitions)
		},
	}, "the others are idle, and must check") {
		t.Run(name, func(t *testing.T) {
			playFleet(t, 0, func(t *testing.T, f *fleet) {
				for range 3 {
					f.add(f.working())
				}
				f.awaitShares(10*time.Second, 2, 2, 2)
				time.Sleep(10 * time.Second)
				before := f.moves()
				for _, to := range f.services {
					assert.Equal(t, 1, to.dialCount(), "an idle service is left alone")
					to.stop()
				}
				traffic(f)
				time.Sleep(2 * time.Minute)
				assert.Regexp(t, `\A(error dependency_down: the forwarder cannot connect .*\n)+\z`, f.why())
				for _, to := range f.services {
					to.resume()
					time.Sleep(3 * time.Second)
				}
				f.finish(5 * time.Second)
				time.Sleep(20 * time.Second)
				assert.Equal(t, before, f.moves())
			})
		})
	}
}

func TestAServiceInACrashLoopLosesItsPartitionsUntilItAnswers(t *testing.T) {
	const second = time.Second
	gunicorn := crashLoop{open: 2 * second, closed: 18 * second}
	for name, c := range rounds.Cases(t, map[string]struct {
		crashLoop
		before time.Duration // how long it has looped when its forwarder starts; 0 if it works at first
		within time.Duration
	}{
		"2 s in 20":                    {gunicorn, 0, 75 * second},
		"1 s in 3":                     {crashLoop{open: second, closed: 2 * second}, 0, 75 * second},
		"40 s in 45":                   {crashLoop{open: 40 * second, closed: 5 * second}, 0, 150 * second},
		"connections are reset":        {crashLoop{open: 5 * second, closed: 5 * second, holds: 100 * time.Millisecond}, 0, 75 * second},
		"connections hang":             {crashLoop{open: 2 * second, closed: 8 * second, holds: time.Hour}, 0, 150 * second},
		"the port is open at first":    {gunicorn, second / 2, 75 * second},
		"the port is closed at first":  {gunicorn, 5 * second, 5 * second},
		"the port opens after a while": {gunicorn, 19 * second, 5 * second},
	}, "2 s in 20") {
		t.Run(name, func(t *testing.T) {
			playFleet(t, 0, func(t *testing.T, f *fleet) {
				f.add(f.working())
				to := f.working()
				if c.before > 0 {
					to.loop(c.crashLoop)
					time.Sleep(c.before)
					f.add(to)
					time.Sleep(second)
				} else {
					f.add(to)
					f.awaitShares(10*second, 3, 3)
					to.loop(c.crashLoop)
				}
				f.produce(fleetKeys)
				f.finish(c.within)
				f.awaitShares(10*second, 6, 0)

				moves := f.moves()
				time.Sleep(2 * (c.open + c.closed))
				assert.Equal(t, moves, f.moves())
				assert.Regexp(t, `\Aerror dependency_down: .* b owns nothing.*\n\z`, f.why())

				requests := len(f.requests(all))
				to.resume()
				f.awaitShares(35*second, 3, 3) // a check that hangs takes 30 s
				assert.Len(t, f.requests(all), requests, "a check has reached the handler")
				assert.Empty(t, f.deadLetters())
			})
		})
	}
}

func TestAShortRequestTimeoutIsNoOutage(t *testing.T) {
	const ms = time.Millisecond
	for _, timeout := range rounds.First(1, []time.Duration{40 * ms, 5 * ms, 50 * ms, 60 * ms}) {
		playFleet(t, 0, func(t *testing.T, f *fleet) {
			for range 2 {
				f.add(f.serve(&service{answer: takes(timeout / 2)}), func(f *flags) { f.Config.Timeout = timeout })
			}
			f.awaitShares(10*time.Second, 3, 3)
			f.produce(fleetKeys)
			f.finish(time.Second)
			assert.Len(t, f.requests(all), fleetKeys)
			assert.NotContains(t, f.logged(), "cannot connect")

			f.produce(fleetPartitions)
			for len(f.requests(func(v visit) bool { return inFlight(v) && f.workers[1].sends(&v) })) == 0 {
				time.Sleep(ms)
			}
			f.services[1].stop() // those messages are sent again on new connections
			f.services[1].resume()
			f.finish(2 * time.Second)
		})
	}
}

func TestAFailingMessageDoesNotKeepItsPartitionWithAServiceThatDiesLater(t *testing.T) {
	const second = time.Second
	for name, c := range rounds.Cases(t, map[string]struct {
		answer
		diesAfter time.Duration
		traffic   bool
	}{
		"500":                 {answer{status: http.StatusInternalServerError}, 40 * second, false},
		"500 among successes": {answer{status: http.StatusInternalServerError}, 40 * second, true},
		"501, and soon":       {answer{status: http.StatusNotImplemented}, 12 * second, false},
		"a slow 500":          {answer{after: 4 * second, status: http.StatusInternalServerError}, 15 * second, false},
		"a slow 429":          {answer{after: 8 * second, status: http.StatusTooManyRequests}, 20 * second, false},
		"a timeout":           {answer{after: time.Hour}, 40 * second, false},
	}, "500") {
		t.Run(name, func(t *testing.T) {
			playFleet(t, 0, func(t *testing.T, f *fleet) {
				for range 2 {
					f.add(f.serve(&service{answer: func(v visit) answer {
						if v.message < fleetPartitions && v.arrived > time.Minute { // only the inherited ones are left
							return c.answer
						}
						return answer{}
					}}), func(f *flags) { f.MaxAttempts = 0 })
				}
				f.awaitShares(10*second, 3, 3)
				f.services[0].stop()
				f.produce(fleetPartitions)
				f.awaitShares(70*second, 0, 6)
				if c.traffic {
					f.pass(c.diesAfter, 5*second)
				} else {
					time.Sleep(c.diesAfter)
				}
				f.services[1].stop()
				time.Sleep(20 * second) // so that the second forwarder notices before the first takes its share
				f.services[0].resume()
				f.awaitShares(60*second, 6, 0)
			})
		})
	}
}

// The partitions go only to a forwarder that can connect, and can be handed over a second time.
func TestServicesThatDieOneAfterAnother(t *testing.T) {
	playFleet(t, 0, func(t *testing.T, f *fleet) {
		for range 4 {
			f.add(f.working())
			time.Sleep(5 * time.Second)
		}
		share := f.shares()[1]
		f.crashInRequest(0)
		f.pass(40*time.Second, 10*time.Second)
		f.crashInRequest(1)
		f.pass(30*time.Second, 10*time.Second)
		assert.Equal(t, []int{0, share}, f.shares()[:2])
		f.pass(50*time.Second, 10*time.Second)
		assert.Equal(t, []int{0, 0, 3, 3}, f.shares())
		f.crashInRequest(2)
		f.awaitShares(70*time.Second, 0, 0, 0, 6)
		f.finish(5 * time.Second)
	})
}

func TestAMessageThatCrashesEveryServiceBecomesADeadLetter(t *testing.T) {
	const poison = 20
	type scenario struct {
		restart time.Duration
		crash   answer
		flags   func(*flags)
		quiet   bool // no messages follow the backlog
	}
	const slow = 2 * time.Minute
	atOnce, defaults := answer{crash: true}, func(*flags) {}
	for name, c := range rounds.Cases(t, map[string]scenario{
		"restarts take 5 s":       {restart: 5 * time.Second, crash: atOnce, flags: defaults},
		"restarts take 2 minutes": {restart: slow, crash: atOnce, flags: defaults},
		"partitions are in order": {restart: slow, crash: atOnce, flags: func(f *flags) { f.Order, f.MaxAttempts = marshal.OrderByPartition, 2 }},
		"no messages follow": {
			restart: slow, crash: answer{after: 3 * time.Second, crash: true}, quiet: true, flags: func(f *flags) { f.MaxAttempts = 1 },
		},
		"it answers 500 and then dies": {
			restart: slow, crash: answer{status: http.StatusInternalServerError, thenCrash: true},
			flags: func(f *flags) { f.MaxAttempts, f.MaxOutage = 2, 3*time.Minute },
		},
	}, "restarts take 5 s", "no messages follow") {
		t.Run(name, func(t *testing.T) {
			playFleet(t, 0, func(t *testing.T, f *fleet) {
				for range 3 {
					f.add(f.serve(&service{restart: c.restart, answer: func(v visit) answer {
						if v.message == poison {
							return c.crash
						}
						return answer{after: 100 * time.Millisecond}
					}}), c.flags)
				}
				f.awaitShares(10*time.Second, 2, 2, 2)
				f.produce(2 * fleetKeys)
				for len(f.deadLetters()) == 0 && f.now() < 10*c.restart+time.Minute {
					if time.Sleep(10 * time.Second); !c.quiet {
						f.produce(fleetPartitions)
					}
				}
				require.Equal(t, []int{poison}, f.deadNumbers())
				f.finish(c.restart + 30*time.Second)
				f.awaitShares(c.restart+30*time.Second, 2, 2, 2)
				assert.Equal(t, []int{poison}, f.deadNumbers())

				crashed := map[string]int{}
				for _, v := range f.requests(func(v visit) bool { return v.message == poison }) {
					crashed[v.forwarder]++
				}
				assert.LessOrEqual(t, len(crashed), 2, "%v", crashed)
			})
		})
	}
}

// The second service has never answered, and its forwarder has kept only the blocked partition.
func TestOtherMessagesGoFirstAfterARestart(t *testing.T) {
	playFleet(t, 1, func(t *testing.T, f *fleet) {
		for range 2 {
			f.add(f.serve(&service{restart: 70 * time.Second, answer: func(v visit) answer { return answer{crash: v.message == 0} }}),
				func(f *flags) { f.Order, f.MaxAttempts = marshal.OrderByPartition, 1 })
		}
		time.Sleep(2 * time.Minute)
		f.pass(2*time.Minute, 5*time.Second)
		assert.Equal(t, []int{0}, f.deadNumbers())
	})
}

// That is the advice of "marshal why" for a service that will not return.
func TestADrainMovesAPartitionThatWasKeptForASuspect(t *testing.T) {
	playFleet(t, 0, func(t *testing.T, f *fleet) {
		for range 2 {
			f.add(f.working())
		}
		f.awaitShares(10*time.Second, 3, 3)
		f.crashInRequest(0)
		f.awaitShares(70*time.Second, 0, 6)
		f.crashInRequest(1)
		f.services[0].resume()
		time.Sleep(80 * time.Second)
		assert.Equal(t, []int{3, 3}, f.shares(), "the second keeps the partitions that it has inherited")
		assert.Contains(t, f.why(), "stop the forwarder or drain it")

		_, err := f.admin().Drain(t.Context(), "billing", "b", marshal.ControlOptions{})
		require.NoError(t, err)
		f.finish(5 * time.Second)
		assert.Equal(t, []int{6, 0}, f.shares())
	})
}

func TestServicesThatCrashOnEverythingMakeNoDeadLetters(t *testing.T) {
	playFleet(t, 60, func(t *testing.T, f *fleet) {
		const begins = 20 * time.Second
		ends := time.Duration(rounds.Count(40, 7)) * time.Minute
		for i := range 3 {
			f.add(f.serve(&service{restart: time.Duration(70+10*i) * time.Second, answer: func(v visit) answer {
				return answer{crash: begins < v.arrived && v.arrived < ends}
			}}), func(f *flags) { f.MaxAttempts = 1 })
		}
		f.pass(ends, 30*time.Second)
		f.finish(4 * time.Minute)
		assert.Empty(t, f.deadLetters())
	})
}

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

// fleet is a harness in which each forwarder has its own service. The forwarders are named a, b, c and so on.
type fleet struct {
	*harness
	workers  []*worker
	services []*service
}

func simulateFleet(t *testing.T, messages int, test func(t *testing.T, f *fleet)) {
	simulateWithPartitions(t, fleetPartitions, messages, fleetKeys, func(t *testing.T, s *harness) { test(t, &fleet{harness: s}) })
}

func (f *fleet) add(to *service, change ...func(*flags)) {
	f.services = append(f.services, to)
	f.workers = append(f.workers, f.forward(string(rune('a'+len(f.workers))), to, change...))
}

func (f *fleet) workingService() *service { return f.serve(&service{behavior: takes(time.Second)}) }

func (f *fleet) stoppedService() *service {
	to := f.workingService()
	to.stop()
	return to
}

// partitionCounts returns how many partitions each forwarder owns.
func (f *fleet) partitionCounts() (counts []int) {
	for _, w := range f.workers {
		counts = append(counts, w.consumer.GetCurrentLoad())
	}
	return counts
}

func (f *fleet) awaitPartitionCounts(limit time.Duration, want ...int) time.Duration {
	f.t.Helper()
	return f.await(fmt.Sprint("the partition counts ", want), limit, func() bool { return assert.ObjectsAreEqual(want, f.partitionCounts()) })
}

// produceFor sends one message to each partition at every interval, until d has passed.
func (f *fleet) produceFor(d, interval time.Duration) {
	for end := f.now() + d; f.now() < end; time.Sleep(interval) {
		f.produce(fleetPartitions)
	}
}

// crashInRequest stops a forwarder's service while each of its partitions has a request in flight.
func (f *fleet) crashInRequest(i int) {
	f.produce(fleetPartitions)
	time.Sleep(700 * time.Millisecond)
	require.NotEmpty(f.t, f.requests(func(v seenRequest) bool { return inFlight(v) && f.workers[i].sends(&v) }))
	f.services[i].stop()
}

func TestForwardersWithoutAServiceLeaveThePartitionsToTheOthers(t *testing.T) {
	simulateFleet(t, 60, func(t *testing.T, f *fleet) {
		f.add(f.stoppedService())
		f.add(f.workingService())
		f.add(f.workingService())
		scrape := f.scraper(f.workers[0])
		f.finish(10 * time.Second)
		f.produceFor(20*time.Second, 5*time.Second)
		assert.Equal(t, []int{0, 3, 3}, f.partitionCounts())
		assert.Zero(t, f.workers[0].consumer.Stats().Unavailable, "the first forwarder should never have had a partition")
		assert.Regexp(t, `\Aerror dependency_down: the forwarder cannot connect to the service: a owns nothing, .*check -url.*\n\z`, f.why())
		assert.Contains(t, f.logged(), "leaves the partitions to the others until its service is up: cannot connect to the service at service: connection refused")
		assert.ErrorContains(t, f.workers[0].consumer.Healthy(), "cannot connect to the service")

		f.crashInRequest(1)
		f.produceFor(55*time.Second, 5*time.Second)
		assert.Equal(t, []int{0, 3, 3}, f.partitionCounts(), "no partition should move before a minute has passed")
		assert.Regexp(t, `(?m)^error dependency_down: the forwarder cannot connect .* 3 partitions on b\. .*After a minute, it hands`, f.why())
		f.finish(15 * time.Second)
		assert.Equal(t, []int{0, 0, 6}, f.partitionCounts())

		failed := scrape().requests(t, "no_connection")
		f.produceFor(4*time.Minute, 20*time.Second)
		assert.InDelta(t, 200, scrape().requests(t, "no_connection")-failed, 50, "failed connections should keep being counted, for the alert MarshalForwardServiceDown")
		assert.Regexp(t, `\A(error dependency_down: the forwarder cannot connect to the service: [ab] owns nothing.*\n){2}\z`, f.why())

		f.services[0].resume()
		f.services[1].resume()
		f.awaitPartitionCounts(10*time.Second, 2, 2, 2)
		f.produceFor(10*time.Second, 5*time.Second)
		f.finish(5 * time.Second)
		assert.Equal(t, "no problem", f.why())
		assert.NoError(t, f.workers[0].consumer.Healthy())
		assert.Empty(t, f.deadLetters())
	})
}

func TestForwarderThatNeverReachedItsServiceHandsOverAtOnce(t *testing.T) {
	simulateFleet(t, 60, func(t *testing.T, f *fleet) {
		f.add(f.stoppedService())
		f.awaitPartitionCounts(5*time.Second, 6) // it claims the partitions anyway, so that -start latest takes effect and the lag is reported
		f.add(f.workingService())
		f.awaitPartitionCounts(5*time.Second, 0, 6)

		f.crashInRequest(1) // these messages cannot have crashed the first service, so their partitions may move again
		f.add(f.workingService())
		f.awaitPartitionCounts(70*time.Second, 0, 0, 6)
		f.workers[1].stop()
		f.workers[2].stop()
		f.awaitPartitionCounts(5*time.Second, 6, 0, 0)
	})
}

func TestNoPartitionMovesWhileAllServicesAreDown(t *testing.T) {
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
			simulateFleet(t, 0, func(t *testing.T, f *fleet) {
				for range 3 {
					f.add(f.workingService())
				}
				f.awaitPartitionCounts(10*time.Second, 2, 2, 2)
				time.Sleep(10 * time.Second)
				before := f.epochSum()
				for _, to := range f.services {
					assert.Equal(t, 1, to.dialCount(), "an idle service should get only the connection at the forwarder's start")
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
				assert.Equal(t, before, f.epochSum())
			})
		})
	}
}

func TestAServiceInACrashLoopLosesItsPartitionsUntilItAnswers(t *testing.T) {
	const second = time.Second
	gunicorn := crashLoop{open: 2 * second, closed: 18 * second}
	for name, c := range rounds.Cases(t, map[string]struct {
		crashLoop
		before time.Duration // how long the service has been in the crash loop when its forwarder starts; 0 if it works at first
		within time.Duration
	}{
		"port open for 2 s in 20":      {gunicorn, 0, 75 * second},
		"port open for 1 s in 3":       {crashLoop{open: second, closed: 2 * second}, 0, 75 * second},
		"port open for 40 s in 45":     {crashLoop{open: 40 * second, closed: 5 * second}, 0, 150 * second},
		"connections are reset":        {crashLoop{open: 5 * second, closed: 5 * second, holds: 100 * time.Millisecond}, 0, 75 * second},
		"connections hang":             {crashLoop{open: 2 * second, closed: 8 * second, holds: time.Hour}, 0, 150 * second},
		"the port is open at first":    {gunicorn, second / 2, 75 * second},
		"the port is closed at first":  {gunicorn, 5 * second, 5 * second},
		"the port opens after a while": {gunicorn, 19 * second, 5 * second},
	}, "port open for 2 s in 20") {
		t.Run(name, func(t *testing.T) {
			simulateFleet(t, 0, func(t *testing.T, f *fleet) {
				f.add(f.workingService())
				to := f.workingService()
				if c.before > 0 {
					to.loop(c.crashLoop)
					time.Sleep(c.before)
					f.add(to)
					time.Sleep(second)
				} else {
					f.add(to)
					f.awaitPartitionCounts(10*second, 3, 3)
					to.loop(c.crashLoop)
				}
				f.produce(fleetKeys)
				f.finish(c.within)
				f.awaitPartitionCounts(10*second, 6, 0)

				epochSum := f.epochSum()
				time.Sleep(2 * (c.open + c.closed))
				assert.Equal(t, epochSum, f.epochSum())
				assert.Regexp(t, `\Aerror dependency_down: .* b owns nothing.*\n\z`, f.why())

				requests := len(f.requests(all))
				to.resume()
				f.awaitPartitionCounts(35*second, 3, 3) // a check that hangs takes 30 s
				assert.Len(t, f.requests(all), requests, "a check should not reach the service's handler")
				assert.Empty(t, f.deadLetters())
			})
		})
	}
}

func TestAShortRequestTimeoutIsNoOutage(t *testing.T) {
	const ms = time.Millisecond
	for _, timeout := range rounds.First(1, []time.Duration{40 * ms, 5 * ms, 50 * ms, 60 * ms}) {
		simulateFleet(t, 0, func(t *testing.T, f *fleet) {
			for range 2 {
				f.add(f.serve(&service{behavior: takes(timeout / 2)}), func(f *flags) { f.Config.Timeout = timeout })
			}
			f.awaitPartitionCounts(10*time.Second, 3, 3)
			f.produce(fleetKeys)
			f.finish(time.Second)
			assert.Len(t, f.requests(all), fleetKeys)
			assert.NotContains(t, f.logged(), "cannot connect")

			f.produce(fleetPartitions)
			for len(f.requests(func(v seenRequest) bool { return inFlight(v) && f.workers[1].sends(&v) })) == 0 {
				time.Sleep(ms)
			}
			f.services[1].stop() // those messages are sent again on new connections
			f.services[1].resume()
			f.finish(2 * time.Second)
		})
	}
}

func TestPartitionWithAFailingMessageStillMovesIfServiceDiesLater(t *testing.T) {
	const second = time.Second
	for name, c := range rounds.Cases(t, map[string]struct {
		behavior
		diesAfter time.Duration
		traffic   bool
	}{
		"500":                            {behavior{status: http.StatusInternalServerError}, 40 * second, false},
		"500 among successes":            {behavior{status: http.StatusInternalServerError}, 40 * second, true},
		"501, and the service dies soon": {behavior{status: http.StatusNotImplemented}, 12 * second, false},
		"a slow 500":                     {behavior{after: 4 * second, status: http.StatusInternalServerError}, 15 * second, false},
		"a slow 429":                     {behavior{after: 8 * second, status: http.StatusTooManyRequests}, 20 * second, false},
		"a timeout":                      {behavior{after: time.Hour}, 40 * second, false},
	}, "500") {
		t.Run(name, func(t *testing.T) {
			simulateFleet(t, 0, func(t *testing.T, f *fleet) {
				for range 2 {
					f.add(f.serve(&service{behavior: func(v seenRequest) behavior {
						if v.message < fleetPartitions && v.arrived > time.Minute { // by then, only the messages of the partitions that have moved are left
							return c.behavior
						}
						return behavior{}
					}}), func(f *flags) { f.MaxAttempts = 0 })
				}
				f.awaitPartitionCounts(10*second, 3, 3)
				f.services[0].stop()
				f.produce(fleetPartitions)
				f.awaitPartitionCounts(70*second, 0, 6)
				if c.traffic {
					f.produceFor(c.diesAfter, 5*second)
				} else {
					time.Sleep(c.diesAfter)
				}
				f.services[1].stop()
				time.Sleep(20 * second) // so that the second forwarder notices its outage before the first takes partitions back
				f.services[0].resume()
				f.awaitPartitionCounts(60*second, 6, 0)
			})
		})
	}
}

// Partitions move only to a forwarder that can connect to its service, and they can be handed over a second time.
func TestPartitionsMoveAsServicesDieOneAfterAnother(t *testing.T) {
	simulateFleet(t, 0, func(t *testing.T, f *fleet) {
		for range 4 {
			f.add(f.workingService())
			time.Sleep(5 * time.Second)
		}
		share := f.partitionCounts()[1]
		f.crashInRequest(0)
		f.produceFor(40*time.Second, 10*time.Second)
		f.crashInRequest(1)
		f.produceFor(30*time.Second, 10*time.Second)
		assert.Equal(t, []int{0, share}, f.partitionCounts()[:2])
		f.produceFor(50*time.Second, 10*time.Second)
		assert.Equal(t, []int{0, 0, 3, 3}, f.partitionCounts())
		f.crashInRequest(2)
		f.awaitPartitionCounts(70*time.Second, 0, 0, 0, 6)
		f.finish(5 * time.Second)
	})
}

func TestAMessageThatCrashesEveryServiceBecomesADeadLetter(t *testing.T) {
	const poison = 20
	type scenario struct {
		restart time.Duration
		crash   behavior
		flags   func(*flags)
		quiet   bool // no messages follow the backlog
	}
	const slow = 2 * time.Minute
	atOnce, defaults := behavior{crash: true}, func(*flags) {}
	for name, c := range rounds.Cases(t, map[string]scenario{
		"restarts take 5 s":       {restart: 5 * time.Second, crash: atOnce, flags: defaults},
		"restarts take 2 minutes": {restart: slow, crash: atOnce, flags: defaults},
		"partitions are in order": {restart: slow, crash: atOnce, flags: func(f *flags) { f.Order, f.MaxAttempts = marshal.OrderByPartition, 2 }},
		"no messages follow": {
			restart: slow, crash: behavior{after: 3 * time.Second, crash: true}, quiet: true, flags: func(f *flags) { f.MaxAttempts = 1 },
		},
		"the service answers 500 and then dies": {
			restart: slow, crash: behavior{status: http.StatusInternalServerError, thenCrash: true},
			flags: func(f *flags) { f.MaxAttempts, f.MaxOutage = 2, 3*time.Minute },
		},
	}, "restarts take 5 s", "no messages follow") {
		t.Run(name, func(t *testing.T) {
			simulateFleet(t, 0, func(t *testing.T, f *fleet) {
				for range 3 {
					f.add(f.serve(&service{restart: c.restart, behavior: func(v seenRequest) behavior {
						if v.message == poison {
							return c.crash
						}
						return behavior{after: 100 * time.Millisecond}
					}}), c.flags)
				}
				f.awaitPartitionCounts(10*time.Second, 2, 2, 2)
				f.produce(2 * fleetKeys)
				for len(f.deadLetters()) == 0 && f.now() < 10*c.restart+time.Minute {
					if time.Sleep(10 * time.Second); !c.quiet {
						f.produce(fleetPartitions)
					}
				}
				require.Equal(t, []int{poison}, f.deadLetterNumbers())
				f.finish(c.restart + 30*time.Second)
				f.awaitPartitionCounts(c.restart+30*time.Second, 2, 2, 2)
				assert.Equal(t, []int{poison}, f.deadLetterNumbers())

				crashed := map[string]int{}
				for _, v := range f.requests(func(v seenRequest) bool { return v.message == poison }) {
					crashed[v.forwarder]++
				}
				assert.LessOrEqual(t, len(crashed), 2, "%v", crashed)
			})
		})
	}
}

// A message can be blamed for crashes only after its service has answered another message. Here the
// second service has never answered, and its forwarder has kept only the blocked partition. So the
// suspect must wait after a restart of the service, until other messages have been sent.
func TestCrashSuspectWaitsForOtherMessagesAfterServiceRestart(t *testing.T) {
	simulateFleet(t, 1, func(t *testing.T, f *fleet) {
		for range 2 {
			f.add(f.serve(&service{restart: 70 * time.Second, behavior: func(v seenRequest) behavior { return behavior{crash: v.message == 0} }}),
				func(f *flags) { f.Order, f.MaxAttempts = marshal.OrderByPartition, 1 })
		}
		time.Sleep(2 * time.Minute)
		f.produceFor(2*time.Minute, 5*time.Second)
		assert.Equal(t, []int{0}, f.deadLetterNumbers())
	})
}

// A forwarder keeps a partition whose message may be crashing services. If its service will not return,
// marshal why advises a drain.
func TestDrainMovesAPartitionWhoseMessageIsSuspectedOfCrashes(t *testing.T) {
	simulateFleet(t, 0, func(t *testing.T, f *fleet) {
		for range 2 {
			f.add(f.workingService())
		}
		f.awaitPartitionCounts(10*time.Second, 3, 3)
		f.crashInRequest(0)
		f.awaitPartitionCounts(70*time.Second, 0, 6)
		f.crashInRequest(1)
		f.services[0].resume()
		time.Sleep(80 * time.Second)
		assert.Equal(t, []int{3, 3}, f.partitionCounts(), "the second forwarder should keep the partitions that it took over")
		assert.Contains(t, f.why(), "stop the forwarder or drain it")

		_, err := f.admin().Drain(t.Context(), "billing", "b", marshal.ControlOptions{})
		require.NoError(t, err)
		f.finish(5 * time.Second)
		assert.Equal(t, []int{6, 0}, f.partitionCounts())
	})
}

func TestServicesThatCrashOnEverythingMakeNoDeadLetters(t *testing.T) {
	simulateFleet(t, 60, func(t *testing.T, f *fleet) {
		const begins = 20 * time.Second
		ends := time.Duration(rounds.Count(40, 7)) * time.Minute
		for i := range 3 {
			f.add(f.serve(&service{restart: time.Duration(70+10*i) * time.Second, behavior: func(v seenRequest) behavior {
				return behavior{crash: begins < v.arrived && v.arrived < ends}
			}}), func(f *flags) { f.MaxAttempts = 1 })
		}
		f.produceFor(ends, 30*time.Second)
		f.finish(4 * time.Minute)
		assert.Empty(t, f.deadLetters())
	})
}

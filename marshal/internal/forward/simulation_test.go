package forward

import (
	"cmp"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

var (
	seeds     = flag.Uint64("seeds", 0, "number of seeds that TestSimulation and TestRandomServices run (default a few)")
	firstSeed = flag.Uint64("first", 0, "the first of those seeds")
)

// TestSimulation runs forwarders on the fake clock. A seed chooses their flags, their services, the bad
// messages, and events such as crashes, deploys, lost leases and operators' commands.
//
// The harness checks that no request starts out of order, or for a partition that must not be
// delivered. At the end, each bad message must be a dead letter. Each good message must have been
// accepted, unless a rule in the manual allows it to become a dead letter.
func TestSimulation(t *testing.T) {
	for i := range cmp.Or(*seeds, rounds.Costly(12, 2, 1)) {
		seed := *firstSeed + i
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			simulate(t, simBacklog, simKeys, func(_ *testing.T, s *harness) {
				(&simulation{harness: s, random: rand.New(rand.NewPCG(seed, 0))}).run()
			})
		})
	}
}

const simBacklog, simKeys = 200, 40

// simulation is the state of the run for one seed. Only the test's goroutine changes it.
type simulation struct {
	*harness
	random          *rand.Rand
	flags           func(*flags)
	maxAttempts     int
	poison, invalid map[int]bool
	pods            []*pod
	sharesService   bool
	slowestRestart  time.Duration
	faultsEndAt     time.Duration // when the last injected refusal or outage ends
	mayReject       int           // how many good messages may have become dead letters while a service rejected everything
}

// pod is a forwarder and its service. Other pods may use the same service.
type pod struct {
	*worker
	to *simService
}

// simService is a service that can be made to answer every request with one status for a while.
type simService struct {
	*service
	mu     sync.Mutex
	status int
	until  time.Duration
}

func (s *simulation) between(least, most time.Duration) time.Duration {
	return least + s.random.N(most-least)
}

// logUniform is like between, but each order of magnitude is equally likely.
func (s *simulation) logUniform(least, most time.Duration) time.Duration {
	return time.Duration(float64(least) * math.Pow(float64(most)/float64(least), s.random.Float64()))
}

func (s *simulation) pick[T any](choices ...T) T { return choices[s.random.IntN(len(choices))] }

func (s *simulation) run() {
	concurrency, chosen := 1<<s.random.IntN(9), s.random.IntN(2) == 0
	s.maxAttempts = 3 + s.random.IntN(3)
	s.flags = func(f *flags) { f.Concurrency, f.StartFull, f.MaxAttempts = concurrency, chosen, s.maxAttempts }
	s.poison, s.invalid = map[int]bool{}, map[int]bool{}
	for range s.random.IntN(4) {
		s.poison[s.random.IntN(simBacklog)] = true
		s.invalid[s.random.IntN(simBacklog)] = true
	}
	var to *simService
	for i := range 1 + s.random.IntN(3) {
		if to == nil || s.random.IntN(3) > 0 {
			to = s.newService()
		} else {
			s.sharesService = true
		}
		s.pods = append(s.pods, &pod{s.forward(fmt.Sprint("pod-", i), to.service, s.flags), to})
	}

	s.await("a first request", time.Minute, func() bool { return len(s.requests(all)) > 0 }) // the admin commands need the group to know the topic
	for range 6 {
		time.Sleep(s.between(time.Millisecond, 3*time.Second))
		s.produce(simKeys)
		p := s.pick(s.pods...)
		if s.random.IntN(2) == 0 { // so that some messages are waiting to be sent again
			s.crashRepeatedly(p)
		}
		s.pick(s.deploy, s.refuse, s.refuse, s.loseLease, s.loseLease, s.drain, s.pause, s.skip, s.loseService)(p)
	}

	// A crash counts against a message only while other messages are answered, so keep producing.
	for before, began := s.produced, s.now(); !s.finishedUpTo(before); time.Sleep(5 * time.Second) {
		require.Less(s.t, s.now()-began, 30*time.Minute+50*s.slowestRestart, "messages are still unfinished")
		s.produce(2)
	}
	if s.random.IntN(3) == 0 {
		s.loseSeveralServices()
	}
	s.checkDeadLetters()
}

// loseSeveralServices adds forwarders whose services are down, and may stop some or all of the other
// services. The ports of the stopped services then open at different times, but the services respond to
// nothing. The bad messages are finished by this point, so no message is to blame. If any service still
// works, no partition should move.
func (s *simulation) loseSeveralServices() {
	time.Sleep(max(s.faultsEndAt-s.now(), 0) + s.slowestRestart + 30*time.Second)
	s.finish(5 * time.Minute)
	var dead []*simService
	for _, p := range s.pods {
		if s.random.IntN(3) == 0 && !slices.Contains(dead, p.to) {
			p.to.stop()
			dead = append(dead, p.to)
		}
	}
	for range 1 + s.random.IntN(2) {
		to := s.newService()
		to.stop()
		dead = append(dead, to)
		s.pods = append(s.pods, &pod{s.forward(fmt.Sprint("pod-", len(s.pods)), to.service, s.flags), to})
	}
	time.Sleep(90 * time.Second) // the new forwarders make the others check their services, and hand over their partitions if those are down

	epochSum := s.epochSum()
	anyWorks := slices.ContainsFunc(s.pods, func(p *pod) bool { return !slices.Contains(dead, p.to) })
	for _, to := range dead {
		to.openPort(s.pick(0, s.logUniform(dropTime, time.Minute)))
		for range 2 {
			time.Sleep(s.logUniform(time.Second, 4*time.Minute))
			if s.produce(1 + s.random.IntN(defaultPartitions)); anyWorks {
				require.Equal(s.t, epochSum, s.epochSum(), "partitions have moved, although no dead service has answered")
				s.finish(time.Minute)
			}
		}
	}
	for _, to := range dead {
		to.resume()
	}
	s.finish(5 * time.Minute)
}

func (s *simulation) newService() *simService {
	latency, survives := s.between(time.Millisecond, s.pick(200*time.Millisecond, 2*time.Second)), s.random.IntN(4) == 0
	to := new(simService)
	to.service = s.serve(&service{
		workers: s.pick(0, 0, 2, 4, 16), restart: s.between(10*time.Millisecond, s.pick(time.Second, time.Second, 20*time.Second, 20*time.Second, 3*time.Minute)),
		idleTimeout: s.between(time.Millisecond, 2*time.Second), connectTime: s.pick(0, 0, 0, time.Second), portForwarded: s.random.IntN(2) == 0,
		drops: s.pick(nil, nil, []string{http.MethodOptions}),
		behavior: func(v seenRequest) behavior {
			a := behavior{after: latency * time.Duration(1+v.message%7) / 7}
			to.mu.Lock()
			defer to.mu.Unlock()
			switch {
			case s.now()+a.after < to.until:
				a.status = to.status
			case s.poison[v.message]:
				a.crash, a.hangUp = !survives, true
			case s.invalid[v.message]:
				a.status = http.StatusUnprocessableEntity
			}
			return a
		},
	})
	s.slowestRestart = max(s.slowestRestart, to.restart)
	return to
}

func (s *simulation) crashRepeatedly(p *pod) {
	for range 1 + s.random.IntN(4) {
		p.to.crash()
		time.Sleep(p.to.restart + s.between(time.Millisecond, 2*time.Second))
	}
}

// loseService stops a service for long enough that its forwarder tells the group, and perhaps hands its partitions over.
func (s *simulation) loseService(p *pod) {
	p.to.stop()
	lasts := s.between(10*time.Second, 2*time.Minute)
	s.faultsEndAt = max(s.faultsEndAt, s.now()+lasts)
	resumes := time.AfterFunc(lasts, p.to.resume)
	s.t.Cleanup(func() { resumes.Stop() })
}

func (s *simulation) deploy(p *pod) {
	p.stop()
	p.worker = s.forward(p.name, p.to.service, s.flags)
	if s.mayReject > 0 {
		s.mayReject += 10 // a new forwarder treats its first 10 rejections as final
	}
}

func (s *simulation) refuse(p *pod) {
	status := s.pick(302, 401, 404, 422, 429, 500, 502, 503)
	if status == http.StatusUnprocessableEntity { // each request in flight that succeeds lets up to 4 more rejected messages become dead letters
		s.mayReject += 20*len(s.pods) + 4*len(s.requests(inFlight))
	}
	p.to.mu.Lock()
	defer p.to.mu.Unlock()
	p.to.status, p.to.until = status, s.now()+s.between(time.Second, time.Minute)
	s.faultsEndAt = max(s.faultsEndAt, p.to.until)
}

func (s *simulation) loseLease(p *pod) {
	reconnect := s.disconnectFromKafka(p.worker)
	time.Sleep(s.between(time.Second, 4*marshal.LeaseTTL))
	reconnect()
	time.Sleep(marshal.LeaseTTL) // so that the forwarder has caught up, and sees the next admin command at once
}

// commandDelay is how long a forwarder may take to read an admin command, such as a pause.
const commandDelay = 100 * time.Millisecond

// during runs the admin command do, waits, and runs undo. In between, it forbids the requests for which
// applies returns true.
func (s *simulation) during(reason string, applies func(*seenRequest) bool, do, undo func() (marshal.ControlResult, error)) {
	lift := s.forbid(commandDelay, reason, applies)
	_, err := do()
	require.NoError(s.t, err)
	time.Sleep(s.between(time.Second, 20*time.Second))
	lift()
	_, err = undo()
	require.NoError(s.t, err)
}

func (s *simulation) drain(p *pod) {
	hasSubscribed := func(other *pod) bool { return other != p && other.consumer.GetCurrentLoad() > 0 }
	if !slices.ContainsFunc(s.pods, hasSubscribed) { // the forwarder would keep its partitions, because no other could take them
		return
	}
	s.during("its forwarder is drained", p.sends,
		func() (marshal.ControlResult, error) {
			return s.admin().Drain(s.t.Context(), "billing", p.name, marshal.ControlOptions{})
		},
		func() (marshal.ControlResult, error) {
			return s.admin().Undrain(s.t.Context(), "billing", p.name, marshal.ControlOptions{})
		})
}

func (s *simulation) pause(*pod) {
	partition := s.random.Int32N(defaultPartitions)
	s.during("its partition is paused", func(v *seenRequest) bool { return v.partition == partition },
		func() (marshal.ControlResult, error) {
			return s.admin().Pause(s.t.Context(), "billing", "orders", partition, marshal.ControlOptions{})
		},
		func() (marshal.ControlResult, error) {
			return s.admin().Resume(s.t.Context(), "billing", "orders", partition, marshal.ControlOptions{})
		})
}

// skip skips a message whose connection has broken, and which may therefore be waiting to be sent again.
func (s *simulation) skip(*pod) {
	broken := s.requests(func(v seenRequest) bool { return v.ended > 0 && v.status == 0 && !s.isFinished(v.message) })
	if len(broken) == 0 {
		return
	}
	v := broken[len(broken)-1]
	s.mu.Lock()
	s.skipped[v.message] = true
	s.mu.Unlock()
	offset := int64(v.message / defaultPartitions)
	_, err := s.admin().Skip(s.t.Context(), "billing", "orders", v.partition, offset, marshal.ControlOptions{})
	require.NoError(s.t, err)
	s.forbid(commandDelay, "the message was skipped", func(other *seenRequest) bool { return other.message == v.message })
}

func (s *simulation) checkDeadLetters() {
	deadLetterErrors := s.deadLetters()
	for _, bad := range []map[int]bool{s.poison, s.invalid} {
		for message := range bad {
			assert.True(s.t, deadLetterErrors[message] != "" || s.skipped[message], "message %d is bad, but did not become a dead letter", message)
		}
	}
	for message, cause := range deadLetterErrors {
		switch {
		case s.poison[message], s.invalid[message]:
		case strings.Contains(cause, "crashes the service") && s.unanswered(message) >= 2+s.maxAttempts && s.sharesService:
			// Another forwarder's message may have crashed the service each time that this one was sent alone.
			s.t.Logf("message %d was blamed for the crashes of others", message)
		case strings.Contains(cause, "422") && s.mayReject > 0:
			s.mayReject--
		default:
			s.t.Errorf("message %d is good, but became a dead letter: %s", message, cause)
		}
	}
}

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
	seeds     = flag.Uint64("seeds", 0, "number of seeds that TestSimulation and TestDrawnServices play (default a few)")
	firstSeed = flag.Uint64("first", 0, "the first of those seeds")
)

// TestSimulation runs forwarders on the fake clock. A seed chooses their flags, their services, the bad
// messages, and events such as crashes, deploys, lost leases and operators' commands.
//
// The scene checks that no request starts out of order, or for a partition that may not deliver. In the end,
// each bad message must be a dead letter, and each good one accepted unless a rule of the manual excuses that.
func TestSimulation(t *testing.T) {
	for i := range cmp.Or(*seeds, rounds.Count(12, 2)) {
		seed := *firstSeed + i
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			play(t, simBacklog, simKeys, func(_ *testing.T, s *scene) {
				(&simulation{scene: s, random: rand.New(rand.NewPCG(seed, 0))}).run()
			})
		})
	}
}

const simBacklog, simKeys = 200, 40

// simulation is the scene of one seed. Only the test's goroutine changes it.
type simulation struct {
	*scene
	random          *rand.Rand
	flags           func(*flags)
	maxAttempts     int
	poison, invalid map[int]bool
	pods            []*pod
	sharesService   bool
	slowestRestart  time.Duration
	calmAt          time.Duration // when the last refusal or outage of the events ends
	mayReject       int           // good messages that may have become dead letters while a service rejected everything
}

// pod is a forwarder with its service, which it may share.
type pod struct {
	*worker
	to *simService
}

// simService is a service that can answer everything with one status for a time.
type simService struct {
	*service
	mu     sync.Mutex
	status int
	until  time.Duration
}

func (s *simulation) between(least, most time.Duration) time.Duration {
	return least + time.Duration(s.random.Int64N(int64(most-least)))
}

// magnitude is like between, but each order of magnitude is equally likely.
func (s *simulation) magnitude(least, most time.Duration) time.Duration {
	return time.Duration(float64(least) * math.Pow(float64(most)/float64(least), s.random.Float64()))
}

func pick[T any](s *simulation, choices ...T) T { return choices[s.random.IntN(len(choices))] }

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

	s.await("a first request", time.Minute, func() bool { return len(s.requests(all)) > 0 }) // commands need a known topic
	for range 6 {
		time.Sleep(s.between(time.Millisecond, 3*time.Second))
		s.produce(simKeys)
		p := pick(s, s.pods...)
		if s.random.IntN(2) == 0 { // so that requests are waiting for their turn
			s.crashRepeatedly(p)
		}
		pick(s, s.deploy, s.refuse, s.refuse, s.loseLease, s.loseLease, s.drain, s.pause, s.skip, s.loseService)(p)
	}

	// A crashing message is counted only while others are answered, so the traffic goes on.
	for before, began := s.produced, s.now(); !s.finishedUpTo(before); time.Sleep(5 * time.Second) {
		require.Less(s.t, s.now()-began, 30*time.Minute+50*s.slowestRestart, "messages are still unfinished")
		s.produce(2)
	}
	if s.random.IntN(3) == 0 {
		s.loseSeveralServices()
	}
	s.checkLetters()
}

// loseSeveralServices adds forwarders without a service, and stops some or all of the other services. Their ports
// then open at different times, but they answer nothing. The bad messages are finished by now, so no message is to
// blame. If any service still works, no partition has a reason to move.
func (s *simulation) loseSeveralServices() {
	time.Sleep(max(s.calmAt-s.now(), 0) + s.slowestRestart + 30*time.Second)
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
	time.Sleep(90 * time.Second) // the new forwarders make the others check their services, and hand over

	moves := s.moves()
	anyWorks := slices.ContainsFunc(s.pods, func(p *pod) bool { return !slices.Contains(dead, p.to) })
	for _, to := range dead {
		to.openPort(pick(s, 0, s.magnitude(dropTime, time.Minute)))
		for range 2 {
			time.Sleep(s.magnitude(time.Second, 4*time.Minute))
			if s.produce(1 + s.random.IntN(scenePartitions)); anyWorks {
				require.Equal(s.t, moves, s.moves(), "partitions have moved, although no dead service has answered")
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
	latency, survives := s.between(time.Millisecond, pick(s, 200*time.Millisecond, 2*time.Second)), s.random.IntN(4) == 0
	to := new(simService)
	to.service = s.serve(&service{
		workers: pick(s, 0, 0, 2, 4, 16), restart: s.between(10*time.Millisecond, pick(s, time.Second, time.Second, 20*time.Second, 20*time.Second, 3*time.Minute)),
		idleTimeout: s.between(time.Millisecond, 2*time.Second), connectTime: pick(s, 0, 0, 0, time.Second), portForwarded: s.random.IntN(2) == 0,
		drops: pick(s, nil, nil, []string{http.MethodOptions}),
		answer: func(v visit) answer {
			a := answer{after: latency * time.Duration(1+v.message%7) / 7}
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
	s.calmAt = max(s.calmAt, s.now()+lasts)
	resumes := time.AfterFunc(lasts, p.to.resume)
	s.t.Cleanup(func() { resumes.Stop() })
}

func (s *simulation) deploy(p *pod) {
	p.stop()
	p.worker = s.forward(p.name, p.to.service, s.flags)
	if s.mayReject > 0 {
		s.mayReject += 10 // the new forwarder's first trust
	}
}

func (s *simulation) refuse(p *pod) {
	status := pick(s, 302, 401, 404, 422, 429, 500, 502, 503)
	if status == http.StatusUnprocessableEntity { // each success that is still in flight restores some trust
		s.mayReject += 20*len(s.pods) + 4*len(s.requests(inFlight))
	}
	p.to.mu.Lock()
	defer p.to.mu.Unlock()
	p.to.status, p.to.until = status, s.now()+s.between(time.Second, time.Minute)
	s.calmAt = max(s.calmAt, p.to.until)
}

func (s *simulation) loseLease(p *pod) {
	reconnect := s.cutOff(p.worker)
	time.Sleep(s.between(time.Second, 4*marshal.LeaseTTL))
	reconnect()
	time.Sleep(marshal.LeaseTTL) // so that it learns of the next command at once
}

// commandDelay is how long a forwarder may take to read a command.
const commandDelay = 100 * time.Millisecond

// during forbids some requests between a command and the one that undoes it.
func (s *simulation) during(reason string, applies func(*visit) bool, do, undo func() (marshal.ControlResult, error)) {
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
	if !slices.ContainsFunc(s.pods, hasSubscribed) { // it would keep its partitions, which have no successor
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
	partition := s.random.Int32N(scenePartitions)
	s.during("it is paused", func(v *visit) bool { return v.partition == partition },
		func() (marshal.ControlResult, error) {
			return s.admin().Pause(s.t.Context(), "billing", "orders", partition, marshal.ControlOptions{})
		},
		func() (marshal.ControlResult, error) {
			return s.admin().Resume(s.t.Context(), "billing", "orders", partition, marshal.ControlOptions{})
		})
}

// skip skips a message whose connection has broken, and which may therefore be waiting for its turn.
func (s *simulation) skip(*pod) {
	broken := s.requests(func(v visit) bool { return v.ended > 0 && v.status == 0 && !s.isFinished(v.message) })
	if len(broken) == 0 {
		return
	}
	v := broken[len(broken)-1]
	s.mu.Lock()
	s.skipped[v.message] = true
	s.mu.Unlock()
	offset := int64(v.message / scenePartitions)
	_, err := s.admin().Skip(s.t.Context(), "billing", "orders", v.partition, offset, marshal.ControlOptions{})
	require.NoError(s.t, err)
	s.forbid(commandDelay, "it is skipped", func(other *visit) bool { return other.message == v.message })
}

func (s *simulation) checkLetters() {
	letters := s.deadLetters()
	for _, bad := range []map[int]bool{s.poison, s.invalid} {
		for message := range bad {
			assert.True(s.t, letters[message] != "" || s.skipped[message], "message %d is bad, but no dead letter", message)
		}
	}
	for message, cause := range letters {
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

package combine

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// runScript runs the simulation from start to end, on the fake clock.
func (s *simulation) runScript(t *testing.T) {
	s.t = t
	s.startBrokers()
	s.join()
	operator, err := marshal.Dial("operator", s.broker.Addrs(),
		marshal.WithSaramaConfig(s.broker.Config("operator")), marshal.WithLogger(quietLogger()))
	must(t, err)
	defer operator.Terminate()
	s.admin = operator.Admin()
	time.Sleep(time.Second)

	for step := range s.Steps {
		s.step(step)
	}
	s.endEvents()
	s.awaitLongPostponed()
	complete := s.await("the workers do not catch up", s.caughtUp) && s.replayEverything()
	if complete {
		s.checkProgressIsRecorded()
		s.checkNothingIsLeft()
	}
	s.enter(phaseOver)
	s.stopAll()
	s.runs.Wait()

	s.broker.Faults().Clear()
	s.checkResults(complete)
	s.checkOwnership()
	s.checkCoordinationTopic(operator)
}

func (s *simulation) startBrokers() {
	s.history.Printf("seed %d: %+v", s.seed, s.plan)
	s.broker = testenv.NewBroker(s.t, testutil.WithNetwork(new(kfake.VirtualNetwork)), testutil.WithBrokers(s.Brokers))
	s.prepareWrites()
	s.broker.OnResponse(reportEpochEnds)
	for _, topic := range s.topics() {
		must(s.t, s.broker.CreateTopic(topic, int32(s.Partitions), nil))
		for partition := range int32(s.Partitions) {
			p := place{Topic: topic, Partition: partition}
			s.places = append(s.places, p)
			s.produce(p, s.Backlog)
		}
	}
	s.locked(s.addLatency)
	if s.sabotageBrokers != nil {
		s.sabotageBrokers(s.broker.Kfake())
	}
}

// reportEpochEnds corrects kfake's OffsetForLeaderEpoch responses. Unlike Kafka, kfake does not know
// the end of a leader epoch until the next epoch has a record. No election in the simulation loses
// records.
func reportEpochEnds(response kmsg.Response) {
	ends, ok := response.(*kmsg.OffsetForLeaderEpochResponse)
	if !ok {
		return
	}
	for _, topic := range ends.Topics {
		for i := range topic.Partitions {
			p := &topic.Partitions[i]
			if p.ErrorCode == 0 && p.EndOffset == -1 && topic.Topic != marshal.MarshalTopic {
				p.LeaderEpoch, p.EndOffset = 0, 1<<40
			}
		}
	}
}

// step produces some messages and causes one event. It may also cause a fault of writes. If the plan
// has a Pace, step only produces one message.
func (s *simulation) step(number int) {
	if s.Pace > 0 {
		s.produce(s.places[0], 1)
		time.Sleep(s.Pace)
		s.checkLimits()
		return
	}
	s.disturbWrites(number)
	r := s.rng(decideStep, number, 0)
	for range r.IntN(3) {
		s.produce(pick(r, s.places...), 1+r.IntN(s.Burst))
	}
	before, after := pick(r, 0, 3*ms, 40*ms, 200*ms), pick(r, 0, 10*ms, 100*ms, 500*ms, 1500*ms)
	time.Sleep(before)
	s.cause(pick(r, s.Events...), r)
	if len(s.liveWorkers()) == 0 && !s.restartIsDue() {
		s.join()
	}
	time.Sleep(after)
	if oneIn(r, 5) {
		s.expire(r)
	}
	s.checkLimits()
}

// restartIsDue reports whether a worker that a message has killed has yet to be replaced.
func (s *simulation) restartIsDue() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.restarts > 0
}

func (s *simulation) enter(next phase) {
	s.history.Printf("phase %d", next)
	s.locked(func() { s.phase = next })
}

// endEvents waits for the events to end, and makes sure that a worker can take partitions.
func (s *simulation) endEvents() {
	s.commands.Wait()
	state, err := s.admin.State(bg, "g")
	s.requireSuccess("state", err)
	for _, drain := range state.Drains {
		_, err := s.admin.Undrain(bg, "g", drain.Client, noOptions)
		s.requireSuccess("undrain", err)
	}
	if len(s.liveWorkers()) == 0 && !s.restartIsDue() {
		s.join()
	}
	var empty bool
	s.locked(func() { empty = !slices.ContainsFunc(s.places, func(p place) bool { return len(s.logs[p]) > 0 }) })
	if empty { // the topics were re-created, perhaps before any message was delivered
		s.produce(s.places[0], s.Burst)
	}
	s.enter(phaseCatchUp)
}

// caughtUp reports whether the live workers have finished every partition, and Kafka's offsets say so.
func (s *simulation) caughtUp() bool {
	state, err := s.admin.State(bg, "g")
	s.requireSuccess("state", err)
	if slices.ContainsFunc(state.Keys, func(key marshal.KeyLag) bool { return key.Lag > 0 }) {
		return false
	}
	finished := map[place]bool{}
	for _, w := range s.liveWorkers() {
		for _, stats := range w.c.Stats().Partitions {
			p := place{Topic: stats.Topic, Partition: stats.Partition}
			s.locked(func() {
				end := int64(len(s.logs[p]))
				state := w.claims[s.claimOf(p)]
				loaded := s.Hooks == noHooks || state != nil && !state.behind
				finished[p] = loaded && stats.Position == end && max(s.committed(p), 0) == end
			})
		}
	}
	return !slices.ContainsFunc(s.places, func(p place) bool { return !finished[p] })
}

// replayEverything fixes the handler and replays the dead-letter topic. It reports whether the replay finishes.
func (s *simulation) replayEverything() bool {
	s.enter(phaseFixed)
	if s.Callback {
		return true
	}
	s.expire(s.rng(decideStep, s.Steps, 0))
	ctx, cancel := context.WithCancel(bg)
	defer cancel()
	done := make(chan struct{})
	s.runs.Go(func() {
		defer close(done)
		if err := s.checkDiscardsHold(ctx); err != nil && ctx.Err() == nil {
			s.locked(func() { s.violate("discard", err.Error()) })
		}
		for range 3 { // a replay that began before the fix may still fail, and write a new dead letter
			result, err := s.replayDeadLetters(ctx)
			if ctx.Err() != nil {
				return
			}
			s.locked(func() { s.checkReplay(result, err) })
			time.Sleep(time.Second)
		}
	})
	return s.await("the replay does not end", func() bool { return testenv.IsClosed(done) })
}

// await waits for as long as the workers make progress, and reports whether done has returned true.
func (s *simulation) await(problem string, done func() bool) bool {
	s.locked(func() { s.lastProgress = time.Now() })
	for interval := 200 * ms; !done(); interval = min(2*interval, 3*time.Second) {
		before := s.emitted()
		time.Sleep(interval)
		s.checkLimits()
		if s.emitted() > before { // small batches to a slow leader can lag the calls by minutes
			s.locked(func() { s.lastProgress = time.Now() })
		}
		if s.isStalled() {
			diagnosis := s.diagnose()
			s.locked(func() { s.violate("progress", problem+": "+diagnosis) })
			return false
		}
	}
	return true
}

// emitted returns how many outputs the live workers have finished.
func (s *simulation) emitted() (n int64) {
	for _, w := range s.liveWorkers() {
		n += w.c.Stats().Emitted
	}
	return n
}

// isStalled reports whether nothing has been finished for longer than the longest backoff, a lease and
// RestartGrace together. A bad message with no other traffic may also wait for MaxOutage.
func (s *simulation) isStalled() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	patience := time.Minute + 4*s.TimeoutMargin // for a few calls that fail
	idle := time.Since(s.lastProgress)
	if idle <= patience {
		return false
	}
	retrying := slices.ContainsFunc(s.inputs, func(in *input) bool {
		return in.fate == fatePoison && time.Since(in.failedAt) < patience
	})
	return !retrying || idle > patience+4*s.Run.MaxOutage
}

func (s *simulation) diagnose() string {
	state, err := s.admin.State(bg, "g")
	text := fmt.Sprintf("problems %+v (%v)", state.Problems, err)
	for _, w := range s.liveWorkers() {
		text += fmt.Sprintf("; %v: %v, %+v", w, w.c.Healthy(), w.c.Stats().Partitions)
	}
	return text
}

package combine

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// event is something that happens to the group.
type event string

const (
	eventNothing event = "nothing"
	eventJoin    event = "join"
	eventStop    event = "stop"
	eventStopAll event = "stop all" // soon after a slow worker has joined

	eventPause       event = "pause"
	eventLocalPause  event = "local pause"
	eventDrain       event = "drain"
	eventSkip        event = "skip"
	eventReplay      event = "replay"
	eventDiscard     event = "discard"
	eventSeek        event = "seek"
	eventConcurrency event = "SetConcurrency"
	eventRate        event = "SetRateLimit"

	eventOutage           event = "outage"             // the handler's dependency is down
	eventDeadLetterOutage event = "dead-letter outage" // the store of OnDeadLetter is down

	eventCrash      event = "crash"
	eventDisconnect event = "disconnect" // a worker loses its network, sometimes for longer than its lease
	eventLose       event = "lose"       // a few responses to writes are lost
	eventReset      event = "reset"      // a worker's connections are closed
	eventRefuse     event = "refuse"     // the brokers deny writes to a topic
	eventElect      event = "elect"      // all leaders and coordinators move
	eventRecreate   event = "recreate"

	// No plan draws the following events. They are consequences of other events.
	eventKill         event = "kill" // a message kills the process
	eventDrainTimeout event = "drain timeout"
	eventSeekInHook   event = "seek in OnAssigned"
	eventSetAside     event = "dead letter of a skip"
)

// skippedCause is the error of a dead letter that Admin.SkipToDeadLetter has written.
const skippedCause = "skipped by an operator"

const maxWorkers = 4

// target is what an event applies to. Each event uses the fields that it needs.
type target struct {
	worker *worker
	place  place
	lasts  time.Duration
	rng    *rand.Rand
}

// seek is a call of Consumer.Seek.
type seek struct {
	place
	offset int64
	began  time.Time
	done   bool
}

// cause makes an event happen. Most events continue in the background.
func (s *simulation) cause(e event, r *rand.Rand) {
	live := s.liveWorkers()
	if len(live) == 0 {
		return
	}
	t := target{worker: pick(r, live...), place: pick(r, s.places...), lasts: pick(r, 30*ms, 300*ms, time.Second, 3*time.Second), rng: r}
	s.causeAt(e, t)
}

// causeAt is like cause for a given target.
func (s *simulation) causeAt(e event, t target) {
	s.history.Printf("event: %s (%v, %v, %v)", e, t.worker, t.place, t.lasts)
	s.locked(func() { s.happened[e]++ })
	switch e {
	case eventJoin:
		if len(s.liveWorkers()) < maxWorkers {
			s.join()
		}
	case eventStopAll:
		s.abortRollout(t)
	case eventElect:
		s.broker.Kfake().ShufflePartitionLeaders()
		s.broker.Kfake().RehashCoordinators()
	case eventRecreate:
		s.recreate(t.place.Topic)
	case eventEarlyDeletion:
		s.deleteEarly(t)
	case eventRefusedCopy:
		s.copyRefusedWrites(t)
	case eventLateSeek:
		s.seekLate(t)
	case eventExpireFailing:
		s.expireFailing(t)
	default:
		s.locked(func() { s.launch(e, t) })
	}
}

func (s *simulation) recreate(topic string) {
	s.locked(func() { s.forgetTopic(topic) })
	must(s.t, s.broker.RecreateTopic(topic, int32(s.Partitions), nil))
}

// launch starts an event that does not block. The caller holds the lock.
func (s *simulation) launch(e event, t target) {
	switch e {
	case eventStop:
		s.stop(t.worker)
	case eventCrash:
		s.crash(t.worker)
	case eventReset:
		s.broker.Faults().Kill(t.worker.name)
	case eventDisconnect:
		s.disconnect(t)
	case eventLose:
		s.loseResponses(t)
	case eventRefuse:
		s.refuseWrites(t)
	case eventLateWrite:
		s.delayWrites(t)
	case eventFailedWrite:
		s.failWrites(t)
	case eventInvalidWrite:
		s.invalidateWrites(t)
	case eventQuota:
		s.throttleWrites(t)
	case eventOutage:
		if s.happened[e] == 1 { // each outage may cost a message one attempt
			s.takeDown(e, &s.down, 4*t.lasts)
		}
	case eventDeadLetterOutage:
		s.takeDown(e, &s.storeDown, 2*t.lasts)
	case eventConcurrency:
		n := pick(t.rng, 1, 2, 5, 100)
		t.worker.concurrency = max(t.worker.concurrency, n)
		t.worker.pause.lift()
		s.command(string(e), func(context.Context) error { return t.worker.c.SetConcurrency(n) })
	case eventRate:
		limit := pick(t.rng, 0, 10., 100., 1000.)
		s.command(string(e), func(context.Context) error { return t.worker.c.SetRateLimit(limit) })
	case eventPause:
		s.pauseGroup(t)
	case eventLocalPause:
		s.pauseWorker(t)
	case eventDrain:
		s.drain(t)
	case eventSkip:
		s.skip(t)
	case eventSeek:
		s.seekBack(t)
	case eventReplay:
		s.replay(t)
	case eventDiscard:
		s.discard(t)
	case eventCancelReplay:
		s.cancelReplay(t)
	}
}

// command runs f in the background, unless a command of that name is in progress. An error only goes
// into the history, because a command may fail when its worker stops. The caller holds the lock.
func (s *simulation) command(name string, f func(context.Context) error) {
	if s.inProgress[name] {
		return
	}
	s.inProgress[name] = true
	s.commands.Go(func() {
		ctx, cancel := context.WithTimeout(bg, 2*time.Minute)
		defer cancel()
		err := f(ctx)
		s.history.Printf("%s returns %v", name, err)
		s.locked(func() { delete(s.inProgress, name) })
	})
}

// abortRollout starts a worker that is slow to start partitions, and stops all workers soon after.
func (s *simulation) abortRollout(t target) {
	old := s.liveWorkers()
	s.locked(func() {
		next := fmt.Sprint("w", len(s.workers))
		s.inject(testutil.Fault{Client: next, Do: testutil.DelayAnswers, Delay: 3 * time.Second, Keys: []kmsg.Key{kmsg.OffsetFetch}}, 3*time.Second)
	})
	s.join()
	time.Sleep(pick(t.rng, 0, 30*ms, 300*ms, 1500*ms))
	s.locked(func() {
		for _, w := range old {
			s.stop(w)
		}
	})
	time.Sleep(pick(t.rng, 0, 30*ms, 300*ms))
	s.stopAll()
}

// stopAll stops every worker, waits for them, and checks what they have left in Kafka.
func (s *simulation) stopAll() {
	s.locked(func() {
		for _, w := range slices.Clone(s.live) {
			s.stop(w)
		}
	})
	for _, w := range s.allWorkers() {
		var stopping bool // a killed worker may have been replaced meanwhile
		s.locked(func() { stopping = !w.stoppedAt.IsZero() })
		if stopping {
			s.awaitExit(w)
		}
	}
	s.checkKafkaOffsets()
}

// addLatency delays the responses to all workers. The caller holds the lock.
func (s *simulation) addLatency() {
	s.latency = s.broker.Faults().Add(testutil.Fault{Do: testutil.DelayAnswers, Delay: s.Latency, Keys: []kmsg.Key{
		kmsg.Produce, kmsg.Fetch, kmsg.Metadata, kmsg.ListOffsets, kmsg.OffsetFetch, kmsg.OffsetCommit,
		kmsg.AddOffsetsToTxn, kmsg.TxnOffsetCommit, kmsg.EndTxn,
	}})
}

// inject adds a network fault for a time. Only the first fault that matches applies, so inject adds the
// latency fault again after the new one. The caller holds the lock.
func (s *simulation) inject(f testutil.Fault, d time.Duration) {
	s.history.Printf("fault for %v: %+v", d, f)
	active := s.broker.Faults().Add(f)
	earlier := s.latency
	s.addLatency()
	earlier.Remove()
	s.commands.Go(func() {
		time.Sleep(d)
		active.Remove()
	})
}

func (s *simulation) disconnect(t target) {
	t.worker.disconnected = true
	effect := pick(t.rng, testutil.Cut, testutil.Freeze, testutil.Drop)
	s.inject(testutil.Fault{Client: t.worker.name, Do: effect}, pick(t.rng, t.lasts, 9*time.Second, 14*time.Second))
}

func (s *simulation) loseResponses(t target) {
	t.worker.disconnected = true
	s.inject(testutil.Fault{
		Client: t.worker.name,
		Do:     pick(t.rng, testutil.CutAnswers, testutil.LoseAnswers),
		Keys:   []kmsg.Key{pick(t.rng, kmsg.Produce, kmsg.EndTxn, kmsg.TxnOffsetCommit, kmsg.AddPartitionsToTxn)},
		Count:  1 + t.rng.IntN(3),
	}, 3*time.Second)
}

func (s *simulation) refuseWrites(t target) {
	topic := pick(t.rng, "out", "dlq")
	s.command("refusal of "+topic, func(ctx context.Context) error {
		allow := refuse(s.broker.Cluster, topic)
		defer allow()
		return sleep(ctx, 2*t.lasts)
	})
}

// takeDown sets a dependency's flag for a time.
func (s *simulation) takeDown(e event, down *bool, d time.Duration) {
	s.command(string(e), func(ctx context.Context) error {
		s.locked(func() { *down = true })
		defer s.locked(func() { *down = false })
		return sleep(ctx, d)
	})
}

func (s *simulation) pauseGroup(t target) {
	p := t.place
	s.command("pause", func(ctx context.Context) error {
		_, err := s.admin.Pause(ctx, "g", p.Topic, p.Partition, noOptions)
		s.requireSuccess("pause", err)
		s.locked(func() { s.pausedAt[p] = time.Now() })
		time.Sleep(t.lasts)
		s.locked(func() { delete(s.pausedAt, p) })
		_, err = s.admin.Resume(ctx, "g", p.Topic, p.Partition, noOptions)
		s.requireSuccess("resume", err)
		return err
	})
}

func (s *simulation) requireSuccess(what string, err error) {
	if err != nil {
		s.locked(func() { s.violate("commands succeed", fmt.Sprintf("%s: %v", what, err)) })
	}
}

func (s *simulation) pauseWorker(t target) {
	s.command("local pause", func(ctx context.Context) error {
		t.worker.c.Pause(t.place.Topic, t.place.Partition)
		defer t.worker.c.Resume(t.place.Topic, t.place.Partition)
		return sleep(ctx, t.lasts)
	})
}

// drain tells a worker to hand over its partitions, and often cancels that before it is complete.
func (s *simulation) drain(t target) {
	s.command("drain", func(ctx context.Context) error {
		short, cancel := context.WithTimeout(ctx, t.lasts+300*ms)
		defer cancel()
		_, err := s.admin.Drain(short, "g", t.worker.clientID, noOptions)
		s.history.Printf("drain of %v: %v", t.worker, err)
		_, err = s.admin.Undrain(ctx, "g", t.worker.clientID, noOptions)
		return err
	})
}

// skip skips a message that is running, or one of the first that are unfinished. Some skips
// write a dead letter, so their messages must still be handled in the end.
func (s *simulation) skip(t target) {
	var candidates []*input
	for c := range t.worker.running {
		candidates = append(candidates, c.inputs...)
	}
	slices.SortFunc(candidates, func(a, b *input) int { return a.id - b.id })
	if len(candidates) == 0 || oneIn(t.rng, 2) {
		committed := s.committed(t.place)
		candidates = slices.DeleteFunc(slices.Clone(s.logs[t.place]), func(in *input) bool {
			return len(in.successes) > 0 || in.offset < committed
		})
	}
	if len(candidates) == 0 {
		return
	}
	in := pick(t.rng, candidates[:min(len(candidates), 6)]...)
	in.skipAsked = true
	skip, asked := s.admin.Skip, &in.dropAsked
	if !s.Callback && !s.readsAgain() && oneIn(t.rng, 2) {
		skip, asked = s.admin.SkipToDeadLetter, &in.keepAsked
	}
	*asked = true
	s.command(fmt.Sprint("skip of ", in), func(ctx context.Context) error {
		_, err := skip(ctx, "g", in.Topic, in.Partition, in.offset, noOptions)
		if err == nil {
			s.locked(func() { in.skippedAt = time.Now() })
		}
		return err
	})
}

// seekBack seeks a partition to an earlier offset. It never seeks forwards, so every message must still be delivered.
func (s *simulation) seekBack(t target) {
	next := &seek{place: t.place, offset: max(s.committed(t.place)-t.rng.Int64N(20), 0), began: time.Now()}
	for _, earlier := range s.seeks {
		if earlier.place != t.place {
			continue
		}
		if !earlier.done {
			return
		}
		next.offset = min(next.offset, earlier.offset) // Kafka's committed offset may not reflect the earlier seek yet
	}
	s.seeks = append(s.seeks, next)
	s.command(fmt.Sprintf("seek %d of %v to %d", len(s.seeks), t.place, next.offset), func(ctx context.Context) error {
		err := t.worker.c.Seek(ctx, t.place.Topic, t.place.Partition, next.offset)
		s.locked(func() { next.done = err == nil })
		return err
	})
}

// replay replays the dead-letter topic, or one message that OnDeadLetter has accepted.
func (s *simulation) replay(t target) {
	deadLetters := slices.DeleteFunc(slices.Clone(s.logs[t.place]), func(in *input) bool { return len(in.deadLetters) == 0 })
	if s.Callback && len(deadLetters) == 0 {
		return
	}
	s.command("replay", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 8*time.Second) // replays that have been recorded by then continue
		defer cancel()
		if s.Callback {
			in := pick(t.rng, deadLetters...)
			_, err := s.admin.ReplayMessage(ctx, "g", in.Topic, in.Partition, in.offset, marshal.ReplayOptions{})
			return err
		}
		_, err := s.replayDeadLetters(ctx)
		return err
	})
}

func (s *simulation) replayDeadLetters(ctx context.Context) (marshal.ReplayResult, error) {
	result, err := s.admin.Replay(ctx, "g", marshal.DeadLetterFilter{DeadLetterTopic: "dlq"}, marshal.ReplayOptions{})
	s.history.Printf("replay: %+v, %v", result, err)
	return result, err
}

// committed returns the group's offset in Kafka, or -1 if it has none.
func (s *simulation) committed(p place) int64 {
	offset, _, err := s.broker.Committed("g", p.Topic, p.Partition)
	must(s.t, err)
	return offset
}

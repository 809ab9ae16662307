package combine

import (
	"context"
	"fmt"
	"log"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// worker is one process of the simulation. The simulation's lock guards the fields after done.
type worker struct {
	link
	number   int
	name     string // unique; network faults select connections by it
	clientID string
	m        *marshal.Marshaler
	c        *marshal.Consumer
	cancel   func()        // ends Run's context
	done     chan struct{} // closed when the worker has terminated

	disconnected bool // it was disconnected at some time, so its calls may have outlived their claims
	dead         bool

	draining map[place]*drain // by claim

	running     map[*call]bool
	concurrency int // the highest Concurrency that it has had
	pause       pause
	claims      map[place]*claimState // from OnAssigned to OnRevoked or OnLost
	inHook      map[place]string
	hookCalls   int

	stoppedAt time.Time
	busyUntil time.Time // when its last call or hook returned
}

func (w *worker) String() string { return w.name }

// join starts a worker. It returns nil if that fails, which is a violation.
func (s *simulation) join() *worker {
	w := s.addWorker()
	ctx, cancel := context.WithCancel(bg)
	w.cancel = cancel
	consumerOptions, runOptions := s.optionsOf(w)
	if err := s.connect(w, consumerOptions); err != nil {
		s.locked(func() { s.violate("start", fmt.Sprintf("%v: %v", w, err)) })
		close(w.done)
		return nil
	}
	s.locked(func() {
		s.live = append(s.live, w)
		if s.phase == phaseOver {
			s.stop(w)
		}
	})
	s.runs.Go(func() { s.run(ctx, w, runOptions) })
	return w
}

func (s *simulation) addWorker() *worker {
	s.mu.Lock()
	defer s.mu.Unlock()
	w := &worker{
		k: s.broker.Cluster, via: s.gateway, configure: s.configureProducer,
		number:       len(s.workers),
		name:         fmt.Sprint("w", len(s.workers)),
		done:         make(chan struct{}),
		running:      map[*call]bool{},
		concurrency:  s.Run.Concurrency,
		claims:       map[place]*claimState{},
		inHook:       map[place]string{},
		draining:     map[place]*drain{},
		disconnected: s.inProgress[string(eventQuota)],
	}
	w.clientID = w.name
	if len(s.freeIDs) > 0 {
		w.clientID = s.freeIDs[0]
		s.freeIDs = s.freeIDs[1:]
	}
	s.workers = append(s.workers, w)
	s.history.Printf("%v joins as %s", w, w.clientID)
	return w
}

// optionsOf returns the options of the plan, with the worker's functions.
func (s *simulation) optionsOf(w *worker) (marshal.ConsumerOptions, marshal.RunOptions) {
	consumer, run := s.Consumer, s.Run
	if s.TimeoutMargin+s.forBufferedOutputs() > 0 {
		consumer.DrainTimeout = s.drainTimeout()
	}
	if s.Hooks != noHooks {
		consumer.Hooks = s.hooksOf(w)
	}
	if s.KeyFunc {
		run.Key = func(msg *marshal.Message) []byte {
			if msg.Offset%16 == 0 {
				time.Sleep(3 * ms) // as if it had to wait for a CPU
			}
			return mergedKey(msg.Key)
		}
	}
	if s.Partitioner {
		run.Partitioner = partitionerFunc(partitionByLastByte).construct
	}
	if s.Callback {
		run.OnDeadLetter = func(ctx context.Context, msg *marshal.Message, cause error) error {
			return s.onDeadLetter(ctx, w, msg, cause)
		}
	} else {
		run.DeadLetterTopic = "dlq"
	}
	if s.sabotage != nil {
		s.sabotage(&consumer, &run)
	}
	return consumer, run
}

func (s *simulation) connect(w *worker, options marshal.ConsumerOptions) error {
	m, err := joinGroup(&w.link, w.name, w.clientID, workerLog{s.history, w.name})
	if err != nil {
		return err
	}
	events := m.Events(bg)
	s.runs.Go(func() {
		for e := range events {
			s.locked(func() { s.checkEvent(w, e) })
		}
	})
	c, err := m.NewConsumer(s.topics(), options)
	if err != nil {
		m.Terminate()
		return err
	}
	s.locked(func() { w.m, w.c = m, c })
	return nil
}

// run is the main function of a worker.
func (s *simulation) run(ctx context.Context, w *worker, options marshal.RunOptions) {
	defer close(w.done)
	var batch *marshal.BatchOptions
	if s.Batches {
		batch = &s.Batch
	}
	handler := func(ctx context.Context, msgs []*marshal.Message) error { return s.handle(ctx, w, msgs) }
	err := runOrRunBatch(ctx, w.c, handler, batch, options)
	s.history.Printf("%v: Run returns %v", w, err)
	s.locked(func() { s.checkShutdown(w, err) })
	w.m.Terminate()
	s.locked(func() {
		if s.Run.KeepPartitions && !w.dead {
			s.freeIDs = append(s.freeIDs, w.clientID)
		}
	})
}

// stop begins a clean shutdown. The caller holds the lock.
func (s *simulation) stop(w *worker) {
	if !w.stoppedAt.IsZero() {
		return
	}
	s.history.Printf("%v stops", w)
	s.live = slices.DeleteFunc(s.live, func(other *worker) bool { return other == w })
	w.stoppedAt = time.Now()
	w.cancel()
}

// crash disconnects a worker permanently, so the group sees what it would after kill -9. Its calls and
// hooks have no effect from now on. The caller holds the lock.
func (s *simulation) crash(w *worker) {
	w.disconnected = true
	w.dead = true
	w.down.Store(true)
	s.broker.Faults().Add(testutil.Fault{Client: w.name, Do: testutil.Cut})
	s.broker.Faults().Kill(w.name)
	s.stop(w)
}

// restartSoon replaces a killed worker, as a supervisor would. The caller holds the lock.
func (s *simulation) restartSoon() {
	s.restarts++
	s.runs.Go(func() {
		time.Sleep(time.Second)
		s.join()
		s.locked(func() { s.restarts-- })
	})
}

func (s *simulation) liveWorkers() []*worker {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.live)
}

func (s *simulation) allWorkers() []*worker {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.workers)
}

// workerLog adds a worker's log to the history.
type workerLog struct {
	history *log.Logger
	name    string
}

func (l workerLog) Write(line []byte) (int, error) {
	l.history.Printf("%s logs %.400s", l.name, line)
	return len(line), nil
}

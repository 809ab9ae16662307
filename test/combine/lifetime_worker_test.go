package combine

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal"
)

// lifetimeWorker is one worker process in a lifetime simulation.
type lifetimeWorker struct {
	lifetime *lifetime
	name     string
	consumer *marshal.Consumer
	stop     func()
	done     chan struct{}
	alive    context.Context // ends when kill is called, which closes the worker's connections
	kill     func()
	mayFail  atomic.Bool  // the worker's shutdown may return an error
	received atomic.Int64 // bytes
}

func (w *lifetimeWorker) Dial(network, addr string) (net.Conn, error) {
	if w.alive.Err() != nil {
		time.Sleep(5 * time.Second) // a killed process need not redial often
		return nil, errors.New("the process was killed")
	}
	conn, err := w.lifetime.mirror.Dial(network, addr)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(w.alive, func() { _ = conn.Close() })
	return meteredConn{conn, &w.received}, nil
}

func (l *lifetime) startWorker() {
	l.started++
	l.clientIDs++
	w := &lifetimeWorker{lifetime: l, name: fmt.Sprint("w", l.started), done: make(chan struct{})}
	w.alive, w.kill = context.WithCancel(bg)
	l.history.Printf("%s starts as c%d", w.name, l.clientIDs)
	m := l.join(w)
	options := marshal.ConsumerOptions{ExactlyOnce: l.ExactlyOnce, FinishedRanges: l.HeldEvery > 0}
	if l.StartLatest {
		options.StartOffset = marshal.StartLatest
	}
	if l.ResetToLatest {
		options.OnOutOfRange = marshal.ResetToLatest
	}
	var err error
	if w.consumer, err = m.NewConsumer([]string{"t"}, options); err != nil {
		m.Terminate()
	}
	l.succeed("NewConsumer", err)

	ctx, stop := context.WithCancel(w.alive)
	w.stop = stop
	l.workers = append(l.workers, w)
	l.processes.Go(func() {
		defer close(w.done)
		err := w.read(ctx)
		if ctx.Err() == nil {
			l.violate("the application keeps working", "%s of %s has ended: %v", l.Way, w.name, err)
		}
		closing, cancel := context.WithTimeout(w.alive, time.Minute)
		defer cancel()
		if err := errors.Join(err, m.Close(closing)); err != nil && !w.mayFail.Load() {
			l.violate("a shutdown succeeds", "%s: %v", w.name, err)
		}
	})
}

func (l *lifetime) join(w *lifetimeWorker) *marshal.Marshaler {
	logger := logrus.New()
	logger.SetFormatter(&logrus.TextFormatter{DisableTimestamp: true})
	logger.SetOutput(workerLog{l.history, w.name})
	context.AfterFunc(w.alive, func() { logger.SetLevel(logrus.PanicLevel) })
	config := l.mirror.Config(w.name)
	config.Net.Proxy.Dialer = w
	began, limit := time.Now(), l.startLimit()
	m, err := marshal.NewMarshaler(fmt.Sprint("c", l.clientIDs), "g", l.bootstrap(),
		marshal.WithSaramaConfig(config), marshal.WithLogger(logger), marshal.WithLease(l.Lease, l.Lease/5))
	l.succeed("NewMarshaler", err)
	if took := time.Since(began); took > 3*time.Second && !l.active.forgotten {
		l.violate("joining is quick", "%s took %v to join", w.name, took)
	}
	if received := w.received.Load(); received > limit {
		l.violate("joining downloads little", "%s downloaded %d bytes to join, and the limit is %d", w.name, received, limit)
	}
	return m
}

// endWorker kills one of the workers, or begins its shutdown.
func (l *lifetime) endWorker(crash bool) {
	i := l.random.IntN(len(l.workers))
	w := l.workers[i]
	l.history.Printf("%s ends, killed: %v", w.name, crash)
	w.mayFail.Store(crash || l.moving())
	if crash {
		w.kill()
		l.locked(func() { l.active.interrupt(w) })
	} else {
		w.stop()
		l.ending.Go(func() { <-w.done })
	}
	l.applyRetention()
	l.workers = slices.Delete(l.workers, i, i+1)
}

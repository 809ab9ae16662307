package combine

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal"
)

// read runs the application until ctx ends.
func (w *lifetimeWorker) read(ctx context.Context) error {
	c, options := w.consumer, marshal.RunOptions{DeadLetterTopic: "dlq"}
	each := func(m *marshal.Message, err error) bool {
		if err == nil {
			w.handleAndCommit(m)
		}
		return ctx.Err() == nil && !errors.Is(err, marshal.ErrTerminated)
	}
	switch w.lifetime.Way {
	case runByKey:
		return c.Run(ctx, func(call context.Context, m *marshal.Message) error { return w.handle(call, m)[m] }, options)
	case runBatches:
		handler := func(call context.Context, batch []*marshal.Message) error { return w.handle(call, batch...).Err() }
		return c.RunBatch(ctx, handler, marshal.BatchOptions{}, options)
	case readMessages:
		c.Messages(ctx)(each)
	case readOneByOne:
		for each(c.FetchMessage(ctx)) {
		}
	case readBatches:
		for batch, err := range c.Batches(ctx) {
			if err == nil {
				var messages []*marshal.Message
				for i := range batch.Messages {
					messages = append(messages, &batch.Messages[i])
				}
				w.handleAndCommit(messages...)
			}
		}
	case readChannel:
		for channel := c.ConsumeChannel(); ctx.Err() == nil; {
			select {
			case m, open := <-channel:
				if !open {
					return errors.New("the channel is closed")
				}
				w.handleAndCommit(m)
			case <-ctx.Done():
			}
		}
	case readClaims:
		var readers sync.WaitGroup
		defer readers.Wait()
		for claim, err := range c.Claims(ctx) {
			if err == nil {
				readers.Go(func() { claim.Messages(ctx)(each) })
			}
		}
	}
	return nil
}

func (w *lifetimeWorker) handleAndCommit(batch ...*marshal.Message) {
	failures := w.handle(bg, batch...)
	for _, m := range batch {
		if failures[m] == nil {
			_ = m.Commit() // if Commit fails without a cause, the ledger check reports the redelivery
		}
	}
}

// handle is one call of the application. It ignores the loss of its claim, so only Marshal keeps its
// results from reaching the wrong cluster.
func (w *lifetimeWorker) handle(ctx context.Context, batch ...*marshal.Message) marshal.BatchErrors {
	l, replay := w.lifetime, marshal.IsReplay(ctx)
	var began *site
	l.locked(func() {
		began = l.active
		for _, m := range batch {
			l.checkDelivery(w, m, replay)
		}
	})
	time.Sleep(l.Call)
	failures, moved := marshal.BatchErrors{}, false
	for _, m := range batch {
		var output []byte
		l.locked(func() {
			moved = l.active != began
			output, failures[m] = w.finish(m, replay)
		})
		if output != nil && l.Emit {
			failures[m] = m.Emit(marshal.Output{Topic: "out", Value: output})
		}
	}
	if moved {
		time.Sleep(l.Linger)
	}
	return failures
}

// finish returns the result of a message, and records it in the ledger. The caller holds the lock.
func (w *lifetimeWorker) finish(m *marshal.Message, replay bool) (output []byte, err error) {
	l := w.lifetime
	g, n := l.identify(m.Value)
	switch {
	case w.alive.Err() != nil, l.holds(n) && !l.Postpone:
		return nil, errDown
	case l.holds(n):
		return nil, marshal.Postpone(time.Hour)
	case replay:
		return nil, nil
	}
	l.history.Printf("%s finishes %s", w.name, g.describe(n))
	e := &g.entries[n]
	e.status, e.by, e.at, l.lastFinish = statusFinished, w, time.Now(), time.Now()
	if g.site != l.active {
		e.status = statusMayRepeat
	}
	result := fmt.Sprintf("%s in round %d", m.Value, e.round)
	if l.isBad(n) {
		return nil, marshal.Permanent(errors.New(result))
	}
	return []byte(result), nil
}

// holds reports whether the application is currently unable to finish message n.
func (l *lifetime) holds(n int) bool { return l.holding && l.hasHeldKey(n) }

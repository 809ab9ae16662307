package workers

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/testutil"
)

// lastAppendTimeout is how long a stopped load still tries to append its last message. A leader
// election may take a while.
const lastAppendTimeout = time.Minute

// Load produces messages to a topic at a steady rate and records their offsets.
type Load struct {
	topic    string
	cancel   context.CancelFunc
	wg       sync.WaitGroup
	mu       sync.Mutex
	produced map[testutil.Place][]testutil.Span
	err      error
}

// StartLoad starts producing one message per interval to each partition in [from, to). It continues
// until ctx is done or [Load.Stop] is called. The partitions must be new, because the load assumes
// that its offsets start at 0. No other producer may write to them.
func StartLoad(ctx context.Context, client *kafka.Client, topic string, from, to int32, every time.Duration) *Load {
	ctx, cancel := context.WithCancel(ctx)
	l := &Load{topic: topic, cancel: cancel, produced: map[testutil.Place][]testutil.Span{}}
	for p := from; p < to; p++ {
		l.wg.Go(func() { l.write(ctx, client, p, every) })
	}
	return l
}

// write appends messages until ctx ends. A message whose append failed may or may not have been
// written. The offset of the next append reveals which, because there is no other producer.
func (l *Load) write(ctx context.Context, client *kafka.Client, partition int32, every time.Duration) {
	p := client.NewProducer(l.topic, partition)
	defer p.Close()
	ticker := time.NewTicker(every)
	defer ticker.Stop()
	var span testutil.Span
	for n := 0; ; n++ {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			l.mu.Lock()
			l.produced[testutil.Place{Topic: l.topic, Partition: partition}] = []testutil.Span{span}
			l.mu.Unlock()
			return
		}
		at, err := l.append(ctx, p, strconv.AppendInt([]byte("message "), int64(n), 10))
		if err != nil {
			l.fail(fmt.Errorf("writing to %s/%d: %w", l.topic, partition, err))
			return
		}
		span.To = at + 1
	}
}

// append retries through any outage while the load runs and its client is open. It keeps trying for a
// while after the load stops. Otherwise a message could be in the partition without being recorded as
// produced.
func (l *Load) append(running context.Context, p *kafka.Producer, value []byte) (at int64, err error) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(running))
	defer cancel()
	defer context.AfterFunc(running, func() { time.AfterFunc(lastAppendTimeout, cancel) })()
	for {
		if at, err = p.Append(ctx, []kafka.Message{{Value: value}}); err == nil || ctx.Err() != nil || errors.Is(err, kafka.ErrClosed) {
			return at, err
		}
		again := time.NewTimer(50 * time.Millisecond)
		select {
		case <-again.C:
		case <-ctx.Done():
			again.Stop()
		}
	}
}

func (l *Load) fail(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil {
		l.err = err
	}
}

// Stop stops producing and returns the offsets that were written to each partition. If writing to a
// partition failed for good, Stop omits that partition and returns the first such error.
func (l *Load) Stop() (map[testutil.Place][]testutil.Span, error) {
	l.mustBeReal()
	l.cancel()
	l.wg.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.produced, l.err
}

package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// busy reports whether a coordinator refused a request because it is still ending the previous
// transaction or loading its state.
func busy(err error) bool {
	return errors.Is(err, sarama.ErrConcurrentTransactions) || errors.Is(err, sarama.ErrOffsetsLoadInProgress)
}

// busyOrMoved also accepts NOT_COORDINATOR and COORDINATOR_NOT_AVAILABLE. A coordinator returns these
// too when it has appended the change to its log and could not replicate it. So this suits only
// requests that may take effect twice.
func busyOrMoved(err error) bool { return busy(err) || errors.Is(err, ErrCoordinator) }

// temporary marks an error after which retryTemporary tries again.
type temporary struct{ error }

func temporaryIf(condition bool, err error) error {
	if condition && err != nil {
		return temporary{err}
	}
	return err
}

// unsent reports whether a request failed before any of it was sent, for a reason that may pass.
func unsent(err error) bool { return Refused(err) && Retriable(err) }

// retryTemporary calls try until it returns anything but a temporary error, or ctx ends.
func retryTemporary(ctx context.Context, try func() error) error {
	// Ending the previous transaction takes a coordinator a few milliseconds.
	backoff := Backoff{Min: time.Millisecond, Max: 250 * time.Millisecond}
	var reason error
	for reportedAt := time.Now(); ; {
		err := try()
		refusal, again := errors.AsType[temporary](err)
		if again {
			err = refusal.error
		}
		if end := ctx.Err(); err != nil && end != nil && (again || outOfTime(err)) {
			return fmt.Errorf("%w: %w", end, cmp.Or(reason, err))
		}
		if !again {
			return err
		}
		if reason = err; time.Since(reportedAt) >= IOLimit {
			reportedAt = time.Now()
			reportDelay(ctx, reason)
		}
		if end := backoff.Wait(ctx); end != nil {
			return fmt.Errorf("%w: %w", end, reason)
		}
	}
}

// send sends r to a coordinator and passes the response to read. It tries again if nothing was sent,
// or if retry accepts the error that read returns.
func (t *Transactor) send(ctx context.Context, to coordinatorKey, r *request, retry func(error) bool, read func(kmsg.Response) error) error {
	c := t.client
	return retryTemporary(ctx, func() error {
		addr, err := c.coordinator(ctx, to)
		if err != nil {
			return temporaryIf(Retriable(err), c.withReplicationHint(to, err))
		}
		r.obsolete = c.watchCoordinators(addr)
		resp, err := c.sendOnce(ctx, addr, r)
		if err != nil {
			c.forgetCoordinator(to)
			return temporaryIf(unsent(err), err)
		}
		if err = read(resp); errors.Is(err, ErrCoordinator) {
			c.forgetCoordinator(to)
		}
		return temporaryIf(retry(err), c.withReplicationHint(to, err))
	})
}

// sendOnce sends r to the broker at addr, and never repeats it. The error is Refused if nothing was
// sent.
func (c *Client) sendOnce(ctx context.Context, addr string, r *request) (kmsg.Response, error) {
	n, err := c.connect(ctx, c.pool(addr), need{prompt: true}, r.obsolete)
	if err != nil {
		return nil, refused{err}
	}
	return c.roundTripOnce(ctx, n, r)
}

// roundTripOnce sends r on n and releases n. Unlike roundTrip, it never repeats r.
func (c *Client) roundTripOnce(ctx context.Context, n *conn, r *request) (resp kmsg.Response, err error) {
	p, began := n.pool, time.Now()
	f := failover{
		addr: n.addr, op: kmsg.NameForKey(r.msg.Key()) + " at",
		overdueIn: IOLimit + r.wait, obsolete: r.obsolete, throttle: n.throttle,
	}
	err = c.withFailover(ctx, f, func(ctx context.Context) (err error) {
		resp, err = r.attempt(ctx, n, c.set.readTimeout)
		return err
	})
	if err != nil && time.Since(began) >= IOLimit {
		p.markFailing()
		p.expire(began) // whatever cut this connection may have cut the idle ones too
	}
	return resp, err
}

// withReplicationHint explains why a small cluster may have no transaction coordinator. With their
// default settings, brokers cannot create the transaction topic there, and tell clients only to wait.
func (c *Client) withReplicationHint(of coordinatorKey, err error) error {
	if !of.transactional || !errors.Is(err, sarama.ErrConsumerCoordinatorNotAvailable) {
		return err
	}
	c.mu.Lock()
	brokers := len(c.brokers)
	c.mu.Unlock()
	if brokers >= internalTopicReplicas {
		return err
	}
	return fmt.Errorf("%w: the topic __transaction_state needs %d brokers by default, and the cluster has %d; "+
		"if this lasts, add brokers, or set transaction.state.log.replication.factor=%[3]d and transaction.state.log.min.isr=1 on them",
		err, internalTopicReplicas, brokers)
}

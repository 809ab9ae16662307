package kafka

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
)

// checkInterval is how often a delayed operation looks at cached state for a reason to act.
const checkInterval = 100 * time.Millisecond

var (
	errRerouted  = errors.New("no response; giving up on this broker")
	errBackupWon = errors.New("another connection responded first")
)

// failover says what to do while an operation is overdue.
//
// A client cannot tell a slow broker from a dead connection. So it keeps waiting for the first
// attempt, which suits the former, and tries other routes meanwhile, which suits the latter.
type failover struct {
	addr, op string
	// overdueIn is the time until the operation counts as overdue.
	overdueIn time.Duration
	// obsolete reports, without I/O, whether the request should now go to another broker. While it
	// is polled, the client refreshes its metadata. Optional.
	obsolete func() bool
	// backup is called, one call at a time, until it succeeds. Optional.
	backup backupFunc
	// usual is the latency of recent operations of this kind.
	usual latency
	// throttle is that of the first attempt's connection. While it lasts, it explains the delay.
	throttle throttle
}

// backupFunc repeats an operation on a connection that has carried a response since aliveSince. It
// waits up to timeout for the response.
type backupFunc func(ctx context.Context, aliveSince time.Time, timeout time.Duration) error

// latency holds the two latest response times.
type latency [2]time.Duration

func (l latency) with(took time.Duration) latency { return latency{l[1], took} }

// patience returns how long to wait for a response before starting a backup. A consistently slow
// broker is spared the extra load, but a single slow response does not delay the next failover.
func (l latency) patience() time.Duration { return max(IOLimit, min(l[0], l[1])*3/2) }

// withFailover runs first and returns its error. It cancels first and returns errBackupWon if a
// backup succeeds, or a ConnError if the route becomes obsolete. If both attempts succeed, it
// returns nil. No attempt outlives the call.
func (c *Client) withFailover(ctx context.Context, f failover, first func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	var verdict error
	timer := time.AfterFunc(f.overdueIn, func() {
		defer close(done)
		verdict = c.superviseOverdue(ctx, f)
		cancel()
	})
	err := first(ctx)
	cancel()
	if !timer.Stop() {
		<-done
	}
	if err != nil && verdict != nil {
		return verdict
	}
	return err
}

// superviseOverdue returns the reason to abandon the first attempt, or nil when ctx ends.
func (c *Client) superviseOverdue(ctx context.Context, f failover) error {
	began := time.Now().Add(-IOLimit)
	var backups sync.WaitGroup
	defer backups.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	won := make(chan struct{})
	if f.backup != nil {
		backups.Go(func() {
			if f.runBackups(ctx, c.pool(f.addr), began) {
				close(won)
			}
		})
	}
	var reportedAt time.Time
	for {
		if f.obsolete != nil {
			if f.obsolete() {
				return &ConnError{Addr: f.addr, Op: f.op, Err: errRerouted}
			}
			c.refreshRoutes()
		}
		if time.Since(reportedAt) >= IOLimit {
			reportedAt = time.Now()
			reason := fmt.Errorf("no response for %v: %w", time.Since(began).Round(time.Second), os.ErrDeadlineExceeded)
			if f.throttledSince(began) {
				reason = fmt.Errorf("the broker is %v", f.throttle)
			}
			reportDelay(ctx, &ConnError{Addr: f.addr, Op: f.op, Err: reason})
		}
		select {
		case <-won:
			return errBackupWon
		case <-ctx.Done():
			return nil
		case <-time.After(checkInterval):
		}
	}
}

// throttledSince reports whether throttling explains why an operation that began then has no response
// yet. After the throttle, the broker has the usual IOLimit to respond.
func (f failover) throttledSince(began time.Time) bool {
	return f.throttle.until.After(began) && time.Since(f.throttle.until) < IOLimit
}

// runBackups reports whether a backup succeeded before ctx ended.
func (f failover) runBackups(ctx context.Context, p *pool, began time.Time) bool {
	patience := f.usual.patience()
	if !clock.Sleep(ctx, patience-IOLimit) {
		return false
	}
	var backoff Backoff
	for {
		throttled := f.throttledSince(began)
		if !throttled {
			p.markFailing()
		}
		// Whatever cut the first connection may have cut the idle ones too.
		aliveSince := time.Now().Add(-IOLimit / 2)
		err := f.backup(ctx, aliveSince, max(patience, time.Since(began)/3))
		if err == nil {
			if !throttled {
				p.expire(aliveSince)
			}
			return true
		}
		if timedOut(err) {
			backoff.Reset()
		}
		if backoff.Wait(ctx) != nil {
			return false
		}
	}
}

package forward

import (
	"context"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/protocol/withdraw"
)

// This file finds out whether the service can be reached, for the member to decide whether it takes partitions.

const (
	// firstWait is how long a new forwarder waits for its service before it tells its group. Forwarders that start at
	// the same time have subscribed by then, so it does not claim partitions for want of any other member.
	firstWait  = 2 * time.Second
	firstRetry = 250 * time.Millisecond
	checkTick  = 500 * time.Millisecond
)

// watchService checks the service whenever a check is due, until ctx ends. It closes decided at its first
// success, or at its first failure after firstWait.
func (f *Forwarder) watchService(ctx context.Context, decided chan<- struct{}) {
	for !f.check(ctx) && ctx.Err() == nil && time.Since(f.began) < firstWait {
		clock.Sleep(ctx, firstRetry)
	}
	close(decided)
	for ; ctx.Err() == nil; clock.Sleep(ctx, checkTick) {
		f.mu.Lock()
		due := f.flow.CheckIsDue(f.othersAreDown, time.Since(f.began))
		f.mu.Unlock()
		if due {
			f.check(ctx)
		}
	}
}

// check reports whether the service is up. The metrics count a failure as a request, so that alerts on the share of
// failed requests also fire for a forwarder without partitions.
func (f *Forwarder) check(ctx context.Context) bool {
	f.mu.Lock()
	began, down := time.Since(f.began), f.flow.Reach().Down
	f.mu.Unlock()
	contact, err := f.client.check(ctx, down)
	if ctx.Err() != nil {
		return false
	}
	now := time.Since(f.began)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.flow.Checked(contact, began, now)
	if err != nil && f.flow.Reach().Down {
		f.connectErr = err
		f.requests.start()
		f.requests.end(noConnection, now-began)
	}
	return err == nil
}

// service implements run.Steering.Service.
func (f *Forwarder) service(othersAreDown bool) withdraw.Service {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.othersAreDown = othersAreDown
	reach := f.flow.Reach()
	s := withdraw.Service{Connected: reach.Connected}
	switch {
	case reach.Down:
		s.Err, s.DownFor = f.connectErr, time.Since(f.began)-reach.Since
	case !reach.Connected: // the first check has not ended
		s.Err = f.client.connectError(fmt.Errorf("no answer within %v", firstWait))
	}
	return s
}

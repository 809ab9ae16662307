package follow

import (
	"context"
	"errors"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

// background runs work until the Follower stops, and starts it again on each new cluster.
func (f *Follower) background(work func(context.Context)) {
	f.wg.Go(func() { f.config.Client.OnEachCluster(f.ctx, work) })
}

// onThisCluster runs work in the background. A move to another cluster ends it for good.
func (f *Follower) onThisCluster(work func(context.Context)) {
	ctx, release := f.config.Client.Hold(f.ctx)
	f.wg.Go(func() {
		defer release()
		work(ctx)
	})
}

// ForgetCluster discards every world state while the client moves to another cluster. The groups are replayed
// there at once, as in a new process, because the old leases mean nothing there.
func (f *Follower) ForgetCluster() {
	f.unchecked.Store(true)
	f.mu.Lock()
	f.moves++
	for _, r := range f.shards {
		r.forgetPosition()
	}
	f.mu.Unlock()
	for _, g := range f.Groups() {
		g.mu.Lock()
		g.discard(kafka.ErrClusterChanged.Error(), 0)
		g.mu.Unlock()
	}
}

// checkTopic checks the coordination topic of a new cluster, once for all shards.
func (f *Follower) checkTopic(ctx context.Context) error {
	select {
	case f.checking <- struct{}{}:
		defer func() { <-f.checking }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if !f.unchecked.Load() {
		return nil
	}
	_, err := f.ensureTopic(ctx)
	f.unchecked.Store(err != nil)
	return err
}

func (f *Follower) ensureTopic(ctx context.Context) (kafka.Topic, error) {
	ctx, cancel := context.WithTimeout(ctx, f.config.Client.RequestTimeout()+3*kafka.IOLimit) // late settings take over 5 s
	defer cancel()
	topic, err := f.config.EnsureTopic(ctx)
	if err != nil && !kafka.Retriable(err) {
		err = refusal{err}
	}
	return topic, err
}

// refusal marks an error of ensureTopic that a retry alone will not cure.
type refusal struct{ error }

func (r refusal) Unwrap() error { return r.error }

func isRefusal(err error) bool {
	_, ok := errors.AsType[refusal](err)
	return ok
}

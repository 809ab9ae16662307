package snippets

import (
	"context"

	"github.com/kafka-marshal/marshal"
)

// lead calls work whenever this worker becomes the leader, and cancels its context when that ends. It
// returns when ctx ends, or when work returns before it is cancelled.
func lead(ctx context.Context, m *marshal.Marshaler, topic string, work func(ctx context.Context, token int64) error) error {
	// The hooks pass the claim to the loop below, or nil when it ends. They wait until work has stopped.
	claims, stopped, done := make(chan *marshal.Claim), make(chan struct{}), make(chan struct{})
	pass := func(claim *marshal.Claim) {
		select {
		case claims <- claim:
			<-stopped
		case <-done:
		}
	}
	c, err := m.NewConsumer([]string{topic}, marshal.ConsumerOptions{ClaimEntireTopic: true, Hooks: &marshal.ClaimHooks{
		OnAssigned: func(_ context.Context, claim *marshal.Claim) error { pass(claim); return nil },
		OnRevoked:  func(context.Context, *marshal.Claim) error { pass(nil); return nil },
		OnLost:     func(*marshal.Claim) { pass(nil) },
	}})
	if err != nil {
		return err
	}
	defer c.Terminate(true) // hands over to a standby
	defer close(done)

	var (
		claim  *marshal.Claim
		listed bool // whether TopicClaims lists the topic, which it does only while the lease is valid
		cancel context.CancelFunc
		result chan error // nil unless work is running
	)
	stop := func() {
		if result != nil {
			cancel()
			<-result
			result = nil
		}
	}
	defer stop()
	for {
		select {
		case claim = <-claims:
			stop()
			stopped <- struct{}{}
		case topics, open := <-c.TopicClaims():
			if !open {
				return marshal.ErrTerminated
			}
			if listed = topics[topic]; !listed {
				stop()
			}
		case err := <-result:
			cancel()
			result = nil
			return err
		case <-ctx.Done():
			return nil
		}
		if result == nil && listed && claim != nil && claim.Context().Err() == nil {
			cancel, result = startWork(ctx, claim.Token(), work)
		}
	}
}

// startWork calls work in a goroutine. Only cancel ends its context.
func startWork(ctx context.Context, token int64, work func(context.Context, int64) error) (context.CancelFunc, chan error) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	result := make(chan error, 1)
	go func() { result <- work(ctx, token) }()
	return cancel, result
}

package testenv

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"
)

// Delivery is the part of a *marshal.Message that a Collector calls.
type Delivery interface {
	Commit() error
	Token() int64
}

// Collector records the offsets and fencing tokens of messages.
type Collector struct {
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu              sync.Mutex
	offsets, tokens map[string][]int64 // by topic/partition, in the order of arrival
	total           int
}

// Collect runs read in the background, until Stop or the end of the test. read passes each message to Take.
func Collect(t testing.TB, read func(context.Context, *Collector)) *Collector {
	ctx, cancel := context.WithCancel(context.Background())
	k := &Collector{cancel: cancel, offsets: map[string][]int64{}, tokens: map[string][]int64{}}
	k.wg.Go(func() { read(ctx, k) })
	t.Cleanup(k.Stop)
	return k
}

// Take records and commits a message in one step, so that a test that sees either can rely on both.
func (k *Collector) Take(m *sarama.ConsumerMessage, d Delivery, commit bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	name := fmt.Sprintf("%s/%d", m.Topic, m.Partition)
	k.offsets[name] = append(k.offsets[name], m.Offset)
	k.tokens[name] = append(k.tokens[name], d.Token())
	k.total++
	if commit {
		_ = d.Commit() // other tests cover commits on a lost claim
	}
}

// Stop ends the reading and waits for it.
func (k *Collector) Stop() { k.cancel(); k.wg.Wait() }

// Count returns the number of messages so far.
func (k *Collector) Count() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.total
}

// Offsets returns the offsets received from a partition, in the order of arrival.
func (k *Collector) Offsets(topic string, partition int32) []int64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Clone(k.offsets[fmt.Sprintf("%s/%d", topic, partition)])
}

// Token returns the fencing token of the first message received from a partition.
func (k *Collector) Token(topic string, partition int32) int64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.tokens[fmt.Sprintf("%s/%d", topic, partition)][0]
}

// Tokens returns the fencing tokens of all messages.
func (k *Collector) Tokens() []int64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Concat(slices.Collect(maps.Values(k.tokens))...)
}

// FetchUncommitted fetches n messages from a consumer and does not commit them.
func FetchUncommitted[M any](t *testing.T, c interface {
	FetchMessage(context.Context) (M, error)
}, n int) []M {
	t.Helper()
	held := make([]M, n)
	for i := range held {
		var err error
		held[i], err = c.FetchMessage(Within(t, Patience))
		require.NoError(t, err)
	}
	return held
}

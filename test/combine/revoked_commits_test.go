package combine

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

// reader is a worker that reads its Consumer itself, and buffers messages without committing them.
type reader struct {
	link
	m *marshal.Marshaler
	c *marshal.Consumer

	mu       sync.Mutex
	buffered []*marshal.Message
}

// join starts a member that has a consumer of topic t and does not read it yet.
func (s *fixture) join(id string, options marshal.ConsumerOptions) *reader {
	r := &reader{k: s.k}
	var err error
	r.m, err = joinGroup(&r.link, id, id, s)
	must(s.t, err)
	s.t.Cleanup(r.m.Terminate)
	r.c, err = r.m.NewConsumer([]string{"t"}, options)
	must(s.t, err)
	return r
}

func (r *reader) add(m *marshal.Message) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.buffered = append(r.buffered, m)
}

// of returns the buffered messages of a partition, or of all partitions if partition is -1.
func (r *reader) of(partition int32) (messages []*marshal.Message) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, m := range r.buffered {
		if partition < 0 || m.Partition == partition {
			messages = append(messages, m)
		}
	}
	return messages
}

var waysToRead = map[string]func(*reader){
	"channel": func(r *reader) {
		for m := range r.c.ConsumeChannel() {
			r.add(m)
		}
	},
	"iterator": func(r *reader) {
		for m, err := range r.c.Messages(bg) {
			if err == nil {
				r.add(m)
			}
		}
	},
	"FetchMessage": func(r *reader) {
		for {
			m, err := r.c.FetchMessage(bg)
			if err != nil {
				return
			}
			r.add(m)
		}
	},
	"Batches": func(r *reader) {
		for batch, err := range r.c.Batches(bg) {
			for i := 0; err == nil && i < len(batch.Messages); i++ {
				r.add(batch.Messages[i].Clone())
			}
		}
	},
}

var waysToCommit = map[string]func(context.Context, *marshal.Consumer, []*marshal.Message) error{
	"Commit": func(_ context.Context, _ *marshal.Consumer, messages []*marshal.Message) (err error) {
		for _, m := range messages {
			err = errors.Join(err, m.Commit())
		}
		return err
	},
	"CommitMessages": func(ctx context.Context, c *marshal.Consumer, messages []*marshal.Message) error {
		return c.CommitMessages(ctx, messages...)
	},
	"Batch and Flush": func(ctx context.Context, c *marshal.Consumer, messages []*marshal.Message) error {
		var batch marshal.Batch
		for _, m := range messages {
			batch.Messages = append(batch.Messages, *m)
		}
		return errors.Join(batch.Commit(), c.Flush(ctx))
	},
}

const bufferedEach = 30

// buffer starts worker a, and waits until it has buffered the messages of both partitions.
func (s *fixture) buffer(read func(*reader), onRevoked func(context.Context, *reader, *marshal.Claim) error) *reader {
	s.put(0, bufferedEach, distinctKey)
	s.put(1, bufferedEach, distinctKey)
	var a *reader
	joined, options := make(chan struct{}), s.co
	if onRevoked != nil {
		options.Hooks = &marshal.ClaimHooks{OnRevoked: func(ctx context.Context, c *marshal.Claim) error {
			<-joined
			return onRevoked(ctx, a, c)
		}}
	}
	a = s.join("a", options)
	close(joined)
	go read(a)
	require.True(s.t, within(time.Minute, func() bool { return len(a.of(-1)) == 2*bufferedEach }))
	return a
}

// redelivered returns how many messages a new worker gets.
func (s *fixture) redelivered() int {
	b := s.join("b", s.co)
	go waysToRead["iterator"](b)
	time.Sleep(time.Minute)
	return len(b.of(-1))
}

// Users of other clients flush their buffers and commit when a partition is revoked.
func TestCommitsInOnRevokedTakeEffect(t *testing.T) {
	for name, test := range map[string]struct {
		read, commit string
		whole        bool
		end          func(*reader)
	}{
		"handover":         {"channel", "Commit", false, func(*reader) {}},
		"confirmed":        {"iterator", "CommitMessages", false, func(*reader) {}},
		"shutdown":         {"FetchMessage", "CommitMessages", false, func(a *reader) { a.m.Terminate() }},
		"batches":          {"Batches", "Batch and Flush", false, func(a *reader) { a.m.Terminate() }},
		"whole topic":      {"iterator", "Commit", true, func(a *reader) { a.m.Terminate() }},
		"Terminate(false)": {"channel", "Batch and Flush", false, func(a *reader) { a.c.Terminate(false) }},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, 2, func(t *testing.T, s *fixture) {
				s.co.ClaimEntireTopic = test.whole
				revoked := make(chan *marshal.Message, 2)
				a := s.buffer(waysToRead[test.read], func(ctx context.Context, a *reader, c *marshal.Claim) error {
					messages := a.of(c.Partition)
					if messages[0].Token() != c.Token() { // the partition was reassigned to this worker, with nothing to read
						return nil
					}
					assert.NoError(t, messages[0].Context().Err(), "message contexts should last until OnRevoked returns")
					time.Sleep(time.Second)
					assert.NoError(t, waysToCommit[test.commit](ctx, a.c, messages))
					revoked <- messages[0]
					return nil
				})
				test.end(a)
				assert.Zero(t, s.redelivered())
				require.NotEmpty(t, revoked)
				m := <-revoked
				assert.EqualValues(t, bufferedEach, s.committed(m.Partition))
				assert.Error(t, m.Commit(), "Commit should fail after OnRevoked has returned")
				assert.Equal(t, name != "Terminate(false)", s.logged("Claim.Draining"))
			})
		})
	}
}

func TestCommitFailsAfterTheDrainWithoutOnRevoked(t *testing.T) {
	withFixture(t, 2, func(t *testing.T, s *fixture) {
		a := s.buffer(waysToRead["channel"], nil)
		go a.m.Terminate()
		m := a.of(0)[0]
		<-m.Context().Done()
		assert.ErrorIs(t, m.Commit(), marshal.ErrClaimLost)
		assert.Equal(t, 2*bufferedEach, s.redelivered())
	})
}

func TestCommitFailsAfterOnRevokedTimesOut(t *testing.T) {
	withFixture(t, 2, func(t *testing.T, s *fixture) {
		result := make(chan error, 3)
		s.buffer(waysToRead["channel"], func(_ context.Context, a *reader, c *marshal.Claim) error {
			<-c.Context().Done() // the handover has continued without waiting for the hook
			result <- a.of(c.Partition)[0].Commit()
			return nil
		})
		assert.Equal(t, bufferedEach, s.redelivered())
		assert.ErrorIs(t, <-result, marshal.ErrClaimLost)
	})
}

func TestCommitInOnRevokedFailsAfterTheLeaseExpires(t *testing.T) {
	withFixture(t, 2, func(t *testing.T, s *fixture) {
		s.co.DrainTimeout = time.Minute
		result := make(chan error, 2)
		var unplug sync.Once
		s.buffer(waysToRead["iterator"], func(_ context.Context, a *reader, c *marshal.Claim) error {
			unplug.Do(func() {
				a.down.Store(true)
				s.k.Faults().Kill("a")
				time.Sleep(20 * time.Second)
				a.down.Store(false)
				<-c.Context().Done()
				result <- a.of(c.Partition)[0].Commit()
			})
			return nil
		})
		s.join("b", s.co)
		assert.ErrorIs(t, <-result, marshal.ErrClaimLost)
	})
}

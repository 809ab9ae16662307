package statuspage

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
)

// fakeSource has one group, "billing". Its offsets advance by 10 with each call of State.
type fakeSource struct {
	mu         sync.Mutex
	state      marshal.GroupState
	changes    []marshal.OwnershipChange
	letters    []*marshal.DeadLetter
	lettersErr error // returned after the dead letters
	err        error
	hang       bool
	reads      int
}

// newFakeSource returns a healthy group whose partitions were claimed ten minutes ago.
func newFakeSource(members, topics, partitionsPerTopic int) *fakeSource {
	f := &fakeSource{lettersErr: deadletters.ErrNoTopic}
	for i := range members {
		f.state.Instances = append(f.state.Instances, marshal.InstanceState{
			Instance: fmt.Sprint("i", i), Client: fmt.Sprint("worker-", i), Host: fmt.Sprint("node-", i/2),
			Status: "alive", LastHeartbeat: time.Now(),
		})
	}
	for i := range topics * partitionsPerTopic {
		owner := &f.state.Instances[i%members]
		k := marshal.KeyState{
			Topic: fmt.Sprint("topic-", i/partitionsPerTopic), Partition: int32(i % partitionsPerTopic),
			Instance: owner.Instance, Client: owner.Client, Token: int64(i + 1), Next: 1000, Rate: float64(1 + i%7),
		}
		owner.Rate += k.Rate
		f.state.Keys = append(f.state.Keys, marshal.KeyLag{KeyState: k, End: k.Next + int64(2000/(1+i*37%211))})
		f.changes = append(f.changes, marshal.OwnershipChange{
			Offset: int64(i), Time: time.Now().Add(-10 * time.Minute), Kind: "claim",
			Topic: k.Topic, Partition: k.Partition, To: k.Client, Text: "it had no owner",
		})
	}
	return f
}

func (f *fakeSource) edit(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

func (f *fakeSource) Groups(context.Context) (marshal.GroupList, error) {
	return marshal.GroupList{Names: []string{"a&b #<i>", "billing"}}, nil
}

func (f *fakeSource) State(ctx context.Context, group string) (s marshal.GroupState, err error) {
	var hang bool
	f.edit(func() {
		f.reads++
		s, err, hang = f.state, f.err, f.hang
		s.Time, s.Keys, s.Instances = time.Now(), slices.Clone(s.Keys), slices.Clone(s.Instances)
		for i := range f.state.Keys {
			f.state.Keys[i].Next += 10
			f.state.Keys[i].End += 10
		}
	})
	if hang {
		<-ctx.Done()
		return s, ctx.Err()
	}
	if group != "billing" {
		return s, &marshal.NotFoundError{Kind: "group", Name: group}
	}
	return s, err
}

func (f *fakeSource) History(_ context.Context, _ string, q marshal.HistoryQuery) (marshal.History, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return marshal.History{Changes: slices.Clone(f.changes[q.From:]), Next: int64(len(f.changes))}, f.err
}

func (f *fakeSource) DeadLetters(ctx context.Context, _ string, _ marshal.DeadLetterFilter) iter.Seq2[*marshal.DeadLetter, error] {
	f.mu.Lock()
	defer f.mu.Unlock()
	letters, err := f.letters, f.lettersErr
	return func(yield func(*marshal.DeadLetter, error) bool) {
		for _, l := range letters {
			if !yield(l, nil) {
				return
			}
		}
		if err == context.DeadlineExceeded {
			<-ctx.Done()
		}
		if err != nil {
			yield(nil, err)
		}
	}
}

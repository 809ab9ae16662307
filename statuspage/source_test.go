package statuspage

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
)

// fakeSource has one group, "billing". Its offsets advance by 10 with each call of State.
type fakeSource struct {
	mu         sync.Mutex
	state      marshal.GroupState
	changes    []marshal.OwnershipChange
	letters    []*marshal.DeadLetter
	lettersErr error              // returned after the dead letters
	retention  *marshal.Retention // nil if it may not be read
	err        error
	hang       bool
	reads      int
}

// newFakeSource returns a healthy group whose partitions were claimed ten minutes ago.
func newFakeSource(members, topics, partitionsPerTopic int) *fakeSource {
	f := &fakeSource{lettersErr: deadletters.ErrNoTopic}
	f.state.Group = "billing"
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

func (f *fakeSource) Retention(context.Context, string) (marshal.Retention, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.retention == nil {
		return marshal.Retention{}, marshal.ErrAuthorization
	}
	return *f.retention, nil
}

// manyGroups is a source with healthy groups named g0, g1 and so on. A group that is not in letters has
// no dead-letter topic.
type manyGroups struct {
	*fakeSource
	names   []string
	states  map[string]*fakeSource // the groups that differ from the embedded one
	letters map[string]fakeDeadLetters
	counts  map[string]int // the number of DeadLetters calls for each group

	listings int // the number of Groups calls
	listErr  error
}

type fakeDeadLetters struct {
	waiting int
	err     error // returned after the dead letters; context.DeadlineExceeded makes the call hang
}

func newManyGroups(n int) *manyGroups {
	m := &manyGroups{
		fakeSource: newFakeSource(1, 1, 1), states: map[string]*fakeSource{},
		letters: map[string]fakeDeadLetters{}, counts: map[string]int{},
	}
	for i := range n {
		m.names = append(m.names, fmt.Sprint("g", i))
	}
	return m
}

// add adds a group with a state of its own.
func (m *manyGroups) add(name string, state *fakeSource) {
	m.names, m.states[name] = append(m.names, name), state
}

func (m *manyGroups) Groups(context.Context) (list marshal.GroupList, err error) {
	m.edit(func() {
		m.listings++
		err = m.listErr
	})
	return marshal.GroupList{Names: m.names}, err
}

func (m *manyGroups) State(ctx context.Context, group string) (marshal.GroupState, error) {
	return cmp.Or(m.states[group], m.fakeSource).State(ctx, "billing")
}

func (m *manyGroups) DeadLetters(ctx context.Context, group string, filter marshal.DeadLetterFilter) iter.Seq2[*marshal.DeadLetter, error] {
	one := &fakeSource{lettersErr: deadletters.ErrNoTopic}
	m.edit(func() {
		m.counts[group]++
		if c, ok := m.letters[group]; ok {
			one.lettersErr = c.err
			for offset := range int64(c.waiting) {
				one.letters = append(one.letters, newDeadLetter(offset, time.Now()))
			}
		}
	})
	return one.DeadLetters(ctx, group, filter)
}

func newDeadLetter(offset int64, written time.Time) *marshal.DeadLetter {
	return &marshal.DeadLetter{Record: sarama.ConsumerMessage{Timestamp: written}, Topic: "pay", Partition: 1, Offset: offset, Error: "card 4242"}
}

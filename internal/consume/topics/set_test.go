package topics

import (
	"context"
	"maps"
	"regexp"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/consume/groupoffsets"
	"github.com/kafka-marshal/marshal/internal/consume/groupoffsets/offsetstest"
	"github.com/kafka-marshal/marshal/internal/event/eventtest"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

const watchInterval = 10 * time.Second

// fake is the Client, the Host and the Group of a Set.
type fake struct {
	reports eventtest.Recorder
	group   *offsetstest.Group

	mu       sync.Mutex // also serves as the group lock
	cluster  map[string]kafka.Topic
	listings int
	changes  int

	recreated, failed []string // only for tests without WatchPattern
}

func newFake() *fake { return &fake{group: offsetstest.NewGroup(), cluster: map[string]kafka.Topic{}} }

func (f *fake) create(name string, id byte, partitions int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.cluster[name] = kafka.Topic{Name: name, ID: [16]byte{id}, Partitions: make([]kafka.Partition, partitions)}
}

func (f *fake) remove(name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.cluster, name)
}

func (f *fake) Topics(_ context.Context, names ...string) (map[string]kafka.Topic, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	found := map[string]kafka.Topic{}
	for _, name := range names {
		if found[name] = f.cluster[name]; found[name].Name == "" {
			found[name] = kafka.Topic{Name: name, Err: kafka.ErrUnknownTopic}
		}
	}
	return found, nil
}

func (f *fake) ListTopics(context.Context) (names []string, partitions int, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.listings++
	for _, t := range f.cluster {
		partitions += len(t.Partitions)
	}
	return slices.Sorted(maps.Keys(f.cluster)), partitions, nil
}

func (f *fake) Update(do func(Group)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do(f)
}

func (f *fake) World() (world *lease.World, self lease.InstanceID) {
	f.group.Update(func(w *lease.World, _ *extension.State, _ bool) []lease.Directive { world = w; return nil })
	return world, lease.InstanceID{2}
}

func (*fake) RequestTimeout() time.Duration { return time.Minute }
func (f *fake) Recreated(topic string)      { f.recreated = append(f.recreated, topic) }
func (f *fake) Fail(topic string, _ error)  { f.failed = append(f.failed, topic) }
func (*fake) Refreshed()                    {}
func (*fake) Consuming() bool               { return true }
func (*fake) Taken(topic string) bool       { return topic == "in.taken" }
func (*fake) Claimed() []string             { return nil }
func (f *fake) Changed()                    { f.changes++ }

func (f *fake) load(t *testing.T, pattern *regexp.Regexp, names ...string) *Set {
	s := New(Config{
		Client: f, Host: f, Reporter: &f.reports, Persists: func(string) bool { return false },
		Names: names, Pattern: pattern, Exclude: regexp.MustCompile(`\.dlq$`), WatchInterval: watchInterval,
	})
	require.NoError(t, s.Load(t.Context()))
	f.Update(s.DropTaken)
	s.ReportLoaded()
	return s
}

func (f *fake) refresh(t *testing.T, s *Set) {
	topics, _ := f.Topics(t.Context(), s.Names()...)
	require.True(t, s.ApplyMetadata(topics))
}

// advance moves the fake clock forward, and waits until the Set has finished the work that became due.
func advance(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func TestTopicSetFollowsATopicFromCreationToRecreation(t *testing.T) {
	f := newFake()
	s := f.load(t, nil, "t")
	assert.ErrorContains(t, f.reports.Problem(missing+"t"), "topic t does not exist")

	f.create("t", 1, 2)
	f.refresh(t, s)
	f.refresh(t, s)
	assert.NoError(t, f.reports.Problem(missing+"t"))
	assert.Equal(t, []lease.TopicInterest{{Topic: "t", Partitions: 2}}, s.Interests(false))
	assert.Equal(t, 1, f.changes)

	f.remove("t")
	f.refresh(t, s)
	assert.Empty(t, f.recreated)
	f.create("t", 2, 2)
	f.refresh(t, s)
	assert.Equal(t, []string{"t"}, f.recreated)
	assert.False(t, s.IfCurrent("t", lease.TopicID{1}, func() bool { return true }))
	assert.True(t, s.IfCurrent("t", lease.TopicID{2}, func() bool { return true }))
}

func TestMetadataErrorKeepsThePreviousMetadata(t *testing.T) {
	f := newFake()
	f.create("t", 1, 2)
	s := f.load(t, nil, "t")
	assert.False(t, s.ApplyMetadata(map[string]kafka.Topic{"t": {Err: kafka.ErrTopicAuthorization}}))
	assert.Len(t, s.Topic("t").Partitions, 2)
	assert.Equal(t, []string{"t"}, f.failed)
	assert.ErrorIs(t, f.reports.Problem(topicErrorKey+"t"), kafka.ErrTopicAuthorization)
	s.ClearTopicProblems(nil)
	assert.NoError(t, f.reports.Problem(topicErrorKey+"t"))
}

func TestTopicPatternAddsAndDropsTopics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		for _, name := range []string{"in.a", "in.taken", "in.a.dlq", "in.letters", "other"} {
			f.create(name, 1, 1)
		}
		s := f.load(t, regexp.MustCompile(`^in\.`), "in.listed")
		s.ExcludeDeadLetters("in.letters")
		assert.Equal(t, []string{"in.listed", "in.a"}, s.Names())

		go s.WatchPattern(t.Context())
		f.create("in.b", 1, 1)
		f.remove("in.a")
		advance(watchInterval)
		assert.Equal(t, []string{"in.listed", "in.b"}, s.Names())
		assert.True(t, s.Tracks("in.a"), "its claims may still be draining")
		advance(watchInterval)
		assert.NotContains(t, s.Metadata(), "in.a")
	})
}

// The test also checks that the topics of a large cluster are listed only rarely.
func TestTopicPatternAddsATopicAtOnceIfAPeerSubscribesToIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.create("other", 1, 20_000)
		s := f.load(t, regexp.MustCompile(`^in\.`))
		go s.WatchPattern(t.Context())
		advance(10*time.Minute + 5*time.Second)
		f.Update(func(Group) { assert.Equal(t, 1+6, f.listings) })

		f.create("in.a", 1, 1)
		peer := &lease.Instance{Interests: []lease.Interest{{Topics: []lease.TopicInterest{{Topic: "in.a", Partitions: 1}}}}}
		f.Update(func(g Group) { s.FollowPeer(g, peer) })
		synctest.Wait()
		assert.Equal(t, []string{"in.a"}, s.Names())
	})
}

func TestInitialPartitionCountComesFromMembersThenOffsetsThenMetadata(t *testing.T) {
	f := newFake()
	f.group = offsetstest.NewGroup(lease.Interest{Weight: 1, Topics: []lease.TopicInterest{{Topic: "told", Partitions: 4, New: 1 + 1}}})
	f.group.Claim(lease.Key{Topic: "recorded", Partition: 1}, lease.TopicID{1}, 5, "")
	f.group.Claim(lease.Key{Topic: "recreated"}, lease.TopicID{9}, 5, "")
	var coordinator offsetstest.Coordinator
	store := &groupoffsets.Store{Client: &coordinator}
	coordinator.Set(kafka.Committed{Topic: "committed", Partition: 2, Offset: 5, Metadata: store.Metadata(lease.TopicID{1}, 1)})
	want := map[string]int32{"told": 1, "recorded": 2, "recreated": 0, "committed": 3, "unread": 4}
	for name := range want {
		f.create(name, 1, 4)
	}
	s := f.load(t, nil, slices.Collect(maps.Keys(want))...)
	require.NoError(t, s.CountInitialPartitions(t.Context(), store))
	for name, n := range want {
		assert.Equal(t, n, s.InitialPartitions(name), name)
	}
}

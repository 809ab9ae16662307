package combine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// lateSeekFixture is a fixture with a late Seek: one that takes effect after its topic has been re-created.
type lateSeekFixture struct {
	*fixture
	partitions int32
	tool       *marshal.Marshaler
	fails      string      // part of the error that the late Seek returns, if any
	stuck      atomic.Bool // the first message of each partition fails

	mu      sync.Mutex
	handled []string // partition@offset
}

const (
	seekDelay   = 3 * time.Second
	staleOffset = 40 // beyond what the tests produce to the new topic at first
)

func withLateSeek(t *testing.T, partitions int32, f func(*testing.T, *lateSeekFixture)) {
	withFixture(t, partitions, func(t *testing.T, s *fixture) {
		l := &lateSeekFixture{fixture: s, partitions: partitions}
		var err error
		l.tool, err = joinGroup(&link{k: s.k}, "tool", "tool", s)
		must(t, err)
		t.Cleanup(func() { l.tool.Terminate() })
		f(t, l)
	})
}

// seekAndRecreate starts a delayed Seek of partition 0, and re-creates the topic. The channel is closed
// when the Seek has returned.
func (l *lateSeekFixture) seekAndRecreate() <-chan struct{} {
	l.put(0, staleOffset, distinctKey)
	delay := l.k.Faults().Add(testutil.Fault{Client: "tool", Do: testutil.DelayRequests, Delay: seekDelay, Keys: testutil.Writes})
	returned := make(chan struct{})
	go func() {
		defer close(returned)
		defer delay.Remove()
		if err := l.tool.Seek(bg, "t", 0, staleOffset); l.fails == "" {
			assert.NoError(l.t, err)
		} else {
			assert.ErrorContains(l.t, err, l.fails)
		}
	}()
	time.Sleep(100 * ms)
	l.recreate()
	return returned
}

func (l *lateSeekFixture) recreate() { must(l.t, l.k.RecreateTopic("t", l.partitions, nil)) }

// startWorker starts a worker that records each message that it handles. With ExactlyOnce it also emits an output.
func (l *lateSeekFixture) startWorker(id string) *process {
	return l.start(id, func(_ context.Context, _ *process, batch []*marshal.Message) error {
		if batch[0].Offset == 0 && l.stuck.Load() {
			return errors.New("stuck")
		}
		name := fmt.Sprint(batch[0].Partition, "@", batch[0].Offset)
		l.mu.Lock()
		l.handled = append(l.handled, name)
		l.mu.Unlock()
		if l.co.ExactlyOnce {
			return batch[0].Emit(marshal.Output{Topic: "out", Value: []byte(name)})
		}
		return nil
	})
}

func (l *lateSeekFixture) putEverywhere(n int) {
	for p := range l.partitions {
		l.put(p, n, distinctKey)
	}
}

// results returns the committed outputs under ExactlyOnce, and otherwise the handled messages.
func (l *lateSeekFixture) results() (names []string) {
	if !l.co.ExactlyOnce {
		l.mu.Lock()
		defer l.mu.Unlock()
		return slices.Clone(l.handled)
	}
	outputs, err := readCommitted(l.k, "out", 1)
	must(l.t, err)
	for _, output := range outputs {
		names = append(names, string(output.Value))
	}
	return names
}

// messages returns "partition@offset" for every partition and each offset from first up to end.
func (l *lateSeekFixture) messages(first, end int) (names []string) {
	for p := range l.partitions {
		for offset := first; offset < end; offset++ {
			names = append(names, fmt.Sprint(p, "@", offset))
		}
	}
	return names
}

// assertRecorded checks that Flush succeeds, and that every partition's committed offset in the
// coordination topic is then next.
func (l *lateSeekFixture) assertRecorded(p *process, next int64) {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(bg, time.Second)
	defer cancel()
	require.NoError(l.t, p.c.Flush(ctx))
	for partition := range l.partitions {
		assert.Equal(l.t, next, p.m.GetLastPartitionClaim("t", int(partition)).LastOffset)
	}
}

// lateSeekModes holds the options with which the tests are repeated.
var lateSeekModes = map[string]marshal.ConsumerOptions{
	"partitions":               {},
	"whole topic":              {ClaimEntireTopic: true},
	"ExactlyOnce":              {ExactlyOnce: true},
	"ExactlyOnce, whole topic": {ExactlyOnce: true, ClaimEntireTopic: true},
}

func withLateSeekInEachMode(t *testing.T, f func(*testing.T, *lateSeekFixture)) {
	for name, options := range lateSeekModes {
		t.Run(name, func(t *testing.T) {
			withLateSeek(t, 2, func(t *testing.T, l *lateSeekFixture) {
				l.co = options
				f(t, l)
			})
		})
	}
}

func TestOwnerCorrectsASeekThatArrivesAfterItsTopicWasRecreated(t *testing.T) {
	withLateSeekInEachMode(t, func(t *testing.T, l *lateSeekFixture) {
		returned := l.seekAndRecreate()
		l.putEverywhere(10)
		a := l.startWorker("a")
		time.Sleep(seekDelay - 250*ms)
		for range 40 { // messages are in flight when the Seek arrives
			l.putEverywhere(1)
			time.Sleep(10 * ms)
		}
		<-returned
		time.Sleep(2 * time.Second)
		l.assertRecorded(a, 50)

		a.stop()
		l.putEverywhere(5)
		b := l.startWorker("b")
		time.Sleep(2 * time.Second)
		l.assertRecorded(b, 55)
		if l.co.ExactlyOnce {
			assert.ElementsMatch(t, l.messages(0, 55), l.results())
		} else {
			assert.Subset(t, l.results(), l.messages(0, 55))
			assert.LessOrEqual(t, len(l.results()), 2*55+2, "only messages in flight are repeated")
		}
	})
}

func TestALateSeekIsCorrectedIfTheTopicWasRecreatedTwice(t *testing.T) {
	withLateSeekInEachMode(t, func(t *testing.T, l *lateSeekFixture) {
		first := l.startWorker("a")
		time.Sleep(time.Second)
		first.stop()
		l.recreate()
		returned := l.seekAndRecreate()
		l.putEverywhere(10)
		b := l.startWorker("b")
		<-returned
		l.putEverywhere(40)
		time.Sleep(2 * time.Second)
		l.assertRecorded(b, 50)
		assert.ElementsMatch(t, l.messages(0, 50), l.results())
	})
}

func TestNextOwnerCorrectsASeekThatArrivesAfterItsTopicWasRecreated(t *testing.T) {
	for name, end := range map[string]func(*process){"stopped": (*process).stop, "killed": (*process).kill} {
		t.Run(name, func(t *testing.T) {
			withLateSeekInEachMode(t, func(t *testing.T, l *lateSeekFixture) {
				returned := l.seekAndRecreate()
				l.putEverywhere(10)
				a := l.startWorker("a")
				a.allowedErr = context.DeadlineExceeded
				time.Sleep(2500 * ms)
				if l.co.ExactlyOnce { // only the checkpoint records these messages
					cut := l.k.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Cut, Keys: []kmsg.Key{kmsg.OffsetCommit}})
					l.putEverywhere(5)
					time.Sleep(250 * ms)
					cut.Remove()
				}
				end(a)
				<-returned
				_, next, err := l.k.Offsets("t", 0)
				must(t, err)
				l.putEverywhere(50 - int(next))
				b := l.startWorker("b")
				time.Sleep(15 * time.Second)
				l.assertRecorded(b, 50)
				assert.ElementsMatch(t, l.messages(0, 50), l.results())
			})
		})
	}
}

// A Seek takes effect after its topic has been re-created, so its offset is invalid. Kafka has no
// committed offset to fall back on, and StartOffset must not be applied a second time.
func TestALateSeekSkipsNothingWhateverTheStartOffset(t *testing.T) {
	for name, offset := range map[string]func() marshal.StartOffset{
		"StartLatest": func() marshal.StartOffset { return marshal.StartLatest },
		"StartAt":     func() marshal.StartOffset { return marshal.StartAt(time.Now().Add(time.Hour)) },
	} {
		t.Run(name, func(t *testing.T) {
			withLateSeek(t, 1, func(t *testing.T, l *lateSeekFixture) {
				l.co.StartOffset = offset()
				returned := l.seekAndRecreate()
				l.putEverywhere(10)
				l.k.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Cut, Keys: []kmsg.Key{kmsg.OffsetCommit}})
				a := l.startWorker("a")
				l.startWorker("b")
				time.Sleep(time.Second)
				a.kill()
				l.putEverywhere(40)
				<-returned
				time.Sleep(15 * time.Second)
				assert.Subset(t, l.results(), l.messages(10, 50))
			})
		})
	}
}

func TestALateSeekOfADeletedTopicDoesNotUndoASeekOfTheNewTopic(t *testing.T) {
	withLateSeekInEachMode(t, func(t *testing.T, l *lateSeekFixture) {
		returned := l.seekAndRecreate()
		l.putEverywhere(10)
		a := l.startWorker("a")
		time.Sleep(2500 * ms)
		slow := l.k.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Freeze, Keys: []kmsg.Key{kmsg.OffsetFetch}})
		other, err := joinGroup(&link{k: l.k}, "other", "other", l.fixture)
		must(t, err)
		defer other.Terminate()
		must(t, other.Seek(bg, "t", 0, 7))
		<-returned
		slow.Remove()
		time.Sleep(2 * time.Second)
		l.assertRecorded(a, 10)
		again := slices.DeleteFunc(l.results(), func(name string) bool { return name != "0@7" })
		assert.Len(t, again, 2)
	})
}

func TestSeekOfAStoppedGroupOverridesALateSeekOfADeletedTopic(t *testing.T) {
	withLateSeek(t, 1, func(t *testing.T, l *lateSeekFixture) {
		returned := l.seekAndRecreate()
		l.putEverywhere(10)
		a := l.startWorker("a")
		time.Sleep(time.Second)
		a.stop()
		<-returned
		assert.EqualValues(t, 10, l.committed(0), "the late Seek must not change Kafka's offset")

		require.NoError(t, l.tool.Seek(bg, "t", 0, 7))
		b := l.startWorker("b")
		time.Sleep(2 * time.Second)
		l.assertRecorded(b, 10)
		assert.ElementsMatch(t, slices.Concat(l.messages(0, 10), l.messages(7, 10)), l.results())
	})
}

// topicID returns the current topic ID of t.
func (l *lateSeekFixture) topicID() [16]byte { return l.k.Kfake().TopicInfo("t").TopicID }

// misreportTopicID makes Metadata responses report id as the topic ID of t. It changes the n-th
// response, counting from 1, if stale(n) is true.
func (l *lateSeekFixture) misreportTopicID(id [16]byte, stale func(n int32) bool) (remove func()) {
	var responses atomic.Int32
	return l.k.OnResponse(func(r kmsg.Response) {
		if metadata, ok := r.(*kmsg.MetadataResponse); ok {
			for i, topic := range metadata.Topics {
				if topic.Topic != nil && *topic.Topic == "t" && stale(responses.Add(1)) {
					metadata.Topics[i].TopicID = id
				}
			}
		}
	})
}

// workBriefly lets a worker finish ten messages of each partition before the late Seek arrives.
func (l *lateSeekFixture) workBriefly() *process {
	l.putEverywhere(10)
	a := l.startWorker("a")
	time.Sleep(time.Second)
	return a
}

func TestALateSeekWithAStaleTopicIDDoesNotChangeKafkasCommittedOffset(t *testing.T) {
	withLateSeek(t, 1, func(t *testing.T, l *lateSeekFixture) {
		l.co.ExactlyOnce, l.fails = true, "topic ID"
		deleted := l.topicID()
		returned := l.seekAndRecreate()
		l.workBriefly().stop()
		remove := l.misreportTopicID(deleted, func(n int32) bool { return n == 1 })
		<-returned
		remove()
		assert.EqualValues(t, 10, l.committed(0))

		b := l.startWorker("b")
		time.Sleep(2 * time.Second)
		l.assertRecorded(b, 10)
		assert.ElementsMatch(t, l.messages(0, 10), l.results())
	})
}

// A delayed Seek of the deleted topic overwrites Kafka's committed offset, as a Seek by an older
// release does. That erases all trace of a valid Seek of the new topic, so the next owner must not use
// the ExactlyOnce checkpoint.
func TestALateSeekThatOverwritesKafkasOffsetSkipsNothing(t *testing.T) {
	withLateSeek(t, 1, func(t *testing.T, l *lateSeekFixture) {
		l.co.ExactlyOnce = true
		deleted := l.topicID()
		returned := l.seekAndRecreate()
		l.workBriefly().stop()
		other, err := joinGroup(&link{k: l.k}, "other", "other", l.fixture)
		must(t, err)
		must(t, other.Seek(bg, "t", 0, 7))
		other.Terminate()
		remove := l.misreportTopicID(deleted, func(int32) bool { return true })
		<-returned
		remove()
		require.EqualValues(t, staleOffset, l.committed(0))

		b := l.startWorker("b")
		time.Sleep(2 * time.Second)
		l.assertRecorded(b, 10)
		assert.Subset(t, l.results()[10:], l.messages(7, 10))
	})
}

// withBriefOwner calls f while a late Seek is in flight, with a worker whose checkpoint covers offsets
// 1 to 9. Kafka's committed offset is 0. After f, another worker finishes the partition. Each of those
// offsets must then have the given number of outputs.
func withBriefOwner(t *testing.T, outputs int, f func(l *lateSeekFixture, a *process, returned <-chan struct{})) {
	for name, whole := range map[string]bool{"partitions": false, "whole topic": true} {
		t.Run(name, func(t *testing.T) {
			withLateSeek(t, 1, func(t *testing.T, l *lateSeekFixture) {
				l.co = marshal.ConsumerOptions{ExactlyOnce: true, ClaimEntireTopic: whole, CommitInterval: 100 * ms}
				l.ro = marshal.RunOptions{Concurrency: 4, Order: marshal.OrderByKey}
				l.stuck.Store(true)
				returned := l.seekAndRecreate()
				a := l.workBriefly()
				require.ElementsMatch(t, l.messages(1, 10), l.results())
				f(l, a, returned)

				l.stuck.Store(false)
				last := l.startWorker("last")
				time.Sleep(20 * time.Second)
				l.assertRecorded(last, 10)
				assert.ElementsMatch(t, append(slices.Repeat(l.messages(1, 10), outputs), "0@0"), l.results())
			})
		})
	}
}

// slowStart delays the responses to a process's OffsetFetch requests, with which it looks up where to start.
func (l *lateSeekFixture) slowStart(id string) {
	l.k.Faults().Add(testutil.Fault{Client: id, Do: testutil.DelayAnswers, Delay: 300 * ms, Keys: []kmsg.Key{kmsg.OffsetFetch}})
}

// killAfterCommit waits until a process with a slow start has corrected the topic ID and committed to
// Kafka, and then kills it. The process gets to write neither its offset to the coordination topic, nor
// a checkpoint.
func (l *lateSeekFixture) killAfterCommit(p *process) {
	recorded := func() int64 { return p.m.GetLastPartitionClaim("t", 0).LastOffset }
	require.EqualValues(l.t, staleOffset, recorded())
	require.Eventually(l.t, func() bool { return recorded() == 0 }, 5*time.Second, ms, "no placeholder topic ID was reported")
	time.Sleep(200 * ms)
	l.k.Faults().Add(testutil.Fault{Client: p.id, Do: testutil.Cut, Keys: []kmsg.Key{kmsg.Produce}})
	var committed atomic.Bool
	defer l.k.OnResponse(func(r kmsg.Response) {
		if _, ok := r.(*kmsg.OffsetCommitResponse); ok {
			committed.Store(true)
		}
	})()
	require.Eventually(l.t, committed.Load, 5*time.Second, ms, "no offset was committed to Kafka")
	p.allowedErr = context.DeadlineExceeded
	p.kill()
}

func TestNoOutputRepeatsIfTheNextOwnerDiesSoonAfterALateSeek(t *testing.T) {
	withBriefOwner(t, 1, func(l *lateSeekFixture, a *process, returned <-chan struct{}) {
		a.stop()
		<-returned
		l.slowStart("b")
		l.killAfterCommit(l.startWorker("b"))
	})
}

func TestNoOutputRepeatsIfTheOwnerDiesSoonAfterALateSeek(t *testing.T) {
	withBriefOwner(t, 1, func(l *lateSeekFixture, a *process, returned <-chan struct{}) {
		l.slowStart("a")
		<-returned
		l.killAfterCommit(a)
	})
}

func TestNoOutputRepeatsIfAnOwnerStartsAndStopsJustBeforeALateSeek(t *testing.T) {
	withBriefOwner(t, 1, func(l *lateSeekFixture, a *process, returned <-chan struct{}) {
		a.stop()
		l.k.Faults().Add(testutil.Fault{Client: "b", Do: testutil.Cut, Keys: []kmsg.Key{kmsg.AddOffsetsToTxn}})
		b := l.startWorker("b")
		time.Sleep(500 * ms)
		b.stop()
		<-returned
	})
}

// The owner knows of a valid Seek of the new topic, besides the delayed Seek of the deleted one. The
// offset that it commits to Kafka must keep the next owner from using the ExactlyOnce checkpoint, which
// would undo the valid Seek.
func TestAValidSeekSurvivesALateSeekEvenIfTheOwnerThenDies(t *testing.T) {
	withBriefOwner(t, 2, func(l *lateSeekFixture, a *process, returned <-chan struct{}) {
		other, err := joinGroup(&link{k: l.k}, "other", "other", l.fixture)
		must(l.t, err)
		defer other.Terminate()
		time.Sleep(1500 * ms)
		frozen := l.k.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Freeze, Keys: []kmsg.Key{kmsg.OffsetFetch}})
		must(l.t, other.Seek(bg, "t", 0, 0))
		<-returned
		l.slowStart("a")
		frozen.Remove()
		l.killAfterCommit(a)
	})
}

func TestSeekFailsWhileBrokersDisagreeOnTheTopicID(t *testing.T) {
	withLateSeek(t, 1, func(t *testing.T, l *lateSeekFixture) {
		returned := l.seekAndRecreate()
		l.workBriefly().stop()
		<-returned
		remove := l.misreportTopicID([16]byte{9}, func(n int32) bool { return n > 1 })
		assert.ErrorContains(t, l.tool.Seek(bg, "t", 0, 7), "try again")
		remove()
		assert.NoError(t, l.tool.Seek(bg, "t", 0, 7))
	})
}

func TestSeekErrorNamesTheOwnerThatHasNotCorrectedTheTopicID(t *testing.T) {
	withLateSeek(t, 1, func(t *testing.T, l *lateSeekFixture) {
		returned := l.seekAndRecreate()
		a := l.workBriefly()
		a.allowedErr = context.DeadlineExceeded
		time.Sleep(1500 * ms)
		a.kill()
		<-returned
		err := l.tool.Seek(bg, "t", 0, 7)
		assert.ErrorContains(t, err, "owner a (")
		assert.ErrorContains(t, err, "replace it with an up-to-date worker")

		l.startWorker("b")
		time.Sleep(15 * time.Second)
		assert.NoError(t, l.tool.Seek(bg, "t", 0, 7))
	})
}

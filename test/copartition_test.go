package test

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

var coPartition = marshal.ConsumerOptions{CoPartition: true, WatchInterval: 200 * time.Millisecond, CommitInterval: 100 * time.Millisecond}

func newCoPartitionEnv(t *testing.T, partitions int32) *testEnv {
	return newEnvWith(t, testutil.WithTopic("left", partitions), testutil.WithTopic("right", partitions))
}

// awaitSets waits until the members agree on an even assignment in which each co-partitioned set (the
// partitions with the same number) has one owner.
func awaitSets(t *testing.T, sets, partitions int, members ...*marshal.Marshaler) {
	t.Helper()
	eventually(t, "an even assignment of whole sets", func() bool {
		owners, owned, keys := map[int32]string{}, map[string]int{}, members[0].State().Keys
		for _, k := range keys {
			if owner, known := owners[k.Partition]; k.Instance == "" || known && owner != k.Client {
				return false
			} else if !known {
				owners[k.Partition] = k.Client
				owned[k.Client]++
			}
		}
		return len(keys) == partitions && len(owned) == len(members) && !slices.ContainsFunc(members, func(m *marshal.Marshaler) bool {
			extra := owned[m.ClientID()] - sets/len(members)
			return extra < 0 || extra > 1 || !maps.Equal(epochs(m), epochs(members[0]))
		})
	})
}

func TestCoPartitionKeepsSetsTogetherThroughJoinsExitsKillsAndSeeks(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const partitions = 12
		var readers sync.WaitGroup
		t.Cleanup(readers.Wait)
		b := newCoPartitionEnv(t, partitions)
		var mu sync.Mutex
		var logs []testutil.ProcessLog
		var members []*marshal.Marshaler
		grow := func(size int) {
			for len(members) < size {
				mu.Lock()
				i, name := len(logs), fmt.Sprint("worker-", len(logs))
				logs = append(logs, testutil.ProcessLog{Process: name})
				mu.Unlock()
				leaseOption := noEviction
				if i == 0 { // This worker will be killed.
					leaseOption = marshal.WithLease(testTTL, 0)
				}
				m := b.marshaler(name, leaseOption)
				c := b.consumer(m, coPartition, "left", "right")
				members = append(members, m)
				readers.Go(func() {
					before := testutil.Now()
					for msg, err := range c.Messages(t.Context()) {
						if err != nil {
							continue
						}
						h := testutil.Handout{Topic: msg.Topic, Partition: msg.Partition, Token: msg.Token(), Before: before, After: testutil.Now()}
						mu.Lock()
						logs[i].Handouts = append(logs[i].Handouts, h)
						mu.Unlock()
						_ = msg.Commit() // refused after a Seek
						before = testutil.Now()
					}
				})
			}
		}
		client := b.Client()
		var loads []*workers.Load
		for _, topic := range []string{"left", "right"} {
			b.ProduceNumbered(topic, partitions, 0, 1)
			loads = append(loads, workers.StartLoad(t.Context(), client, topic, 0, partitions, 200*time.Millisecond))
		}
		for _, change := range []func(){
			func() { grow(3) },
			func() { grow(5) },
			func() { grow(7) },
			func() { b.Crash(members[0]); readers.Go(members[1].Terminate); members = members[2:] },
			func() { readers.Go(members[0].Terminate); readers.Go(members[1].Terminate); members = members[2:] },
			func() { grow(5) },
		} {
			change()
			for p := range int32(partitions) {
				require.NoError(t, members[0].Seek(within(t, patience), []string{"left", "right"}[p%2], p, 0))
			}
			awaitSets(t, partitions, 2*partitions, members...)
		}
		produced := make([]map[testutil.Place][]testutil.Span, len(loads))
		for i, load := range loads {
			var err error
			produced[i], err = load.Stop()
			require.NoError(t, err)
		}
		maps.Copy(produced[0], produced[1])
		for place, spans := range produced[0] {
			b.WaitCommitted(place.Topic, place.Partition, spans[0].To)
		}
		mu.Lock()
		defer mu.Unlock()
		assert.NoError(t, workers.CheckCoPartitioned(testutil.Evidence{Logs: logs}, "left", "right"))
	})
}

func TestAdminDrainMovesACoPartitionedSetWithAPausedPartition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithTopic("t", 3), testutil.WithTopic("u", 3))
		first, second, operator, o := b.marshaler("a", noEviction), b.marshaler("b", noEviction), b.onCall(), coPartition
		o.BalanceByLoad = true
		collect(t, b.consumer(first, o, "t", "u"))
		awaitSets(t, 3, 6, first)
		operator.pause(0)
		b.ProduceNumbered("t", 1, 0, 1)
		assert.Len(t, operator.drain("a"), 3, "the only member keeps its sets")
		b.ProduceNumbered("u", 1, 0, 1)
		b.WaitCommitted("u", 0, 1)

		collect(t, b.consumer(second, o, "t", "u"))
		awaitSets(t, 3, 6, second)
		b.ProduceNumbered("u", 1, 1, 1)
		b.WaitCommitted("u", 0, 2)
		assert.Less(t, partitionState(second, "t", 0).Next, int64(1), "the partition must stay paused")
		operator.resume(0)
		b.WaitCommitted("t", 0, 1)
	})
}

func TestCoPartitionRejectsUnequalTopicsAndConflictingOptions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newCoPartitionEnv(t, 2)
		require.NoError(t, b.CreateTopic("wide", 3, nil))
		m := b.marshaler("a", noEviction)
		for text, o := range map[string]marshal.ConsumerOptions{
			"left has 2 and wide has 3": {}, "ClaimEntireTopic": {ClaimEntireTopic: true}, "MaximumClaims is 2": {MaximumClaims: 2},
		} {
			o.CoPartition = true
			_, err := m.NewConsumer([]string{"missing", "left", "wide"}, o)
			assert.ErrorContains(t, err, text)
		}
		b.consumer(m, coPartition, "left", "missing", "right")
		eventually(t, "the existing topics are claimed", func() bool { return claimCount(m) == 4 })
	})
}

// awaitSetProblem waits until Healthy, State and an event all have the text.
func awaitSetProblem(t *testing.T, m *marshal.Marshaler, events *eventRecorder, text string) {
	t.Helper()
	eventually(t, text, func() bool {
		return strings.Contains(fmt.Sprint(m.Healthy()), text) && strings.Contains(fmt.Sprint(m.State().Notices), text) &&
			slices.ContainsFunc(events.Of(marshal.BalancingChanged), func(e marshal.Event) bool { return strings.Contains(e.Text, text) })
	})
}

func TestCoPartitionReportsConflictsAndRecovers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newCoPartitionEnv(t, 3)
		m, other := b.marshaler("a", noEviction), b.marshaler("b", noEviction)
		events := listen(t, m)
		b.consumer(m, coPartition, "left", "right")
		plain := b.consumer(other, marshal.ConsumerOptions{}, "left", "right")
		awaitSetProblem(t, m, events, "subscribes to left without CoPartition")
		assert.Equal(t, "b", events.Wait(t, marshal.BalancingChanged).Client)
		waitForBalance(t, 6, m, other)

		plain.Terminate(true)
		b.consumer(other, coPartition, "left", "right")
		awaitSets(t, 3, 6, m, other)
		eventually(t, "recovery", func() bool {
			all := events.Of(marshal.BalancingChanged)
			return m.Healthy() == nil && len(m.State().Notices) == 0 && all[len(all)-1].Text == "co-partitioning is on again"
		})
	})
}

func TestCoPartitionPicksUpNewPartitionsAndTopicsThatMatchThePattern(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newCoPartitionEnv(t, 2)
		m, other, o := b.marshaler("a", noEviction), b.marshaler("b", noEviction), coPartition
		events := listen(t, m)
		o.TopicPattern = regexp.MustCompile("^(left|right|extra)$")
		collect(t, b.consumer(m, o))
		collect(t, b.consumer(other, o))
		requireRead := func(topic string, from int) {
			b.ProduceNumbered(topic, 3, from, 1)
			for p := range int32(3) {
				b.WaitCommitted(topic, p, int64(from+1))
			}
		}
		b.AddPartitions("right", 3)
		awaitSetProblem(t, m, events, "right has 3 and left has 2")
		requireRead("right", 0)

		b.AddPartitions("left", 3)
		require.NoError(t, b.CreateTopic("extra", 3, nil))
		awaitSets(t, 3, 9, m, other)
		requireRead("extra", 0)
		requireRead("right", 1)

		require.NoError(t, b.DeleteTopic("extra"))
		eventually(t, "the topic is dropped", func() bool { return claimCount(m)+claimCount(other) == 6 && m.Healthy() == nil })
		requireRead("left", 0)
	})
}

func TestCoPartitionMovesASetWithAPoisonMessageOnlyOnce(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newCoPartitionEnv(t, 3)
		o := coPartition
		o.StallTimeout, o.DrainTimeout = time.Second, 50*time.Millisecond
		var visits atomic.Int32
		var members []*marshal.Marshaler
		log, seen := testenv.CaptureLogs(t)
		for _, client := range []string{"a", "b", "c"} {
			m := b.marshaler(client, marshal.WithLogger(log), noEviction)
			members = append(members, m)
			collectBut(t, b.consumer(m, o, "left", "right"), func(msg *marshal.Message) bool {
				return msg.Topic == "right" && visits.Add(1) > 0
			})
		}
		awaitSets(t, 3, 6, members...)
		first := ownerOf(members[0], "left", 0)
		b.ProduceNumbered("right", 1, 0, 1)
		eventually(t, "the message stalls a second member", func() bool { return seen.Has("warning", "another member already stalled") })
		b.ProduceNumbered("left", 1, 0, 1)
		b.WaitCommitted("left", 0, 1)
		eventually(t, "the whole set has moved", func() bool {
			second := ownerOf(members[0], "left", 0)
			return second != first && second == ownerOf(members[0], "right", 0)
		})
		assert.EqualValues(t, 2, visits.Load())
	})
}

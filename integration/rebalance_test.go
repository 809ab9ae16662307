//go:build integration

package integration

import (
	"fmt"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

const loadInterval = 20 * time.Millisecond // between two messages of a partition

// Four workers, each reading with a different API, share a topic. A fifth joins later, and then one of
// the four exits.
func TestRebalanceOnJoinAndLeaveRepeatsNothing(t *testing.T) {
	requireBrokers(t, oneBroker|threeBrokers|embedded)
	s := newFixture(t)
	topic := s.topic("t", 12, nil)
	s.load(topic, 12, loadInterval)
	begun := time.Now()
	var first *workers.Process
	for i, read := range []workers.Reading{workers.Fetch, workers.Channel, workers.Messages, workers.Batches} {
		p := s.start(s.worker(fmt.Sprint("w", i), []string{topic}, func(w *workers.Worker) { w.Read = read }))
		if i == 0 {
			first = p
		}
	}
	s.awaitBalanced(4, 12)
	figure(t, "4 processes started together share 12 partitions after %v", time.Since(begun).Round(time.Millisecond))
	s.sleep(2 * time.Second)
	before := s.groupView()
	begun = time.Now()
	s.start(s.worker("late", []string{topic}))
	s.awaitView("the late worker to join", func(v view) bool { _, joined := v.holds["late"]; return joined })
	joined := time.Since(begun)
	s.awaitBalanced(5, 12)
	figure(t, "a late process has its partitions %v after its start, %v after it has joined; %d partitions moved",
		time.Since(begun).Round(time.Millisecond), (time.Since(begun) - joined).Round(time.Millisecond), moved(before, s.groupView()))
	assert.Equal(t, 2, moved(before, s.groupView()), "only the new worker's partitions should move")
	s.sleep(time.Second)
	begun = time.Now()
	s.term(first)
	figure(t, "a process with %d partitions ends %v after SIGTERM", before.holds["w0"], time.Since(begun).Round(time.Millisecond))
	s.awaitBalanced(4, 12)
	s.finish()
	v := s.checkDeliveries()
	assert.Zero(t, v.Duplicates)
	figure(t, "planned handovers between processes: %s", summarize(handovers(v)))
}

// moved counts the partitions whose owner has changed.
func moved(before, after view) int {
	n := 0
	for k, client := range after.owner {
		if before.owner[k] != client {
			n++
		}
	}
	return n
}

func handovers(v *testutil.Verdict) []time.Duration {
	var took []time.Duration
	for _, h := range v.Handovers {
		took = append(took, h.Took)
	}
	return took
}

// One of two partitions moves to a member that joins, and moves back when that member leaves. This
// repeats many times, in several groups at once. There is always a backlog, and each message takes half
// a millisecond. Each worker has more readers than partitions, so that no partition waits for the work
// on another.
func TestHandoverRepeatsNoMessage(t *testing.T) {
	requireBrokers(t, oneBroker|threeBrokers|embedded)
	const groups = 4
	rounds := 70
	if realBrokers() == nil {
		rounds = 8
	}
	var mu sync.Mutex
	var took, control []time.Duration
	var duplicates int64
	t.Run("groups", func(t *testing.T) {
		for g := range groups {
			t.Run(fmt.Sprint(g), func(t *testing.T) {
				t.Parallel()
				s := newFixture(t, ttl(3*time.Second)) // shortens a new member's wait for stable membership; all else is as with 10 s
				topic := s.topic("t", 2, nil)
				s.fill(topic, 2, 5_000)
				busy := func(w *workers.Worker) { w.Readers, w.Pace, w.Options.StrictOrdering = 4, 500*time.Microsecond, true }
				s.join(s.worker("a", []string{topic}, busy))
				s.awaitBalanced(1, 2)
				for i := range rounds {
					s.fill(topic, 2, 600)
					m := s.join(s.worker(fmt.Sprint("b", i), []string{topic}, busy))
					s.awaitBalanced(2, 2)
					s.wait("the new member to receive messages", func() bool { return m.Handed() > 20 })
					s.leave(m)
					s.awaitBalanced(1, 2)
				}
				s.finish()
				v := s.checkDeliveries()
				mu.Lock()
				defer mu.Unlock()
				took, control = append(took, handovers(v)...), append(control, s.appends...)
				duplicates += v.Duplicates
			})
		}
	})
	assert.Zero(t, duplicates)
	figure(t, "planned handover of one partition, last message at A to first at B: %s", summarize(took))
	figure(t, "for comparison, one append of 600 messages with acks=all in the same run: %s", summarize(control))
}

// One of two workers is killed with SIGKILL, in several groups at once. Its lease runs from its last heartbeat.
func TestCrashFailsOverSoonAfterTheLeaseExpires(t *testing.T) {
	runInParallel(t)
	const groups, partitions = 5, 8
	var mu sync.Mutex
	var beyond, took []time.Duration
	t.Run("groups", func(t *testing.T) {
		for g := range groups {
			t.Run(fmt.Sprint(g), func(t *testing.T) {
				runInParallel(t)
				s := newFixture(t)
				topic := s.topic("t", partitions, nil)
				s.load(topic, partitions, loadInterval)
				victim := s.start(s.worker("victim", []string{topic}))
				s.start(s.worker("survivor", []string{topic}))
				s.awaitBalanced(2, partitions)
				s.watcher.Terminate()                                 // the surviving worker must detect the crash without help from the fixture's observing member
				s.sleep(time.Duration(2000+400*g) * time.Millisecond) // varies the time since the last heartbeat
				killed := testutil.Now()
				s.kill(victim)
				s.wait("the survivor to read all partitions", func() bool { return s.reads("survivor", killed) == partitions })
				s.watcher = s.marshaler("watcher")
				s.finish()
				v := s.checkDeliveries()
				require.NotEmpty(t, v.Failovers)
				assert.NotZero(t, s.countLogged(evictedText))
				mu.Lock()
				defer mu.Unlock()
				for _, f := range v.Failovers {
					took, beyond = append(took, f.Took), append(beyond, f.Took-s.ttl)
				}
			})
		}
	})
	require.NotEmpty(t, beyond)
	figure(t, "kill -9 to the successor's first message: %s; longest beyond the lease %v (the target is 300ms)", summarize(took), slices.Max(beyond).Round(100*time.Microsecond))
	assert.Less(t, slices.Max(beyond), 2*time.Second)
}

// reads counts the partitions from which a process received a message after since.
func (s *fixture) reads(process string, since int64) int {
	s.t.Helper()
	logs, err := testutil.ReadHandoutLogs(s.dir)
	require.NoError(s.t, err)
	seen := map[testutil.Place]bool{}
	for _, l := range logs {
		for _, h := range l.Handouts {
			if l.Process == process && h.After > since {
				seen[h.Place] = true
			}
		}
	}
	return len(seen)
}

// Each worker in turn is frozen for longer than its lease, and then resumes and joins again.
func TestFrozenWorkerIsEvictedAndRejoins(t *testing.T) {
	runInParallel(t)
	s := newFixture(t, ttl(3*time.Second))
	topic := s.topic("t", 6, nil)
	s.load(topic, 6, loadInterval)
	for _, read := range []workers.Reading{workers.Fetch, workers.Channel, workers.Messages} {
		s.start(s.worker(string(read), []string{topic}, func(w *workers.Worker) { w.Read = read }))
	}
	s.awaitBalanced(3, 6)
	s.sleep(time.Second)
	for i, p := range s.running() {
		s.eventLog.NoteOf(p.Process, testutil.Frozen)
		require.NoError(t, p.Signal(syscall.SIGSTOP))
		s.awaitBalanced(2, 6)
		s.sleep(500 * time.Millisecond)
		s.eventLog.NoteOf(p.Process, testutil.Woken)
		begun := time.Now()
		require.NoError(t, p.Signal(syscall.SIGCONT))
		s.awaitBalanced(3, 6)
		if i == 0 {
			figure(t, "a process that resumes has partitions again after %v", time.Since(begun).Round(time.Millisecond))
		}
		s.sleep(500 * time.Millisecond)
	}
	s.finish()
	assert.Equal(t, 3, s.countLogged(rejoinedText), "each frozen worker should rejoin as a new instance")
	v := s.checkDeliveries()
	figure(t, "frozen three times: overlaps=%d duplicates=%d (all among offsets that were not yet saved)", v.Overlaps, v.Duplicates)
}

// With ClaimEntireTopic, one worker owns all partitions of a topic, through joins, a crash and an exit.
func TestClaimEntireTopicKeepsATopicOnOneWorker(t *testing.T) {
	runInParallel(t)
	s := newFixture(t, ttl(3*time.Second))
	var topics []string
	for i := range 4 {
		topic := s.topic(fmt.Sprint("t", i), 3, nil)
		s.load(topic, 3, loadInterval)
		topics = append(topics, topic)
	}
	whole := func(w *workers.Worker) { w.Options.ClaimEntireTopic = true }
	s.start(s.worker("a", topics, whole))
	s.awaitBalanced(1, 4)
	b := s.start(s.worker("b", topics, whole))
	s.awaitBalanced(2, 4)
	c := s.start(s.worker("c", topics, whole))
	s.awaitBalanced(3, 4)
	s.sleep(time.Second)
	s.kill(b)
	s.awaitBalanced(2, 4)
	s.term(c)
	s.awaitBalanced(1, 4)
	s.finish()
	v := s.checkDeliveries()
	owners := map[string]map[int64]string{} // the process, by topic and token
	logs, err := testutil.ReadHandoutLogs(s.dir)
	require.NoError(t, err)
	for _, l := range logs {
		for _, h := range l.Handouts {
			if owners[h.Topic] == nil {
				owners[h.Topic] = map[int64]string{}
			}
			if was, ok := owners[h.Topic][h.Token]; ok {
				require.Equal(t, was, l.Process, "the partitions of %s under token %d should have one owner", h.Topic, h.Token)
			}
			owners[h.Topic][h.Token] = l.Process
		}
	}
	figure(t, "whole topics: %d planned handovers of a partition %s", len(v.Handovers), summarize(handovers(v)))
}

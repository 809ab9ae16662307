//go:build integration

package integration

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// A worker is killed with SIGKILL and restarts at once under the same client ID. With FastReclaim, it
// gets its partitions back without waiting for the lease to expire.
func TestFastReclaimResumesBeforeTheLeaseExpires(t *testing.T) {
	requireBrokers(t, oneBroker|embedded)
	s := newFixture(t)
	const partitions, rounds = 8, 5
	topic := s.topic("t", partitions, nil)
	s.load(topic, partitions, loadInterval)
	fast := func(w *workers.Worker) { w.Options.FastReclaim = true }
	s.start(s.worker("other", []string{topic}, fast))
	p := s.start(s.worker("a0", []string{topic}, fast, withClientID("a")))
	s.awaitBalanced(2, partitions)
	s.sleep(2 * time.Second)
	before := s.groupView()
	for i := range rounds {
		s.sleep(time.Duration(500+300*i) * time.Millisecond)
		was := s.groupView()
		s.kill(p)
		p = s.start(s.worker(fmt.Sprint("a", i+1), []string{topic}, fast, withClientID("a")))
		s.awaitView("the new process to own the same partitions", func(v view) bool { return v.even(2, partitions) && v.restarted(was, "a") })
	}
	assert.Zero(t, moved(before, s.groupView()), "no partition should move to another client ID")
	s.finish()
	v := s.checkDeliveries()
	var took []time.Duration
	for _, f := range v.Failovers {
		assert.True(t, f.Restart, "%v went to %s", f.Place, f.To)
		took = append(took, f.Took)
	}
	require.NotEmpty(t, took)
	figure(t, "kill -9 to the restarted worker's first message, including its process start: %s", summarize(took))
	assert.Less(t, slices.Max(took), s.ttl, "the restarted worker should not wait for the lease")
}

// A worker stops with Terminate(false) and restarts within RestartGrace, so no partition moves.
func TestRestartGraceKeepsPartitionsForARestart(t *testing.T) {
	requireBrokers(t, oneBroker|embedded)
	s := newFixture(t, ttl(3*time.Second))
	const partitions = 6
	topic := s.topic("t", partitions, nil)
	s.load(topic, partitions, loadInterval)
	keep := func(w *workers.Worker) { w.Keep, w.Options.RestartGrace = true, 10*time.Second }
	s.start(s.worker("b", []string{topic}))
	p := s.start(s.worker("a0", []string{topic}, keep, withClientID("a")))
	s.awaitBalanced(2, partitions)
	s.sleep(time.Second)
	before := s.groupView()
	for i := range 3 {
		was := s.groupView()
		s.term(p)
		s.awaitView("a parked member", func(v view) bool { return v.parked > 0 && v.members == 1 })
		s.sleep(500 * time.Millisecond)
		p = s.start(s.worker(fmt.Sprint("a", i+1), []string{topic}, keep, withClientID("a")))
		s.awaitView("the new process to own the same partitions", func(v view) bool { return v.even(2, partitions) && v.restarted(was, "a") })
		s.sleep(500 * time.Millisecond)
	}
	assert.Zero(t, moved(before, s.groupView()))
	s.finish()
	v := s.checkDeliveries()
	assert.LessOrEqual(t, v.Duplicates, int64(4), "a message may be in flight at each shutdown, and its commit refused")
	figure(t, "parked, and restarted 0.5 s after its exit, including its process start: paused %s; 0 moved", summarize(s.pausesBetweenClaims(0)))
}

// The worker does not restart. The other worker gets its partitions after RestartGrace, and not before.
func TestRestartGraceExpiryReassignsPartitions(t *testing.T) {
	runInParallel(t)
	s := newFixture(t, ttl(2*time.Second))
	const partitions, grace = 6, 4 * time.Second
	topic := s.topic("t", partitions, nil)
	s.load(topic, partitions, loadInterval)
	s.start(s.worker("b", []string{topic}))
	p := s.start(s.worker("a", []string{topic}, func(w *workers.Worker) { w.Keep, w.Options.RestartGrace = true, grace }))
	s.awaitBalanced(2, partitions)
	s.sleep(time.Second)
	begun := time.Now()
	s.term(p)
	s.awaitBalanced(1, partitions)
	took := time.Since(begun)
	s.finish()
	s.checkDeliveries()
	figure(t, "partitions of a parked member are reassigned after %v, with a grace of %v", took.Round(time.Millisecond), grace)
	assert.Greater(t, took, grace-100*time.Millisecond)
	assert.Less(t, took, grace+2*s.ttl)
}

// pausesBetweenClaims returns the gaps in delivery between consecutive claims of each partition,
// whichever workers held them. It counts only the gaps that ended after since.
func (s *fixture) pausesBetweenClaims(since int64) []time.Duration {
	s.t.Helper()
	logs, err := testutil.ReadHandoutLogs(s.dir)
	require.NoError(s.t, err)
	type claim struct{ token, first, last int64 }
	claims := map[testutil.Place]map[int64]*claim{}
	for _, l := range logs {
		for _, h := range l.Handouts {
			byToken := claims[h.Place]
			if byToken == nil {
				byToken = map[int64]*claim{}
				claims[h.Place] = byToken
			}
			c := byToken[h.Token]
			if c == nil {
				c = &claim{h.Token, h.After, h.After}
				byToken[h.Token] = c
			}
			c.first, c.last = min(c.first, h.After), max(c.last, h.After)
		}
	}
	var took []time.Duration
	for _, byToken := range claims {
		var all []*claim
		for _, c := range byToken {
			all = append(all, c)
		}
		slices.SortFunc(all, func(a, b *claim) int { return int(a.token - b.token) })
		for i := 1; i < len(all); i++ {
			if all[i].first > since {
				took = append(took, time.Duration(all[i].first-all[i-1].last))
			}
		}
	}
	return took
}

// Six workers are restarted one after the other.
func TestRollingRestartWithReleaseRepeatsNothing(t *testing.T) { testRollingRestart(t, false) }

func TestRollingRestartWithGraceMovesNoPartition(t *testing.T) { testRollingRestart(t, true) }

func testRollingRestart(t *testing.T, keep bool) {
	requireBrokers(t, oneBroker|embedded)
	const fleetSize, partitions = 6, 24
	s := newFixture(t)
	topic := s.topic("t", partitions, nil)
	s.load(topic, partitions, 2*loadInterval)
	newWorker := func(i, run int) workers.Worker {
		return s.worker(fmt.Sprintf("w%d-%d", i, run), []string{topic}, withClientID(fmt.Sprint("w", i)), func(w *workers.Worker) { w.Keep = keep })
	}
	var old []*workers.Process
	for i := range fleetSize {
		old = append(old, s.start(newWorker(i, 0)))
	}
	s.awaitBalanced(fleetSize, partitions)
	s.sleep(2 * time.Second)
	begun, since := time.Now(), testutil.Now()
	for i, p := range old {
		was := s.groupView()
		s.term(p)
		s.start(newWorker(i, 1))
		s.awaitView("the restarted worker to own its partitions", func(v view) bool { return v.even(fleetSize, partitions) && (!keep || v.restarted(was, p.Client)) })
	}
	took := time.Since(begun)
	s.finish()
	v := s.checkDeliveries()
	// If a worker releases its partitions, they move to other workers, and as many move to its
	// successor. If it keeps them for its restart, none needs to move.
	logs, err := testutil.ReadHandoutLogs(s.dir)
	require.NoError(t, err)
	moves, least := countOwnerChanges(logs, since), 0
	if !keep {
		least = 2 * partitions
	}
	figure(t, "%d processes in %v; partitions paused %s; %d moves from one client id to another, %d of them unnecessary",
		fleetSize, took.Round(10*time.Millisecond), summarize(s.pausesBetweenClaims(since)), moves, max(moves-least, 0))
	if keep {
		assert.Zero(t, moves, "every worker should get its own partitions back")
	}
	if keep {
		assert.LessOrEqual(t, v.Duplicates, int64(2*fleetSize), "a message may be in flight at each shutdown, and its commit refused")
	} else {
		assert.Zero(t, v.Duplicates)
	}
}

// countOwnerChanges counts how often a partition moved from one client ID to another after since.
func countOwnerChanges(logs []testutil.ProcessLog, since int64) int {
	type turn struct {
		token  int64
		client string
		first  int64
	}
	turns := map[testutil.Place][]turn{}
	seen := map[testutil.Place]map[int64]bool{}
	for _, l := range logs {
		for _, h := range l.Handouts {
			if seen[h.Place] == nil {
				seen[h.Place] = map[int64]bool{}
			}
			if !seen[h.Place][h.Token] {
				seen[h.Place][h.Token] = true
				turns[h.Place] = append(turns[h.Place], turn{h.Token, l.Client, h.After})
			}
		}
	}
	n := 0
	for _, all := range turns {
		slices.SortFunc(all, func(a, b turn) int { return int(a.token - b.token) })
		for i := 1; i < len(all); i++ {
			if all[i].client != all[i-1].client && all[i].first > since {
				n++
			}
		}
	}
	return n
}

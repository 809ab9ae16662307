package combine

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

// TestDeadLettersAgreeWithAModel runs random sequences of failures, replays, discards, re-creations of
// the dead-letter topic and upgrades that add topic IDs. It takes the flags -seeds and -first of
// TestSimulation.
func TestDeadLettersAgreeWithAModel(t *testing.T) {
	for i := range seedsToRun() {
		seed := *firstSeed + i
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			withDeadLetters(t, func(t *testing.T, s *deadLetterFixture) {
				m := &deadLetterModel{deadLetterFixture: s, rng: rand.New(rand.NewPCG(seed, 0)), waitingByOffset: map[int64]bool{}, calls: map[int64]int{}}
				m.recreate()
				for range 20 {
					m.step()
					m.check()
				}
			})
		})
	}
}

// deadLetterModel performs random operations on a fixture, and tracks their expected results.
type deadLetterModel struct {
	*deadLetterFixture
	rng             *rand.Rand
	partitions      int32          // the number of partitions of the dead-letter topic
	waitingByOffset map[int64]bool // the waiting dead letters, and whether each is being replayed
	calls           map[int64]int  // how often each message has been replayed
}

func (m *deadLetterModel) step() {
	chosen := m.some(m.deadLetters(false))
	switch n := m.rng.IntN(20); {
	case n < 3:
		m.recreate()
	case n < 4:
		m.t.Log("the brokers report topic IDs:", m.hidesIDs.Load())
		m.hidesIDs.Store(!m.hidesIDs.Load()) // topic IDs come and go during a rolling upgrade
	case n < 5:
		m.expire()
	case n < 7:
		m.releaseAndRestart()
	case n < 10 || len(chosen) == 0:
		m.add()
	case n < 16:
		m.finish(chosen)
	case n < 17:
		m.t.Log("hold", chosen)
		m.hold(chosen...)
		for _, offset := range chosen {
			m.waitingByOffset[offset] = true
			m.calls[offset]++
		}
	default:
		m.race(chosen)
	}
}

func (m *deadLetterModel) check() {
	all, replaying := m.waiting()
	require.Equal(m.t, slices.Sorted(maps.Keys(m.waitingByOffset)), all, "the waiting dead letters")
	require.Equal(m.t, m.deadLetters(true), replaying, "the dead letters that are being replayed")
	require.Equal(m.t, m.calls, m.replayCalls(), "the handler's calls")
}

// deadLetters returns the waiting dead letters that are being replayed or, if replaying is false, those that are not.
func (m *deadLetterModel) deadLetters(replaying bool) []int64 {
	var offsets []int64
	for _, offset := range slices.Sorted(maps.Keys(m.waitingByOffset)) {
		if m.waitingByOffset[offset] == replaying {
			offsets = append(offsets, offset)
		}
	}
	return offsets
}

// some returns a random subset of the offsets, which is empty only if offsets is.
func (m *deadLetterModel) some(offsets []int64) []int64 {
	if len(offsets) == 0 {
		return nil
	}
	kept := pick(m.rng, offsets...)
	return slices.DeleteFunc(slices.Clone(offsets), func(offset int64) bool { return offset != kept && oneIn(m.rng, 2) })
}

func (m *deadLetterModel) add() {
	offsets := m.fail(1 + m.rng.IntN(6))
	m.t.Log("fail", offsets)
	for _, offset := range offsets {
		m.waitingByOffset[offset] = false
	}
}

func (m *deadLetterModel) recreate() {
	m.partitions = pick[int32](m.rng, 1, 1, 2, 3)
	m.t.Log("re-create with partitions:", m.partitions)
	m.deadLetterFixture.recreate(m.partitions)
	clear(m.waitingByOffset)
	m.add()
}

// expire deletes the older half of a partition of the dead-letter topic, as retention would.
func (m *deadLetterModel) expire() {
	partition := m.rng.Int32N(m.partitions)
	first, end, err := m.k.Offsets("dlq", partition)
	must(m.t, err)
	first = (first + end + 1) / 2
	m.t.Logf("delete dlq/%d below %d", partition, first)
	for l, err := range m.ops.DeadLetters(bg, "g", marshal.DeadLetterFilter{}) {
		if must(m.t, err); l.Record.Partition == partition && l.Record.Offset < first {
			delete(m.waitingByOffset, l.Offset)
		}
	}
	must(m.t, m.k.DeleteRecords("dlq", partition, first))
}

// releaseAndRestart finishes the held replays, and may then replace the worker.
func (m *deadLetterModel) releaseAndRestart() {
	replaying := m.deadLetters(true)
	m.t.Log("release", replaying)
	if len(replaying) > 0 && oneIn(m.rng, 2) {
		require.Equal(m.t, len(replaying), m.discard(replaying...).Replaying)
		m.continueHeld(replaying...)
	} else {
		m.release()
	}
	maps.DeleteFunc(m.waitingByOffset, func(_ int64, replaying bool) bool { return replaying })
	if oneIn(m.rng, 2) {
		m.t.Log("restart")
		m.worker.stop()
		m.worker = m.start("w", m.handle)
	}
}

// finish replays or discards dead letters. It returns the counts that a concurrent replay of the same
// dead letters must report.
func (m *deadLetterModel) finish(offsets []int64) (c replayCounts) {
	switch m.rng.IntN(5) {
	case 0:
		m.t.Log("fail again", offsets)
		m.failAgain(offsets...)
		c.failedAgain = len(offsets)
	case 1, 2:
		m.t.Log("discard", offsets)
		require.Equal(m.t, len(offsets), m.discard(offsets...).Discarded)
		c.skipped = len(offsets)
	default:
		m.t.Log("replay", offsets)
		m.replaySuccessfully(offsets...)
		c.handled = len(offsets)
	}
	for _, offset := range offsets {
		if c.skipped == 0 {
			m.calls[offset]++
		}
		if c.failedAgain == 0 {
			delete(m.waitingByOffset, offset)
		}
	}
	return c
}

// race replays dead letters while another operator replays or discards some of them.
func (m *deadLetterModel) race(offsets []int64) {
	var want, got replayCounts
	taken := m.some(offsets)
	interfere := func() { want = m.finish(taken) }
	if fetch := m.rng.IntN(3); fetch == 0 {
		m.t.Log("replay", offsets, "and before it joins:")
		got = m.replayJoiningLate(interfere, offsets...)
	} else {
		m.t.Log("replay", offsets, "and after fetch", fetch)
		got = m.replayInterrupted(fetch, interfere, offsets...)
	}
	for _, offset := range offsets {
		if !slices.Contains(taken, offset) {
			want.handled++
			m.calls[offset]++
			delete(m.waitingByOffset, offset)
		}
	}
	require.Equal(m.t, want, got, "the result of the replay")
}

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

// TestDeadLettersAgreeWithAModel plays random sequences of failures, replays, discards, re-creations of the
// dead-letter topic and upgrades that add topic IDs. It takes the flags -seeds and -first of TestSimulation.
func TestDeadLettersAgreeWithAModel(t *testing.T) {
	for i := range seedsToPlay() {
		seed := *firstSeed + i
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			playLetters(t, func(t *testing.T, s *letterScene) {
				m := &letterModel{letterScene: s, dice: rand.New(rand.NewPCG(seed, 0)), waits: map[int64]bool{}, calls: map[int64]int{}}
				m.recreate()
				for range 20 {
					m.step()
					m.check()
				}
			})
		})
	}
}

// letterModel acts on a scene, and knows what must come of that.
type letterModel struct {
	*letterScene
	dice       *rand.Rand
	partitions int32          // of the dead-letter topic
	waits      map[int64]bool // the waiting dead letters, and whether each is being replayed
	calls      map[int64]int  // the replays of each message
}

func (m *letterModel) step() {
	chosen := m.some(m.letters(false))
	switch n := m.dice.IntN(20); {
	case n < 3:
		m.recreate()
	case n < 4:
		m.t.Log("the brokers report topic IDs:", m.hidesIDs.Load())
		m.hidesIDs.Store(!m.hidesIDs.Load()) // they come and go during a rolling upgrade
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
			m.waits[offset] = true
			m.calls[offset]++
		}
	default:
		m.race(chosen)
	}
}

func (m *letterModel) check() {
	all, replaying := m.waiting()
	require.Equal(m.t, slices.Sorted(maps.Keys(m.waits)), all, "the waiting dead letters")
	require.Equal(m.t, m.letters(true), replaying, "those that are being replayed")
	require.Equal(m.t, m.calls, m.replayCalls(), "the handler's calls")
}

// letters returns the waiting dead letters that are being replayed, or the others.
func (m *letterModel) letters(replaying bool) []int64 {
	var offsets []int64
	for _, offset := range slices.Sorted(maps.Keys(m.waits)) {
		if m.waits[offset] == replaying {
			offsets = append(offsets, offset)
		}
	}
	return offsets
}

// some returns at least one of the offsets, if there are any.
func (m *letterModel) some(offsets []int64) []int64 {
	if len(offsets) == 0 {
		return nil
	}
	kept := pick(m.dice, offsets...)
	return slices.DeleteFunc(slices.Clone(offsets), func(offset int64) bool { return offset != kept && oneIn(m.dice, 2) })
}

func (m *letterModel) add() {
	offsets := m.fail(1 + m.dice.IntN(6))
	m.t.Log("fail", offsets)
	for _, offset := range offsets {
		m.waits[offset] = false
	}
}

func (m *letterModel) recreate() {
	m.partitions = pick[int32](m.dice, 1, 1, 2, 3)
	m.t.Log("re-create with partitions:", m.partitions)
	m.letterScene.recreate(m.partitions)
	clear(m.waits)
	m.add()
}

// expire deletes the older half of a partition of the dead-letter topic, as retention would.
func (m *letterModel) expire() {
	partition := m.dice.Int32N(m.partitions)
	first, end, err := m.k.Offsets("dlq", partition)
	must(m.t, err)
	first = (first + end + 1) / 2
	m.t.Logf("delete dlq/%d below %d", partition, first)
	for l, err := range m.ops.DeadLetters(bg, "g", marshal.DeadLetterFilter{}) {
		if must(m.t, err); l.Record.Partition == partition && l.Record.Offset < first {
			delete(m.waits, l.Offset)
		}
	}
	must(m.t, m.k.DeleteRecords("dlq", partition, first))
}

// releaseAndRestart finishes the held replays, and may then replace the worker.
func (m *letterModel) releaseAndRestart() {
	replaying := m.letters(true)
	m.t.Log("release", replaying)
	if len(replaying) > 0 && oneIn(m.dice, 2) {
		require.Equal(m.t, len(replaying), m.discard(replaying...).Replaying)
		m.continueHeld(replaying...)
	} else {
		m.release()
	}
	maps.DeleteFunc(m.waits, func(_ int64, replaying bool) bool { return replaying })
	if oneIn(m.dice, 2) {
		m.t.Log("restart")
		m.worker.stop()
		m.worker = m.start("w", m.handle)
	}
}

// finish replays or discards dead letters, and returns how a replay of them must count that.
func (m *letterModel) finish(offsets []int64) (c counts) {
	switch m.dice.IntN(5) {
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
		m.mend(offsets...)
		c.handled = len(offsets)
	}
	for _, offset := range offsets {
		if c.skipped == 0 {
			m.calls[offset]++
		}
		if c.failedAgain == 0 {
			delete(m.waits, offset)
		}
	}
	return c
}

// race replays dead letters while another operator replays or discards some of them.
func (m *letterModel) race(offsets []int64) {
	var want, got counts
	taken := m.some(offsets)
	meddle := func() { want = m.finish(taken) }
	if fetch := m.dice.IntN(3); fetch == 0 {
		m.t.Log("replay", offsets, "and before it joins:")
		got = m.replayJoiningLate(meddle, offsets...)
	} else {
		m.t.Log("replay", offsets, "and after fetch", fetch)
		got = m.replayInterrupted(fetch, meddle, offsets...)
	}
	for _, offset := range offsets {
		if !slices.Contains(taken, offset) {
			want.handled++
			m.calls[offset]++
			delete(m.waits, offset)
		}
	}
	require.Equal(m.t, want, got, "the result of the replay")
}

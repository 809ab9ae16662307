package search

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// The indexes here are all correct. They let a search skip offsets, but must never change what it finds.
func TestSearchResultIsIndependentOfIndexesAndWindowSize(t *testing.T) {
	groups, skips := []string{"a", "b", "c", "d"}, 0
	for seed := range uint64(150) {
		r, s := rand.New(rand.NewPCG(seed, 1)), newShard(t)
		for range 1 << r.IntN(7) {
			switch group := groups[r.IntN(len(groups))]; r.IntN(8) {
			case 0:
				s.base(group)
			case 1:
				s.snapshot(group, false, func() { s.addHeartbeats("a", r.IntN(20)) })
			case 2, 3:
				s.index()
			default:
				s.addHeartbeats(group, 1<<r.IntN(8))
			}
		}
		start, window := int64(r.IntN(2))*r.Int64N(s.end()), int64(1)<<(2+r.IntN(6))
		all := s.search(Options{Start: start, Purpose: ToShow, Window: window, Wants: anyName, MaxGroups: 10})
		require.LessOrEqual(t, all.read, s.end()-start)
		for _, group := range groups {
			whole := s.search(Options{Start: start, Group: group, Window: s.end()}).Trail()
			for _, purpose := range []Purpose{ToCheck, ToJoin, ToShow} {
				got := s.search(Options{Start: start, Likely: r.Int64N(s.end()), Group: group, Purpose: purpose, Window: window})
				require.Equal(t, s.replayed(whole), s.replayed(got.Trail()), "seed %d", seed)
				require.LessOrEqual(t, got.read, s.end()-start)
				skips += len(got.Skipped())
			}
			if whole.IsGroup() {
				require.Equal(t, s.replayed(whole), s.replayed(all.trails[group]), "seed %d", seed)
			}
		}
	}
	assert.Greater(t, skips, 100)
}

// A gap is a Probe that removes a range of offsets from the group's history. The gaps here are random,
// so they overlap, repeat and contradict each other.
func TestHistorySearchAndLiveReaderAgreeOnWhichRecordsAGapRemoves(t *testing.T) {
	voided := 0
	for seed := range uint64(150) {
		r, s := rand.New(rand.NewPCG(seed, 2)), newShard(t)
		log := history.NewLog(history.Base{World: lease.NewWorld(topicID)})
		want, latest := []int64{}, int64(-1)
		histories := [][]int64{want} // the group's history after each record
		for range 30 {
			s.addHeartbeats("neighbour", 1+r.IntN(4))
			rec, before := lease.Record{Kind: lease.Foreign, Offset: s.end()}, want
			if r.IntN(3) > 0 {
				want = append(slices.Clip(want), s.addHeartbeats("g", 1))
				histories = append(histories, want)
			} else {
				chosen, gap := histories[r.IntN(len(histories))], Gap{}
				if len(chosen) > 0 {
					gap.from = slices.Max(chosen) + 1
				}
				rec = gap.Record(max(gap.from+1, s.end()-r.Int64N(6)))
				if rec.Offset = s.add("g", rec); latest < rec.Probe.Gap.To {
					want = chosen
				}
			}
			latest = rec.Offset
			found := s.search(Options{Group: "g", Window: 1 << r.IntN(7)})
			require.Equal(t, want, s.replayed(found.Trail()), "seed %d", seed)
			_, outcome := log.Take(&rec, nil, nil)
			require.Equal(t, rec.Kind == lease.KindProbe && !slices.Equal(before, want), outcome == history.Voided, "seed %d", seed)
			if outcome == history.Voided {
				voided++
				log = history.NewLog(history.Base{World: lease.NewWorld(topicID)})
				for e := range found.Trail().Kept(0) {
					log.Take(found.reading.decode(e), e.Value, nil)
				}
			}
		}
	}
	assert.Greater(t, voided, 100)
}

func TestReplayDoesNotStartAtASnapshotAnnouncedInAHistoryGap(t *testing.T) {
	s := newShard(t)
	base := s.base("g")
	s.snapshot("g", false, func() {
		s.addHeartbeats("neighbour", 5)
		s.add("g", Gap{from: base + 1}.Record(s.end()))
	})
	for window := range s.end() {
		assert.Equal(t, []int64{base, s.end() - 1}, s.replayed(s.search(Options{Group: "g", Window: 1 + window}).Trail()), window)
	}
}

// A joining worker whose search has skipped offsets writes a gap record, which removes those offsets
// from the group's history. The worker may join only if the group's next record is a valid gap record
// that starts at the same offset.
func TestHistoryGapIsConfirmedOnlyByAValidGapWithTheSameStart(t *testing.T) {
	s := newShard(t)
	s.base("g")
	last := s.addHeartbeats("g", 3)
	s.addHeartbeats("neighbour", 500)
	s.index()
	found := s.search(Options{Group: "g", Purpose: ToJoin, Window: 10})
	assert.Equal(t, []lease.Span{{From: last + 11, To: s.end() - 70}}, found.Skipped(), "the search must skip everything except the last minute and a margin")
	assert.Equal(t, 1<<20+last, found.MaxToken())
	gap, needed := found.Gap()
	require.True(t, needed)
	for name, c := range map[string]struct {
		rec                lease.Record
		decided, confirmed bool
	}{
		"this worker's gap":                    {gap.Record(s.end()), true, true},
		"another worker's gap":                 {gap.Record(s.end() - 70), true, true},
		"a gap of unknown validity":            {gap.Record(s.end() - 71), true, false},
		"a gap with a different start":         {Gap{from: last}.Record(s.end()), true, false},
		"a gap that ends after its own offset": {gap.Record(s.end() + 1), false, false},
		"an ordinary Probe":                    {lease.Record{Kind: lease.KindProbe}, false, false},
		"a Join":                               {lease.Record{Kind: lease.KindJoin}, true, false},
	} {
		c.rec.Offset = s.end()
		decided, confirmed := gap.Check(&c.rec)
		assert.Equal(t, [2]bool{c.decided, c.confirmed}, [2]bool{decided, confirmed}, name)
	}

	s.add("g", gap.Record(s.end()))
	s.addHeartbeats("g", 1)
	next := s.search(Options{Group: "g", Purpose: ToJoin, Window: 10})
	_, needed = next.Gap()
	assert.False(t, needed)
	assert.EqualValues(t, 14, next.read, "the next worker must use the gap to skip those offsets")
}

// A gap record removes a range of offsets from a group's history, so that later workers need not search
// them. This search skipped no offsets, so the worker may join whatever record comes next.
func TestJoinAfterALongCompleteHistorySearchNeedNotConfirmItsGapRecord(t *testing.T) {
	s := newShard(t)
	s.addHeartbeats("neighbour", MinIndexed-1)
	_, needed := s.search(Options{Group: "g", Purpose: ToJoin}).Gap()
	assert.False(t, needed)
	s.addHeartbeats("neighbour", 1)
	gap, needed := s.search(Options{Group: "g", Purpose: ToJoin}).Gap()
	require.True(t, needed)
	_, confirmed := gap.Check(&lease.Record{Kind: lease.KindJoin})
	assert.True(t, confirmed)
}

func TestSearchIgnoresAnIndexThatMissedTheLatestRecords(t *testing.T) {
	s := newShard(t)
	stale := s.addHeartbeats("g", 5)
	s.addHeartbeats("g", 100)
	s.addHeartbeats("neighbour", 500)
	wrong := NewIndex(lease.Span{To: s.end()})
	wrong.Note("g", stale, true)
	s.add("neighbour", wrong.Record(topicID))
	found := s.search(Options{Group: "g", Purpose: ToJoin, Window: 10})
	assert.Len(t, s.replayed(found.Trail()), 105)
	assert.Empty(t, found.Skipped())

	wrong.merge(found.Index())
	assert.EqualValues(t, 105, wrong.absent("g").From, "merging the search's index must correct the wrong one")
}

func TestHistorySearchPrefersANearbySnapshotThatHasACheckpoint(t *testing.T) {
	for _, distance := range []int{1000, history.CheckpointReach + 20_000} {
		s := newShard(t)
		checkpoint := s.snapshot("g", false, func() {})
		s.addHeartbeats("neighbour", distance)
		old := s.snapshot("g", true, func() {})
		base, _ := s.search(Options{Group: "g", Likely: old - 5}).Trail().Scan().Base()
		assert.Equal(t, distance > history.CheckpointReach, base.Partial)
		assert.Equal(t, map[bool]int64{false: checkpoint, true: old}[base.Partial], base.From)
	}
}

func TestHistorySearchBoundsItsMemoryButFindsEveryRecord(t *testing.T) {
	s, large := newShard(t), make([]byte, 1<<20)
	s.snapshot("g", false, func() { s.addHeartbeats("neighbour", 10) })
	for range 30 {
		s.addValue("g", large)
	}
	for _, window := range []int64{4, 100} {
		trail := s.search(Options{Start: 1, Group: "g", Window: window}).Trail()
		assert.Len(t, s.replayed(trail), 31)
		assert.LessOrEqual(t, trail.kept.weight, maxKept)
		assert.False(t, trail.NeedsRescan())
	}
	assert.True(t, s.search(Options{Start: 5, Group: "g", Window: 4}).Trail().NeedsRescan(), "the kept records contain no base")
}

func TestSearchOfAllGroupsKeepsTheMostRecentOnes(t *testing.T) {
	s := newShard(t)
	for i := range 20 {
		s.base(fmt.Sprint("group-", i))
	}
	for i := range 20 {
		s.addValue(fmt.Sprint("junk-", i), nil)
	}
	found := s.search(Options{Purpose: ToShow, Window: 1, MaxGroups: 5, Wants: func(name string) bool { return name != "group-18" }})
	assert.True(t, found.Overflowed())
	assert.Len(t, found.trails, 10)
	for _, i := range []int{14, 15, 16, 17, 19} {
		assert.Contains(t, found.trails, fmt.Sprint("group-", i))
	}
}

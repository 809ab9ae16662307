package txn

import (
	"encoding/base64"
	"math"
	"math/rand/v2"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/internal/window"
)

// random returns a Set in which each offset from start to end is finished with probability p.
func random(r *rand.Rand, start, end int64, p float64) progress.Set {
	var offsets []int64
	for offset := start; offset < end; offset++ {
		if r.Float64() < p {
			offsets = append(offsets, offset)
		}
	}
	return progress.Set{Next: start}.With(offsets)
}

func requireNormal(t *testing.T, p progress.Set) {
	end := p.Next
	for _, r := range p.Ranges {
		require.True(t, end < r.From && r.From < r.To, "%v", p)
		end = r.To
	}
}

// This metadata is stored in users' clusters, so its format must never change.
func TestCheckpointMetadataIsStable(t *testing.T) {
	c := Checkpoint{
		Set:     progress.Set{Next: 100, Ranges: window.Ranges{{From: 101, To: 105}}, LeaderEpoch: 7},
		TopicID: lease.TopicID{0: 1, 15: 2}, Mark: progress.Mark{TokenBase: 3, Offset: 4},
	}
	const text = "marshal-txn/1:AQAAAAAAAAAAAAAAAAAAAgAAAAAAAAADAAAAAAAAAAQAAAAIogA"
	assert.Equal(t, text, c.Metadata())
	parsed, err := Parse(100, text+" field=of-a-later-release")
	require.NoError(t, err)
	assert.Equal(t, c, parsed)
	assert.Len(t, Checkpoint{}.Metadata(), MinMetadata)
	for _, bad := range []string{"", "marshal topic=", text[:40], "marshal-txn/2:" + text[14:], text + "!"} {
		_, err := Parse(100, bad)
		assert.Error(t, err, bad)
	}
	_, err = Parse(math.MaxInt64-2, text)
	assert.Error(t, err, "the range overflows")
	assert.Equal(t, "g.marshal-txn/01000000000000000000000000000002", ID("g", lease.InstanceID(c.TopicID)))
}

func FuzzParse(f *testing.F) {
	r := rand.New(rand.NewPCG(3, 4))
	for _, end := range []int64{0, 20, 500} {
		c := Checkpoint{Set: random(r, 10, end, 0.5)}
		f.Add(c.Next, c.Metadata())
	}
	f.Fuzz(func(t *testing.T, offset int64, metadata string) {
		c, err := Parse(offset, metadata)
		if err != nil {
			return
		}
		requireNormal(t, c.Set)
		require.True(t, utf8.ValidString(c.Metadata()))
		again, err := Parse(c.Next, c.Metadata())
		require.NoError(t, err)
		require.Equal(t, c, again)
	})
}

// The checkpoint must also keep every offset that an earlier transaction committed.
func TestCheckpointAtItsSizeLimitAddsTheLowestFinishedOffsetsFirst(t *testing.T) {
	r := rand.New(rand.NewPCG(5, 6))
	for range rounds.Count(100, 20) {
		limit := MinMetadata + r.IntN(30)
		committed := progress.Set{Next: math.MaxInt64 / 2}
		for start, end := committed.Next, committed.Next+400; committed.Next < end; {
			wanted := random(r, start, end, r.Float64()/4).With([]int64{committed.Next})
			next := progress.Fit(committed, wanted, Capacity(limit))
			requireNormal(t, next)
			require.LessOrEqual(t, len(Checkpoint{Set: next}.Metadata()), limit)
			require.True(t, next.Includes(committed) && committed.Union(wanted).Includes(next))
			require.Greater(t, next.Next, committed.Next, "the message at the committed offset must always fit")
			held := false
			for offset := committed.Next; offset < end; offset++ {
				if wanted.Covers(offset) && !committed.Covers(offset) {
					require.False(t, held && next.Covers(offset), "offset %d was added although a lower one was left out", offset)
					held = !next.Covers(offset)
				}
			}
			committed = next
		}
	}
}

func TestCheckpointFits100000MessagesWithOnePercentUnfinished(t *testing.T) {
	wanted := random(rand.New(rand.NewPCG(7, 8)), 0, 100_000, 0.99)
	assert.Equal(t, wanted, progress.Fit(progress.Set{}, wanted, Capacity(MaxMetadata)))
}

func TestCommitRateLimitKeepsAGroupTo1000RecordsPerSecond(t *testing.T) {
	assert.Equal(t, 100*time.Millisecond, PaceOf(50).Usual)
	for members := 1; members <= 1000; members++ {
		pace := PaceOf(members)
		each := 1 / pace.Urgent.Seconds()
		switch {
		case !pace.Crowded:
			each++ // one more heartbeat each CommitInterval, for the offsets
		case pace.Usual > 1800*time.Millisecond: // a regular heartbeat can come between two commits
			each *= 2
		}
		require.LessOrEqual(t, each*float64(members), 1000.01, "%d members", members)
	}
}

func TestEvictorAndNewOwnerBothFenceAnEvictedMember(t *testing.T) {
	dead, evictor, newOwner, other := lease.InstanceID{1}, lease.InstanceID{2}, lease.InstanceID{3}, lease.InstanceID{4}
	a, b := lease.Key{Topic: "t"}, lease.Key{Topic: "t", Partition: 1}
	eviction := []lease.Event{
		{Kind: lease.Evicted, Instance: dead, By: evictor},
		{Kind: lease.Released, Record: lease.KindEvict, Instance: dead, Key: a}, {Kind: lease.Released, Record: lease.KindEvict, Instance: dead, Key: b},
	}
	claim := []lease.Event{{Kind: lease.Granted, Instance: newOwner, Key: a}, {Kind: lease.Granted, Instance: newOwner, Key: b}}
	for self, want := range map[lease.InstanceID][2][]lease.InstanceID{evictor: {{dead}, nil}, newOwner: {nil, {dead}}, other: {}} {
		var f Fences
		assert.Equal(t, want, [2][]lease.InstanceID{f.Observe(eviction, self), f.Observe(claim, self)})
		assert.Empty(t, f.orphans)
	}
}

func TestCheckpointUsesAllOfTheMetadataSizeLimitForRanges(t *testing.T) {
	length := func(rangeBytes int) int {
		return len(metadataPrefix) + base64.RawURLEncoding.EncodedLen(headerSize+rangeBytes)
	}
	for size := MinMetadata; size <= MaxMetadata; size++ {
		require.LessOrEqual(t, length(Capacity(size)), size)
		require.Greater(t, length(Capacity(size)+1), size)
	}
}

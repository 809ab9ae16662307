package lease

import (
	"bytes"
	"crypto/sha256"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A group's shard is the first eight bytes of the SHA-256 of its name, big-endian, modulo 32. The
// expected values were computed independently.
func TestGroupNamesHashToTheExpectedShards(t *testing.T) {
	assert.Equal(t, 32, Shards)
	for group, want := range map[string]int32{"": 20, "a": 10, "billing": 23, "orders": 4} {
		assert.Equal(t, want, ShardOf(group), group)
	}
}

func TestRendezvousOrderSortsInstancesByDescendingSortKey(t *testing.T) {
	ids := []InstanceID{id("a"), id("b"), id("c"), id("d"), id("e")}
	Rank([]byte("x"), ids)
	for i, in := range ids[1:] {
		one, next := Place([]byte("x"), ids[i]), Place([]byte("x"), in)
		assert.Positive(t, bytes.Compare(one[:], next[:]))
	}
}

func TestRendezvousOrderIsBySHA256LargestFirst(t *testing.T) {
	ids := []InstanceID{id("a"), id("b"), id("c"), id("d"), id("e"), id("f")}
	sum := func(i InstanceID) string {
		s := sha256.Sum256(append([]byte("key"), i[:]...))
		return string(s[:])
	}
	want := slices.Clone(ids)
	for i := range want {
		for j := range want[:i] {
			if sum(want[i]) > sum(want[j]) {
				want[i], want[j] = want[j], want[i]
			}
		}
	}
	Rank([]byte("key"), ids)
	assert.Equal(t, want, ids)
	other := slices.Clone(ids)
	Rank([]byte("another"), other)
	assert.NotEqual(t, ids, other)
	Rank(nil, nil)
}

func TestWorldIteratorsStopWhenYieldReturnsFalse(t *testing.T) {
	s := sampleWorld(t)
	s.claim("a", "t/1", "t/2", "far/1000000", "far/1")
	require.NoError(t, checkWorld(s.w))
	for name, walk := range map[string]func(each func() bool){
		"Instances": func(each func() bool) { s.w.Instances()(func(*Instance) bool { return each() }) },
		"Leases":    func(each func() bool) { s.w.Leases()(func(Key, Lease) bool { return each() }) },
		"Holdings":  func(each func() bool) { s.w.Holdings()(func(Key, Holding) bool { return each() }) },
		"HeldBy":    func(each func() bool) { s.w.HeldBy(id("a"))(func(Key, Lease) bool { return each() }) },
		"Progress":  func(each func() bool) { s.w.AllProgress()(func(Key, Progress) bool { return each() }) },
		"Conflicts": func(each func() bool) { s.w.Conflicts(key("t"))(func(Key, Lease) bool { return each() }) },
		"topics":    func(each func() bool) { s.w.topics.all()(func(*topic) bool { return each() }) },
		"slots": func(each func() bool) {
			s.w.topics.find("far").slots.partitions()(func(*slot) bool { return each() })
		},
	} {
		t.Run(name, func(t *testing.T) {
			all := 0
			walk(func() bool { all++; return true })
			require.GreaterOrEqual(t, all, 2)
			for stop := 1; stop <= all; stop++ {
				n := 0
				walk(func() bool { n++; return n < stop })
				assert.Equal(t, stop, n)
			}
		})
	}
}

func TestWorldListsTheLeasesThatConflictWithAClaim(t *testing.T) {
	s := sampleWorld(t)
	s.claim("a", "t/2")
	ways := func(k string) (in []string) {
		for c, l := range s.w.Conflicts(key(k)) {
			in = append(in, c.Topic+"/"+string(rune('0'+max(c.Partition, 0)))+" "+name(l.Instance))
		}
		return in
	}
	assert.Equal(t, []string{"t/0 a", "t/2 a"}, ways("t"))
	assert.Equal(t, []string{"t/2 a"}, ways("t/2"))
	assert.Equal(t, []string{"u/0 b"}, ways("u/5"), "the whole topic")
	assert.Empty(t, ways("t/1"))
	assert.Empty(t, ways("nothing"))
	_, _, ok := s.w.Owner("t", 1)
	assert.False(t, ok)
	_, _, ok = s.w.Conflict(key("t/1"))
	assert.False(t, ok)
}

func TestHasMarkFindsPartitionsThatWereReleasedAsUnfit(t *testing.T) {
	s := sampleWorld(t)
	assert.True(t, s.w.HasMarks())
	assert.True(t, s.w.HasMark(key("t/1")))
	assert.False(t, s.w.HasMark(key("t/0")))
	s.park("a", time.Minute)
	s.write("b", subscribe("client-b", TopicInterest{"t", 4, 0}))
	marked := slices.Collect(func(yield func(Key) bool) {
		for _, k := range keys("t/0", "t/1", "u") {
			if s.w.HasMark(k) && !yield(k) {
				return
			}
		}
	})
	assert.Equal(t, s.w.HasMarks(), len(marked) > 0)
}

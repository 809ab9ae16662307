package lease

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// These tests cover "Claim" in docs/contributing/protocol.md §5. A key is a partition or a whole topic.

func TestClaimGrantsFreePartitionsWithTheRecordOffsetAsEpoch(t *testing.T) {
	s := newScript(t)
	s.join("a", "b")
	e := s.claim("a", "t/0", "u")
	s.assertEvents("granted a t/0 @102", "granted a u @102")
	s.holds("a", "t/0", e)
	s.holds("a", "u", e)
	s.claim("b", "t/0", "t/1", "u/4", "u")
	s.assertEvents("refused b t/0 by a: held by other", "granted b t/1 @103", "refused b u/4 by a: held by other", "refused b u by a: held by other")
}

func TestClaimOfAPartitionTheAuthorOwnsChangesNothing(t *testing.T) {
	s := newScript(t)
	s.join("a")
	e := s.claim("a", "t/0", "u")
	version := s.w.Version()
	s.claim("a", "u", "t/0")
	s.assertEvents("held a u @101", "held a t/0 @101")
	s.holds("a", "t/0", e)
	assert.Equal(t, version, s.w.Version())
}

func TestAWholeTopicConflictsWithEachOfItsPartitions(t *testing.T) {
	s := newScript(t)
	s.join("a", "b")
	s.claim("a", "t/7", "t/3")
	s.claim("b", "t/5", "t")
	s.assertEvents("granted b t/5 @103", "refused b t by a: held by other")
	k, l, ok := s.w.Conflict(key("t"))
	assert.True(t, ok)
	assert.Equal(t, key("t/3"), k, "Conflict must return the lowest partition")
	assert.Equal(t, id("a"), l.Instance)
	s.claim("a", "t")
	s.assertEvents("refused a t by a: held by other")
	s.claim("a", "u")
	s.claim("a", "u/1")
	s.assertEvents("refused a u/1 by a: held by other")
	k, _, ok = s.w.Conflict(key("u/1"))
	assert.True(t, ok)
	assert.Equal(t, key("u"), k)
	k, _, ok = s.w.Owner("u", 1)
	assert.True(t, ok)
	assert.Equal(t, key("u"), k)
	for _, free := range []string{"t/4", "v", "v/1"} {
		_, _, ok = s.w.Conflict(key(free))
		assert.False(t, ok, free)
	}
}

func TestClaimAppliesItsEntriesInOrder(t *testing.T) {
	s := newScript(t)
	s.join("a")
	s.claim("a", "t", "t/0", "t", "u/0", "u", "u/0")
	s.assertEvents("granted a t @101", "refused a t/0 by a: held by other", "held a t @101",
		"granted a u/0 @101", "refused a u by a: held by other", "held a u/0 @101")
}

func TestPartitionReservedForARestartNeedsTheSameClientIDToClaim(t *testing.T) {
	s := newScript(t)
	s.joinAs("old", "client")
	e := s.claim("old", "t/0", "t/1")
	s.joinAs("next", "client")
	s.claim("next", "t/0")
	s.assertEvents("refused next t/0 by old: held by other") // "old" has not yet left and reserved its partitions
	s.park("old", time.Minute)
	s.joinAs("other", "another")
	s.claim("other", "t/0", "t")
	s.assertEvents("refused other t/0 by old: held by other", "refused other t by old: held by other")
	o := s.claim("next", "t/0")
	s.assertEvents("granted next t/0 @107 by old")
	s.holds("next", "t/0", o)
	s.holds("old", "t/1", e)
	assert.Equal(t, 1, s.w.HeldCount(id("old")))
}

func TestClaimAfterARestartEndsConflictingReservedLeases(t *testing.T) {
	s := newScript(t)
	s.joinAs("old", "client")
	s.claim("old", "t/4", "t/2", "u")
	s.park("old", time.Minute)
	s.joinAs("next", "client")
	o := s.claim("next", "t", "u/1", "u/2")
	s.assertEvents("released old t/2 @101 by next", "released old t/4 @101 by next", "granted next t @104 by old",
		"released old u @101 by next", "granted next u/1 @104 by old", "granted next u/2 @104")
	s.holds("next", "t", o)
	s.holds("next", "u/2", o)
	s.isFree("t/2", "t/4", "u")
	assert.Zero(t, s.w.HeldCount(id("old")))
}

func TestTopicClaimAfterARestartIsRefusedIfAPeerOwnsAPartition(t *testing.T) {
	s := newScript(t)
	s.joinAs("old", "client")
	s.join("b")
	e := s.claim("old", "t/0")
	f := s.claim("b", "t/1")
	s.park("old", time.Minute)
	s.joinAs("next", "client")
	s.claim("next", "t")
	s.assertEvents("refused next t by b: held by other")
	s.holds("old", "t/0", e)
	s.holds("b", "t/1", f)
}

func TestAtomicClaimIsUndoneByOneRefusal(t *testing.T) {
	s := newScript(t)
	s.joinAs("old", "client")
	e := s.claim("old", "t/0", "t/1", "w")
	s.park("old", time.Minute)
	s.joinAs("next", "client")
	f := s.claim("next", "v/0")
	s.join("b")
	g := s.claim("b", "u/0")
	version, restore := s.w.Version(), s.w.AppendBinary(nil)
	o := s.claimAtomic("next", "t", "v/0", "x/1", "w/3", "u/0", "x/2", "x/1")
	s.assertEvents("refused next t: atomic partner", "refused next v/0: atomic partner", "refused next x/1: atomic partner", "refused next w/3: atomic partner",
		"refused next u/0 by b: held by other", "refused next x/2: atomic partner", "refused next x/1: atomic partner")
	s.holds("old", "t/0", e)
	s.holds("old", "t/1", e)
	s.holds("old", "w", e)
	s.holds("next", "v/0", f)
	s.holds("b", "u/0", g)
	s.isFree("t", "x/1", "x/2", "w/3")
	assert.Equal(t, o, s.renewed("next"))
	assert.Equal(t, version, s.w.Version())
	_, known := s.w.Progress("x", 1)
	assert.False(t, known, "an undone grant must leave no trace")

	// Apart from the renewal of the Claim's author, the world state is unchanged.
	was, err := ParseWorld(restore)
	assert.NoError(t, err)
	rec := Record{Kind: KindHeartbeat, Instance: id("next"), Seq: s.seqs["next"], Offset: o}
	was.Apply(&rec, nil)
	assert.Equal(t, was.AppendBinary(nil), s.w.AppendBinary(nil))
}

func TestAtomicClaimGrantsEverythingOrNothing(t *testing.T) {
	s := newScript(t)
	s.join("a")
	s.claim("a", "t/0")
	s.claimAtomic("a", "t/0", "t/1", "u")
	s.assertEvents("held a t/0 @101", "granted a t/1 @102", "granted a u @102")
	s.claimAtomic("a", "v/0", "v")
	s.assertEvents("refused a v/0: atomic partner", "refused a v by a: held by other")
	s.isFree("v/0", "v")
}

func TestClaimOfAnInvalidTopicOrPartitionIsRefused(t *testing.T) {
	s := newScript(t)
	s.join("a")
	s.claim("a", "/0", "t/-2", "t/0")
	s.assertEvents("refused a: malformed", "refused a t/-2: malformed", "granted a t/0 @101")
}

package sim

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func offsets(es []*entry) (list []int64) {
	for _, e := range es {
		list = append(list, e.offset)
	}
	return list
}

func TestSimulatedTopicReadsAndTruncatesAcrossMissingOffsets(t *testing.T) {
	l := virtualLog{first: 10, start: 10, next: 10}
	for range 3 {
		l.add(&entry{group: true})
	}
	l.skip(1000, &entry{}) // offsets 13 to 1012 belong to other groups
	l.add(&entry{group: true})
	assert.Equal(t, []int64{10, 11, 12, 1012, 1013}, offsets(l.entries))
	assert.Equal(t, int64(1014), l.end())

	assert.Equal(t, []int64{12, 1012}, offsets(l.read(12, 2)))
	assert.Equal(t, []int64{1012, 1013}, offsets(l.read(500, 9)))
	assert.Equal(t, []int64{11, 12}, offsets(l.between(11, 1000)))
	assert.Empty(t, l.read(1014, 5))
	assert.Equal(t, int64(1012), l.at(13).offset)
	assert.Nil(t, l.at(1014))
	assert.Equal(t, int64(12), l.below(1012).offset)
	assert.Nil(t, l.below(10))
	assert.Equal(t, int64(12), l.before(1012).offset, "before must return the group's last record")

	l.cut(1012)
	assert.Equal(t, int64(1012), l.end(), "other groups' records below the truncation must remain")
	assert.Equal(t, []int64{10, 11, 12, 1011}, offsets(l.entries))
	assert.False(t, l.at(1011).group)
	l.cut(1011)
	l.cut(500)
	assert.Equal(t, []int64{10, 11, 12, 499}, offsets(l.entries))
	l.cut(12)
	assert.Equal(t, []int64{10, 11}, offsets(l.entries), "no entry must be added if the offset just below has one")
	l.cut(10)
	assert.Equal(t, int64(10), l.end())
	assert.Empty(t, l.entries)
}

// Once the world state has forgotten a former member, a duplicate of that member's Join re-creates it.
// The re-created member must be evicted, and no worker may deliver under its leases.
func TestFormerMemberRecreatedByALateDuplicateJoinIsEvicted(t *testing.T) {
	var table Table
	for seed := uint64(1); seed <= 400 && table.Count[branchRows+int(resurrectedEvictedBranch)] == 0; seed++ {
		res := Run(Config{Schedule: Schedule{Seed: seed}.with(often1, int(skipFault)+1).with(often2, int(crashFault)+1).with(numFaults, 8)})
		assert.Nil(t, res.Violation, "%s", res.Schedule)
		table.Add(&res.Table)
	}
	assert.Positive(t, table.Count[branchRows+int(resurrectedBranch)])
	assert.Positive(t, table.Count[branchRows+int(resurrectedEvictedBranch)])
}

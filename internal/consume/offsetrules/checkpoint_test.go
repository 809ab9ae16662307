package offsetrules

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestExternalOffsetResetBelowACheckpointIsAppliedAsASeek(t *testing.T) {
	for name, test := range map[string]struct {
		facts Facts
		want  Action
	}{
		"no recorded offset":      {Facts{Progress: lease.NoProgress, Origin: Foreign, Committed: 5, CheckpointEnd: 6}, Adopt},
		"to the recorded offset":  {Facts{Progress: 5, Origin: Foreign, Committed: 5, CheckpointEnd: 6}, Adopt},
		"to the checkpoint":       {Facts{Progress: 5, Origin: Foreign, Committed: 5, CheckpointEnd: 5}, Resume},
		"our own commit":          {Facts{Progress: lease.NoProgress, Origin: Own, Committed: 5, CheckpointEnd: 6}, Resume},
		"another client's commit": {Facts{Progress: 5, Origin: Foreign, Committed: 5, CheckpointEnd: 6, Incumbent: true, Members: Subscribed}, Resume},
		"while the group ran":     {Facts{Progress: 5, Origin: Foreign, Committed: 5, CheckpointEnd: 6, Incumbent: true, Orphaned: true}, Resume},
		"after the Seek for it":   {Facts{Progress: 5, Origin: Foreign, Committed: 5, CheckpointEnd: 6, Sought: true}, Resume},
	} {
		start := Decide(test.facts)
		assert.Equal(t, test.want, start.Action, name)
		assert.EqualValues(t, 5, start.Offset, name)
	}
}

func TestFencingTokenIsParsedFromCommitMetadata(t *testing.T) {
	assert.EqualValues(t, int64(1<<61), TokenOf(Metadata(lease.TopicID{1}, 1<<61, "a token=3", "cluster")))
	assert.Zero(t, TokenOf("topic=x token=3"))
}

func TestCommitMetadataBoundsTheFencingTokensOfEarlierSeeks(t *testing.T) {
	plain := Metadata(lease.TopicID{1}, 9, "a cluster=b sought=3", "cluster")
	for metadata, want := range map[string]int64{
		"": 0, plain: 9, WithSeekBound(plain, 5): 5, WithSeekBound(plain, 5) + " later=1": 5, WithSeekBound(plain, 12): 9,
	} {
		assert.Equal(t, want, SeekBoundOf(metadata), metadata)
	}
	assert.Equal(t, DeletedTopic, OriginOf(0, WithSeekBound(plain, 5), lease.TopicID{2}, "cluster"))
}

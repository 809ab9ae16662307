package offsetrules

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// In the case names, a stray is another Kafka client that joins or commits under the group's ID.
func TestStartOffsetIsChosenFromTheCoordinationTopicKafkaOrTheStartPolicy(t *testing.T) {
	const none = lease.NoProgress
	resume := func(offset int64) Start { return Start{Resume, offset, -1, false} }
	adopt := func(offset int64) Start { return Start{Adopt, offset, -1, false} }
	policy, ignored := Start{UsePolicy, none, -1, false}, Start{Resume, 50, -1, true}
	member, commit := &extension.Stray{Offset: 80, Member: true}, &extension.Stray{Offset: 80}
	silent := &extension.Stray{Offset: -1, Member: true}
	for name, test := range map[string]struct {
		facts Facts
		want  Start
	}{
		"new group":                  {Facts{Progress: none}, policy},
		"Kafka's offset expired":     {Facts{Progress: 50}, resume(50)},
		"both agree":                 {Facts{Progress: 50, Origin: Own, Committed: 50, LeaderEpoch: 3}, Start{Resume, 50, 3, false}},
		"Kafka is behind":            {Facts{Progress: 50, Origin: Own, Committed: 40, LeaderEpoch: 3}, resume(50)},
		"Kafka is ahead":             {Facts{Progress: 50, Origin: Own, Committed: 60}, resume(50)},
		"coordination topic expired": {Facts{Progress: none, Origin: Own, Committed: 40, LeaderEpoch: 3}, Start{Resume, 40, 3, false}},
		"topic re-created":           {Facts{Progress: none, Origin: DeletedTopic, Committed: 40}, policy},
		"migration":                  {Facts{Progress: none, Origin: Foreign, Committed: 40, LeaderEpoch: 3}, resume(40)},
		"failover":                   {Facts{Progress: none, Origin: Mirrored, Committed: 40, LeaderEpoch: 3}, resume(40)},
		"failback":                   {Facts{Progress: 50, Origin: Mirrored, Committed: 90}, adopt(90)},
		"reset":                      {Facts{Progress: 50, Origin: Foreign, Committed: 90, Incumbent: true}, adopt(90)},
		"reset to the same offset":   {Facts{Progress: 50, Origin: Foreign, Committed: 50}, resume(50)},
		"the same with ranges":       {Facts{Progress: 50, HasRanges: true, Origin: Foreign, Committed: 50}, adopt(50)},
		"ranges after a Seek":        {Facts{Progress: 50, HasRanges: true, Sought: true, Origin: Foreign, Committed: 50}, resume(50)},
		"Seek after a reset":         {Facts{Progress: 50, Sought: true, Origin: Foreign, Committed: 90}, resume(50)},

		"old group is running":     {Facts{Progress: none, Members: Subscribed}, Start{StandBy, none, -1, false}},
		"old group is rebalancing": {Facts{Progress: 50, Members: Rebalancing}, Start{StandBy, 50, -1, false}},
		"old group rebalances after it left the topic": {
			Facts{Progress: none, Incumbent: true, Members: Rebalancing, Origin: Foreign, Committed: 40}, resume(40)},

		"stray is present":          {Facts{Progress: 50, Incumbent: true, Members: Subscribed, Origin: Foreign, Committed: 90}, ignored},
		"stray is rebalancing":      {Facts{Progress: 50, Incumbent: true, Members: Rebalancing, Origin: Foreign, Committed: 90}, ignored},
		"stray on a new partition":  {Facts{Progress: none, Stray: silent, Origin: Foreign, Committed: 80}, Start{UsePolicy, none, -1, true}},
		"the end would skip more":   {Facts{Progress: none, Stray: silent, Origin: Foreign, Committed: 80, AtEnd: true}, resume(80)},
		"migration, second attempt": {Facts{Progress: none, Stray: commit, Origin: Foreign, Committed: 80}, resume(80)},
		"group kept running":        {Facts{Progress: 50, Incumbent: true, Orphaned: true, Origin: Foreign, Committed: 90}, ignored},
		"standby worker crashed":    {Facts{Progress: 50, Orphaned: true, Origin: Foreign, Committed: 90}, adopt(90)},
		"recorded commit":           {Facts{Progress: 50, Stray: commit, Origin: Foreign, Committed: 80}, ignored},
		"reset after that":          {Facts{Progress: 50, Stray: commit, Origin: Foreign, Committed: 90}, adopt(90)},
		"stray committed again":     {Facts{Progress: 50, Stray: member, Origin: Foreign, Committed: 90, LeaderEpoch: -1}, ignored},
		"reset below the stray":     {Facts{Progress: 50, Stray: member, Origin: Foreign, Committed: 70}, adopt(70)},
		"stray's first commit":      {Facts{Progress: 50, Stray: silent, Origin: Foreign, Committed: 45}, ignored},
		"reset backwards":           {Facts{Progress: 50, Stray: silent, Origin: Foreign, Committed: 45, LeaderEpoch: -1}, adopt(45)},
	} {
		assert.Equal(t, test.want, Decide(test.facts), name)
	}
}

func TestCommitMetadataIdentifiesForeignMirroredAndDeletedTopicOffsets(t *testing.T) {
	id, other, unknown := lease.TopicID{1}, lease.TopicID{2}, lease.TopicID{}
	released := "marshal topic=" + id.String() + " token=7 client=w"
	assert.True(t, strings.HasPrefix(Metadata(id, 7, "w", "east"), released))
	assert.Equal(t, None, OriginOf(-1, "", id, "east"))
	for _, test := range []struct {
		metadata string
		topicID  lease.TopicID
		want     Origin
	}{
		{"", id, Foreign},
		{released, id, Own},
		{released, other, DeletedTopic},
		{Metadata(id, 7, "w", "east"), other, DeletedTopic},
		{Metadata(id, 7, "w", "east") + " later=field", other, DeletedTopic},
		{Metadata(id, 7, "w cluster=west", ""), other, DeletedTopic},
		{Metadata(id, 7, "w", "west"), other, Mirrored},
		{Metadata(id, 7, "w", "west"), id, Own},
		{Metadata(unknown, 7, "w", "west"), unknown, Mirrored},
		{Metadata(unknown, 7, "w", "east"), id, Own},
		{Metadata(id, 7, "w", "east"), unknown, Own},
	} {
		assert.Equal(t, test.want, OriginOf(5, test.metadata, test.topicID, "east"), "%s on %v", test.metadata, test.topicID)
	}
}

func TestInitialPartitionCountFollowsFromCommittedOffsets(t *testing.T) {
	assert.EqualValues(t, 3, InitialPartitions([]Origin{None, Foreign, None}))
	assert.EqualValues(t, 2, InitialPartitions([]Origin{Own, Foreign, None}))
	assert.EqualValues(t, 1, InitialPartitions([]Origin{Mirrored, None}))
	assert.Zero(t, InitialPartitions([]Origin{DeletedTopic, None}))
}

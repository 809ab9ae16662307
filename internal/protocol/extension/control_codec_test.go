package extension

import (
	"math"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestOperatorCommandsRoundTripAndInvalidOnesAreRejected(t *testing.T) {
	text := func(n int) string { return strings.Repeat("x", n) }
	for i, c := range []struct{ valid, invalid Control }{
		{Control{Kind: Pause, Key: key}, Control{Kind: Pause - 1, Key: key}},
		{Control{Kind: Skip, Key: key, TopicID: topicID}, Control{Kind: Skip + 1, Key: key}},
		{Control{Kind: Pause, Key: key, By: text(256)}, Control{Kind: Pause, Key: key, By: text(257)}},
		{Control{Kind: Drain, Client: text(lease.MaxLabel)}, Control{Kind: Drain, Client: text(lease.MaxLabel + 1)}},
		{Control{Kind: Undrain, Client: "c"}, Control{Kind: Undrain, Key: key}},
		{Control{Kind: Resume, Key: lease.Key{Topic: text(lease.MaxTopicName)}}, Control{Kind: Resume, Key: lease.Key{Topic: text(lease.MaxTopicName + 1)}}},
		{Control{Kind: Pause, Key: wholeTopic}, Control{Kind: Pause, Key: lease.Key{Topic: "t", Partition: -2}}},
		{Control{Kind: Skip, Key: key}, Control{Kind: Skip, Key: key, Offset: -1}},
		{Control{Kind: Skip, Key: key, Offset: math.MaxInt64 - 1}, Control{Kind: Skip, Key: key, Offset: math.MaxInt64}},
	} {
		parsed, ok := ParseControl(&lease.Record{Kind: lease.KindDirective, Directive: c.valid.Directive()})
		assert.True(t, ok, "case %d", i)
		assert.Equal(t, c.valid, parsed, "case %d", i)
		assert.Error(t, c.invalid.Validate(), "case %d", i)
		_, ok = ParseControl(&lease.Record{Kind: lease.KindHeartbeat, Directive: c.valid.Directive()})
		assert.False(t, ok, "case %d", i)
	}
}

func TestEachOperatorCommandHasItsName(t *testing.T) {
	for kind, want := range map[lease.DirectiveKind]string{
		Pause - 1: "unknown", Pause: "pause", Resume: "resume", Drain: "drain", Undrain: "undrain", Skip: "skip", Acknowledge: "unknown",
	} {
		assert.Equal(t, want, Control{Kind: kind}.Verb())
	}
}

func TestStoredOperatorCommandsMayReachTheirSizeLimitExactly(t *testing.T) {
	c := Control{Kind: Drain, Key: lease.Key{Topic: "t"}, Client: "cc", By: "byby", Reason: "reasoned"}
	controls := Controls{size: 2<<20 - 64 - 15}
	assert.True(t, controls.Fits(c))
	controls.size++
	assert.False(t, controls.Fits(c))
}

func TestHasControlsDetectsTheOperatorCommandSectionOfASnapshot(t *testing.T) {
	for checkpoint, want := range map[string]bool{
		"": false, "\x01\x01\x04": false, "\x04\x00": true, "\x04\x00\x63\x01x": true, "\x04\x00\x63\x02x": false, new(State).Checkpoint(): true,
	} {
		assert.Equal(t, want, HasControls(checkpoint), "%q", checkpoint)
	}
}

// A snapshot by a release below feature level 4 would lose operator commands. NeedsCheckpoint must
// report those commands, and also the Join of a member at level 4.
func TestOperatorCommandsNeedSnapshotsThatIncludeExtensionState(t *testing.T) {
	needs := func(kind lease.Kind, level uint8, directive lease.DirectiveKind) bool {
		return NeedsCheckpoint(&lease.Record{Kind: kind, Join: lease.Join{MaxVersion: level}, Directive: lease.Directive{Kind: directive}})
	}
	assert.True(t, needs(lease.KindJoin, 4, 0))
	assert.False(t, needs(lease.KindJoin, 3, Pause))
	assert.True(t, needs(lease.KindDirective, 0, Pause))
	assert.False(t, needs(lease.KindDirective, 4, Pause-1))
}

// The offsets of the commands must increase, and must not be beyond the group's last record.
func TestLoadingASnapshotIgnoresOperatorCommandsWithInvalidOffsets(t *testing.T) {
	g := newGroup() // its last record is at offset 2
	drain := func(client string, at int64) Control { return Control{Kind: Drain, Client: client, At: at} }
	list := []Control{drain("a", 1), drain("b", 1), drain("c", 2), drain("d", 1)}
	section := appendControls(appendControls(nil, list), append(list, drain("e", 3)))
	s := Restore(g.world, string(appendBytes([]byte{sectionControls}, section)))
	want := []Control{list[0], list[2]}
	require.Equal(t, want, s.Controls().Standing())
	assert.Equal(t, want, s.Controls().Recent())
}

package diagnose

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/window"
)

// verdict is what a rule has decided.
type verdict struct {
	Severity string
	Code     Code
	Case     Case
	Verb     Verb
}

func verdicts(found []*Finding) (all []verdict) {
	for _, f := range found {
		all = append(all, verdict{f.Severity, f.Code, f.Case, f.Action.Verb})
	}
	return all
}

func only(severity string, code Code, c Case, verb Verb) []verdict {
	return []verdict{{severity, code, c, verb}}
}

func TestManualListsExactlyTheCodes(t *testing.T) {
	matches := func(path, from, to, pattern string) (names []string) {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		_, part, _ := strings.Cut(string(text), from)
		part, _, _ = strings.Cut(part, to)
		for _, cell := range regexp.MustCompile(pattern).FindAllStringSubmatch(part, -1) {
			names = append(names, regexp.MustCompile(`[a-z_]+`).FindAllString(cell[1], -1)...)
		}
		require.NotEmpty(t, names, path)
		return names
	}
	assert.ElementsMatch(t, matches("codes.go", "var (", "\n)", `Code\{(".*")\}`),
		matches("../../../docs/operations.md", "\n## What the codes mean", "\n## ", "(?m)^\\| (`[^|]*)"))
}

func TestTotalLagIsUnknownIfAPartitionsOffsetIsUnknown(t *testing.T) {
	for _, c := range []struct{ next, end, wantEnd, wantLag int64 }{{3, 10, 30, 23}, {12, 10, 30, 16}, {-1, 10, 30, -1}, {3, -1, -1, -1}} {
		end, lag := Total([]Partition{{Next: c.next, End: c.end}, {Next: 4, End: 20}})
		assert.Equal(t, [2]int64{c.wantEnd, c.wantLag}, [2]int64{end, lag}, "%+v", c)
	}
}

func TestFindingsOfMembersAndOwners(t *testing.T) {
	plain := lease.Interest{}
	for name, c := range map[string]struct {
		build func(*groupBuilder)
		want  []verdict
	}{
		"healthy":          {func(s *groupBuilder) { s.Owner() }, nil},
		"no member":        {func(s *groupBuilder) {}, only(Error, NoWorkers, Plain, 0)},
		"another topic":    {func(s *groupBuilder) { s.Join("a", subscription("x", 1), lease.Key{Topic: "x"}) }, only(Warning, NoSubscriber, Plain, 0)},
		"a missing topic":  {func(s *groupBuilder) { s.Join("a", subscription("orders", 0), lease.Key{Topic: "x"}) }, only(Error, TopicMissing, Plain, 0)},
		"a new partition":  {func(s *groupBuilder) { s.Owner(); s.Key.Partition = 2 }, only(Info, PartitionUnknown, Plain, 0)},
		"a free partition": {func(s *groupBuilder) { s.Join("a", plain, second) }, only(Warning, ClaimPending, Plain, 0)},
		"MaximumClaims":    {func(s *groupBuilder) { s.Join("a", lease.Interest{Max: 1}, second) }, only(Error, MaximumClaims, Plain, 0)},
		"a silent owner":   {func(s *groupBuilder) { s.Owner(); s.Wait(6) }, only(Warning, OwnerSilent, Plain, 0)},
		"a dead owner":     {func(s *groupBuilder) { s.Owner(); s.Wait(11) }, only(Error, OwnerDead, Plain, 0)},
		"a restart":        {func(s *groupBuilder) { s.Owner(); s.Join("a", plain) }, only(Warning, AwaitingLease, Restarted, 0)},
		"one ID, twice":    {func(s *groupBuilder) { a := s.Owner(); s.Join("a", plain); s.Heartbeat(a, 0) }, only(Error, DuplicateClient, Plain, 0)},
		"mixed claims":     {func(s *groupBuilder) { s.Owner(); s.Join("b", lease.Interest{Whole: true}) }, only(Error, MixedClaims, Plain, 0)},
		"a newcomer":       {func(s *groupBuilder) { s.Owner(); s.Join("b", plain) }, only(Info, IdleMember, AwaitsHandover, 0)},
		"no topic":         {func(s *groupBuilder) { s.Owner(); s.Join("b", subscription("x", 0)) }, only(Info, IdleMember, NoTopic, 0)},
		"a pause":          {func(s *groupBuilder) { s.Owner(); s.Late = true; s.Pause(whole) }, only(Info, Paused, Plain, Resume)},
		"a drain":          {func(s *groupBuilder) { s.Owner(); s.Drain() }, only(Info, Drained, Plain, Undrain)},
		"a skipped message": {func(s *groupBuilder) {
			s.Publish(s.Owner(), extension.Condition{Kind: extension.ConditionRetrying})
			s.Direct(extension.Control{Kind: extension.Skip, Key: first, Offset: 7, By: "ops"}.Directive())
		}, nil},
		"late, and passed back": {func(s *groupBuilder) {
			s.Late = true
			s.Publish(s.Owner(), extension.Condition{Kind: extension.ConditionPassedBack})
		}, []verdict{{Warning, Behind, Plain, 0}, {Warning, PassedBack, Plain, 0}}},
	} {
		s := newBuilder()
		c.build(s)
		assert.Equal(t, c.want, verdicts(s.group().All([]Partition{s.Partition}, nil)), name)
	}
}

func TestEveryKindOfConditionHasAFinding(t *testing.T) {
	for kind := extension.ConditionKind(1); kind.String() != ""; kind++ {
		s := newBuilder()
		s.Publish(s.Owner(), extension.Condition{Kind: kind})
		found := s.group().One(s.Partition, "a", nil)
		require.Len(t, found, 1, kind)
		assert.NotZero(t, found[0].Code, kind)
	}
}

func TestCrashLoopIsFoundOnlyAfterRepeatedRecentCrashes(t *testing.T) {
	suspects, alone := extension.CrashReport{Running: window.Range{From: 8, To: 16}}, extension.CrashReport{Alone: true, Offset: 9}
	for name, c := range map[string]struct {
		build func(*groupBuilder)
		want  string // the severity and the offset
	}{
		"one crash":     {func(s *groupBuilder) {}, ""},
		"caught up":     {func(s *groupBuilder) { s.Crash(); s.End = 5 }, ""},
		"long ago":      {func(s *groupBuilder) { s.Crash(); s.Wait(time.Hour / time.Second) }, ""},
		"no MaxCrashes": {func(s *groupBuilder) { s.Crash() }, "error 5"},
		"suspects":      {func(s *groupBuilder) { s.Crash(suspects) }, "warning 5"},
		"blamed":        {func(s *groupBuilder) { s.Crash(suspects); s.Crash(alone) }, "warning 9"},
	} {
		s, got := newBuilder(), ""
		s.Crash()
		c.build(s)
		s.Owner()
		for _, f := range s.group().One(s.Partition, "a", nil) {
			assert.Equal(t, CrashLoop, f.Code, name)
			got += fmt.Sprint(f.Severity, " ", f.Offset)
		}
		assert.Equal(t, c.want, got, name)
	}
}

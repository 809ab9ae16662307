package control

import (
	"fmt"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// OldMembers returns the running members below extension.MinLevel. A group can neither refuse nor evict them,
// so an operator must stop them. Commands do not count, because they leave by themselves.
//
// A member that was killed stays alive until its eviction. One therefore counts only if it has written since the
// first supported member joined, and if the caller's own evidence says that it is running.
func OldMembers(w *lease.World, running func(*lease.Instance) bool) (old []*lease.Instance) {
	if w.WireVersion() >= extension.MinLevel { // the lowest level of an alive member
		return nil
	}
	var upgraded int64
	for in := range w.Instances() { // oldest first
		switch {
		case in.Status != lease.Alive, IsCommand(in.Client):
		case in.MaxVersion < extension.MinLevel:
			old = append(old, in)
		case upgraded == 0:
			upgraded = in.FirstJoin
		}
	}
	return slices.DeleteFunc(old, func(in *lease.Instance) bool { return in.Renewed < upgraded || !running(in) })
}

// DescribeOldMember returns the report about a member that OldMembers has returned.
func DescribeOldMember(in *lease.Instance) string {
	return fmt.Sprintf("member %s runs Marshal 0.3.0 or earlier, which is too old to share a group with newer workers: it can disturb "+
		"the balance and leave co-partitioned topics unread; stop it, and upgrade it before it starts again", in.Name())
}

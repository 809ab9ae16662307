package control

import (
	"fmt"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// OldMembers returns the members below extension.MinLevel. A group can neither refuse nor evict them, so an
// operator must stop them. It leaves out commands, which leave by themselves. It also leaves out a member
// that has written nothing since the first supported one joined, because it may have been killed for the upgrade.
func OldMembers(w *lease.World) (old []*lease.Instance) {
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
	return slices.DeleteFunc(old, func(in *lease.Instance) bool { return in.Renewed < upgraded })
}

// DescribeOldMember returns the report about a member that OldMembers has returned.
func DescribeOldMember(in *lease.Instance) string {
	return fmt.Sprintf("member %s runs Marshal 0.3.0 or earlier, which is too old for this group: it can disturb the balance "+
		"and leave co-partitioned topics unread; stop it, and upgrade it before it starts again", in.Name())
}

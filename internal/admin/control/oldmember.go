package control

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// OldMembers returns the running members below extension.MinLevel. A group can neither refuse nor evict them,
// so an operator must stop them.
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
		case !isAliveWorker(in):
		case in.MaxVersion < extension.MinLevel:
			old = append(old, in)
		case upgraded == 0:
			upgraded = in.FirstJoin
		}
	}
	return slices.DeleteFunc(old, func(in *lease.Instance) bool { return in.Renewed < upgraded || !running(in) })
}

// isAliveWorker reports whether a member's feature level matters. A command's does not, because it leaves by itself.
func isAliveWorker(in *lease.Instance) bool { return in.Status == lease.Alive && !IsCommand(in.Client) }

// checkLevels refuses a command if a running worker is below extension.MinLevel, and returns the client IDs of
// those workers. Unlike OldMembers, it counts one that may have been killed until its lease has expired.
func checkLevels(w *lease.World, verb string, now time.Time) (clients []string, err error) {
	var old []lease.InstanceID
	for in := range w.Instances() {
		if isAliveWorker(in) && in.MaxVersion < extension.MinLevel && !hasExpired(in, now) {
			old = append(old, in.ID)
		}
	}
	if len(old) == 0 {
		return nil, nil
	}
	article := "a"
	if verb == "undrain" {
		article = "an"
	}
	clients = clientsOf(w, old)
	return clients, fmt.Errorf("marshal: %w %s %s: %s; nothing was changed. Upgrade or stop those workers",
		sentinel.ErrMemberTooOld, article, verb, lease.Printable(strings.Join(clients, ", ")))
}

// DescribeOldMember returns the report about a member that OldMembers has returned.
func DescribeOldMember(in *lease.Instance) string {
	return fmt.Sprintf("member %s runs Marshal 0.3.0 or earlier, which is too old to share a group with newer workers: it can disturb "+
		"the balance and leave co-partitioned topics unread; stop it, and upgrade it before it starts again", in.Name())
}

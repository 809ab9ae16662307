package control

import (
	"fmt"
	"os"
	"os/user"

	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// OperatorName returns user@host, as far as they are known.
func OperatorName() string {
	name := "unknown"
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	if host, err := os.Hostname(); err == nil {
		name += "@" + host
	}
	return name[:min(len(name), extension.MaxAuthor)]
}

// DescribeViolation describes a member that is too old to obey a standing command.
func DescribeViolation(w *lease.World, v extension.Violation) string {
	byTopic := map[string][]int32{}
	for _, k := range v.Keys {
		byTopic[k.Topic] = append(byTopic[k.Topic], k.Partition)
	}
	what := "a pause or skip of " + problems.Printable(problems.PartitionNames(byTopic))
	switch {
	case v.Keys == nil:
		what = "a drain is"
	case v.Drain:
		what = "a drain and " + what + " are"
	default:
		what += " is"
	}
	return fmt.Sprintf("%s not enforced: member %s (%v) is too old to obey; upgrade or stop it",
		what, problems.Printable(w.Instance(v.Instance).Client), v.Instance)
}

package audit

import (
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// describeInterruptions returns the text that follows the author of a ReportInterruptions directive.
func describeInterruptions(d *lease.Directive) string {
	partitions, interrupted := extension.DecodeInterruptions(d.Body)
	var names []string
	for _, id := range partitions[:min(len(partitions), maxListed)] {
		names = append(names, keyName(lease.Key{Topic: d.Key.Topic, Partition: id}))
	}
	if interrupted {
		return " gives up on messages in flight of " + list(names, len(partitions))
	}
	return " resumes delivery after an interruption of " + list(names, len(partitions))
}

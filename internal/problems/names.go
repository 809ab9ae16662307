package problems

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// PartitionNames formats partitions for a log line, as in "orders [0 2], paid (whole)".
func PartitionNames(byTopic map[string][]int32) string {
	var text []string
	for _, topic := range slices.Sorted(maps.Keys(byTopic)) {
		ps := byTopic[topic]
		slices.Sort(ps)
		switch {
		case ps[0] == lease.WholeTopic:
			text = append(text, topic+" (whole)")
		case len(ps) > 20:
			text = append(text, fmt.Sprintf("%s [%d partitions]", topic, len(ps)))
		default:
			text = append(text, fmt.Sprint(topic, " ", ps))
		}
	}
	if len(text) == 0 {
		return "nothing"
	}
	return strings.Join(text, ", ")
}

// KeyName formats a key, as in "orders/2" or "orders (whole)".
func KeyName(k lease.Key) string {
	if k.Partition == lease.WholeTopic {
		return lease.Printable(k.Topic) + " (whole)"
	}
	return fmt.Sprintf("%s/%d", lease.Printable(k.Topic), k.Partition)
}

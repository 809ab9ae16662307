package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/typed"
)

// devTopics holds the partition count of each data topic of an embedded broker.
type devTopics map[string]int32

func builtinTopics() devTopics {
	return devTopics{devTopic: devPartitions, devTopic + ".dlq": 1, "invoices": devPartitions}
}

// add adds the topics in the value of dev's -topic. A topic that is named without a count keeps
// the count that it has.
func (t devTopics) add(list string) error {
	items := typed.Split(list)
	if len(items) == 0 {
		return usagef("-topic needs a value, such as payments or payments:3")
	}
	given := devTopics{} // 0 if no item has a count
	for _, item := range items {
		name, count, err := parseDevTopic(item)
		if err != nil {
			return err
		}
		if earlier := given[name]; earlier != 0 && count != 0 && earlier != count {
			return usagef("-topic %s was given with %d and with %d partitions; choose one", name, earlier, count)
		}
		given[name] = cmp.Or(count, given[name])
	}
	total := 0
	for _, name := range slices.Sorted(maps.Keys(given)) {
		for other := range t {
			if other != name && strings.ReplaceAll(other, ".", "_") == strings.ReplaceAll(name, ".", "_") {
				return usagef("-topic %s collides with topic %s: Kafka refuses names that differ only in dots and underscores", name, other)
			}
		}
		t[name] = cmp.Or(given[name], t[name], devPartitions)
		if total += int(t[name]); total > devMaxPartitions {
			return usagef("-topic names more than %d partitions in all; use fewer, because each keeps up to %d MiB in memory",
				devMaxPartitions, devRetentionBytes>>20)
		}
	}
	return nil
}

// parseDevTopic reads name[:partitions]. The count is 0 if it is left out.
func parseDevTopic(item string) (string, int32, error) {
	name, count, hasCount := strings.Cut(item, ":")
	switch {
	case !isTopicName(name):
		return "", 0, usagef("-topic %q: use name or name:partitions; a name has 1 to 249 letters, digits, dots, underscores and dashes, "+
			"and is not one or two dots", item)
	case name == marshal.MarshalTopic:
		return "", 0, usagef("-topic %s: the coordination topic is always created, with its own settings; leave it out", item)
	case name == "__consumer_offsets" || name == "__transaction_state":
		return "", 0, usagef("-topic %s: that name belongs to one of Kafka's internal topics; leave it out", item)
	case !hasCount && strings.Trim(name, "0123456789") == "": // as in "payments,3"
		return "", 0, usagef("-topic: %s could be a partition count or a name; write payments:%[1]s for a count, or %[1]s:%d for a name",
			name, devPartitions)
	case !hasCount:
		return name, 0, nil
	}
	n, err := strconv.ParseInt(count, 10, 32)
	if err != nil || n < 1 || n > devMaxPartitions {
		return "", 0, usagef("-topic %q: the partition count after the colon must be a number from 1 to %d", item, devMaxPartitions)
	}
	return name, int32(n), nil
}

// String lists the topics in the syntax of -topic.
func (t devTopics) String() string {
	var items []string
	for _, name := range slices.Sorted(maps.Keys(t)) {
		items = append(items, fmt.Sprintf("%s:%d", name, t[name]))
	}
	return strings.Join(items, ", ")
}

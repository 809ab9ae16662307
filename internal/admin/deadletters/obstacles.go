package deadletters

import (
	"fmt"
	"maps"
	"slices"

	"github.com/kafka-marshal/marshal/internal/admin/control"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Obstacles says what holds up a dead-letter replay, in one sentence for each cause.
func Obstacles(p control.ReplayProgress) (notes []string) {
	byCause := map[string]map[string][]int32{}
	for _, w := range p.Waiting {
		var cause string
		switch {
		case w.Paused:
			cause = "the end of a pause"
		case w.Client == "":
			cause = "an owner"
		default:
			continue
		}
		if byCause[cause] == nil {
			byCause[cause] = map[string][]int32{}
		}
		byCause[cause][w.Key.Topic] = append(byCause[cause][w.Key.Topic], w.Key.Partition)
	}
	for _, cause := range slices.Sorted(maps.Keys(byCause)) {
		notes = append(notes, fmt.Sprintf("The messages of %s wait for %s.", problems.PartitionNames(byCause[cause]), cause))
	}
	for _, client := range p.Refusers {
		notes = append(notes, lease.Printable(client)+" refused to replay, because it does not use Run.")
	}
	return notes
}

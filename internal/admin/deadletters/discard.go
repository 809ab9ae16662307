package deadletters

import (
	"context"

	"github.com/kafka-marshal/marshal/internal/admin/control"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Discards is the dead letters that one discard selects.
type Discards struct {
	Records   []*extension.Discard
	Selected  int
	Replaying int // selected, but not in Records, because their owners deliver them in any case
}

// Discards selects waiting dead letters. Its memory depends on how scattered they are, not on their number.
func (b *Backlog) Discards(ctx context.Context, match func(Waiting) bool, by, reason string) (Discards, error) {
	var d Discards
	var last *extension.Discard
	var previous extension.Letter // that is waiting
	ranges, recreated := 0, map[lease.Key]int64{}
	err := b.Read(ctx, func(w Waiting) bool {
		key := lease.Key{Topic: w.Letter.Topic, Partition: w.Letter.Partition}
		if recreated[key] == 0 && b.Marks.Contradicts(w.Letter) {
			recreated[key] = w.Letter.Timestamp
		}
		// The gap includes the dead letters that are done, so that they do not split a range.
		if w.Letter.Gap = w.Letter.Offset; previous.Topic == key.Topic && previous.Partition == key.Partition {
			w.Letter.Gap -= previous.Offset + 1
		}
		if previous = w.Letter; !match(w) {
			return true
		}
		if d.Selected++; b.Requested[w.Letter.ID()] {
			d.Replaying++
			return true
		}
		if last == nil || last.Key != key || !last.Add(w.Letter) {
			if last != nil {
				ranges += len(last.Ranges)
			}
			last = &extension.Discard{Key: key, TopicID: w.Letter.TopicID, By: by, Reason: reason}
			last.Add(w.Letter)
			d.Records = append(d.Records, last)
		}
		return ranges <= extension.MaxDoneRanges
	})
	if err == nil && ranges > extension.MaxDoneRanges {
		err = control.ErrScattered
	}
	if err != nil {
		return Discards{}, err
	}
	for _, r := range d.Records {
		r.Recreated = recreated[r.Key]
	}
	return d, nil
}

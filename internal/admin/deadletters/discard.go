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
	var previous extension.Letter           // that is waiting
	ranges, newest := 0, map[string]int64{} // newest is a timestamp for each topic
	survey := surveyOf(ctx)
	err := b.Read(ctx, func(w Waiting) bool {
		key := lease.Key{Topic: w.Letter.Topic, Partition: w.Letter.Partition}
		newest[key.Topic] = max(newest[key.Topic], w.Letter.Timestamp)
		// The gap includes the dead letters that are done, so that they do not split a range.
		if w.Letter.Gap = w.Letter.Offset; previous.Topic == key.Topic && previous.Partition == key.Partition {
			w.Letter.Gap -= previous.Offset + 1
		}
		previous = w.Letter
		selected := match(w)
		replaying := selected && b.Requested.Pending(w.Letter)
		survey.add(w, selected && !replaying)
		if !selected {
			return true
		}
		d.Selected++
		if replaying {
			d.Replaying++
			return true
		}
		if last == nil || last.Key != key || !last.Add(w.Letter) {
			if last != nil {
				ranges += len(last.Ranges)
			}
			last = &extension.Discard{Key: key, By: by, Reason: reason}
			last.Add(w.Letter)
			d.Records = append(d.Records, last)
		}
		return ranges <= extension.MaxDoneRanges
	})
	if err == nil && ranges > extension.MaxDoneRanges {
		err = control.ErrScattered
	}
	var ids map[string]lease.TopicID
	if err == nil && len(d.Records) > 0 {
		ids, err = b.markIDs(ctx)
	}
	if err != nil {
		return Discards{}, err
	}
	for _, r := range d.Records {
		// The request of a concurrent replay may name the same dead letters and newer ones. Under a zero ID, that
		// would look like a re-creation, which drops all marks of the topic.
		if r.TopicID = ids[r.Key.Topic]; r.TopicID.IsZero() {
			r.Newest = newest[r.Key.Topic]
		}
	}
	return d, nil
}

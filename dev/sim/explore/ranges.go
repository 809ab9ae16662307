package explore

import (
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/window"
)

// dataTopicID returns the topic ID that workers report. Finished ranges need a known one.
func (c *Config) dataTopicID() lease.TopicID {
	if c.Ranges {
		return lease.TopicID{0xda}
	}
	return lease.TopicID{}
}

// unfinishedFrom returns the lowest offset at or above offset that was not finished out of order.
func (r *claim) unfinishedFrom(offset int64) int64 {
	for r.finishedAhead&(1<<offset) != 0 {
		offset++
	}
	return offset
}

// ranges encodes the offsets finished out of order, as the library does.
func (r *claim) ranges() string {
	w := window.New(r.done, 8)
	for o := r.done; r.finishedAhead>>o != 0; o++ {
		w.Add(o)
		if r.finishedAhead&(1<<o) != 0 {
			w.Done(o)
		}
	}
	return extension.EncodeRanges(0, w.Finished())
}

// recorded returns one bit for each offset that a new owner of k would skip, because it is in a
// recorded finished range.
func (sp *space) recorded(log *history.Log, k lease.Key) (offsets uint8) {
	_, ranges := extension.DecodeRanges(log.Extension().Finished(k, sp.cfg.dataTopicID()))
	for _, r := range ranges {
		offsets |= 1<<r.To - 1<<r.From
	}
	return offsets
}

// checkRanges checks that the recorded finished ranges hold only messages that were finished since the
// latest Seek (invariant S4).
func (sp *space) checkRanges(s *state) string {
	for i, k := range sp.cfg.Keys {
		if sp.recorded(sp.nodes[s.tip].log(), k)&^s.finished[i] != 0 {
			return "S4: the finished ranges of " + keyName(k) + " include a message that is not finished"
		}
	}
	return ""
}

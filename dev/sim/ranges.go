package sim

import (
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
	"github.com/kafka-marshal/marshal/internal/window"
)

// tracksRanges reports whether the workers of this run record finished ranges.
func (s *simulation) tracksRanges() bool { return s.cfg.Seed%2 == 1 }

func (s *simulation) newWindow(position int64) *window.Window {
	w := window.New(position, s.maxInFlight)
	if s.tracksRanges() {
		w.LimitPending()
	}
	return w
}

// position returns the committed offset and finished ranges that an agent reports for a partition.
func (s *simulation) position(c *claim, r *partitionReader) member.Position {
	p := member.Position{Key: r.part.key, TopicID: r.topicID, Epoch: c.epoch, Next: r.win.Position(), Reached: 1}
	if s.tracksRanges() {
		p.Finished = extension.EncodeRanges(0, r.win.Finished())
	}
	return p
}

// inherit gives a new owner the recorded finished ranges, and checks that each of their offsets was
// finished after the latest Seek (invariant S4). checkOffsetChange checks them again when the committed
// offset passes them.
func (a *agent) inherit(c *claim, r *partitionReader) {
	s := a.sim
	_, ranges := extension.DecodeRanges(a.p.log.Extension().Finished(r.part.key, r.topicID))
	r.win.Inherit(ranges)
	if s.historyLost || c.epoch < r.part.lastSeek { // the agent may have read lost records, or has yet to read the Seek
		return
	}
	for _, finished := range ranges {
		s.table.branch(rangesBranch)
		for o := finished.From; o < finished.To; o++ {
			if finishedEpoch := r.part.finished(r.topicID).finishedEpoch(o); finishedEpoch < r.part.lastSeek {
				s.fail("S4", "%s skips offset %d of %s, which is unfinished (last finished under epoch %d, Seek at %d)",
					a.name, o, keyString(r.part.key), finishedEpoch, r.part.lastSeek)
				return
			}
		}
	}
}

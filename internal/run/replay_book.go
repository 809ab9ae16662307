package run

import (
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// maxReplayed is the most unfinished messages of dead-letter replays in a partition. Reading
// resumes at half of that.
const maxReplayed = 1024

// replayBook keeps the records of a partition's replay requests under one claim.
type replayBook struct {
	requests []*replayRequest         // oldest first
	late     []extension.ReplayResult // that a cancellation may have overtaken; see extension.MarkOvertaken
	reading  bool                     // Runner.readReplay is running

	room, sharedRoom chan struct{} // signalled when messages falls; the second is Runner.replayRoom

	messages, bytes int       // read, and without an outcome
	reserved        int       // further bytes, for an oversized message that is being read
	refused         oversized // the last message that a read had no room for, unless a later one has fitted
}

// oversized is a message that exceeds the room of its partition. The zero value is none.
type oversized struct {
	offset int64
	bytes  int
}

// exceeds reports whether the message at an offset is known to need more than some room.
func (o oversized) exceeds(offset int64, room int) bool { return o.offset == offset && o.bytes > room }

// replayRequest is a request with what this owner knows of it.
type replayRequest struct {
	*extension.ReplayRequest                           // the version that was last compared with outcomes
	asked                    *extension.ReplayRequest  // the first version, which may be read without the lock
	received                 time.Time                 // likewise
	outcomes                 []extension.ReplayOutcome // ahead of the group's until they are reported
	messages                 []*replayed               // by entry; nil until it is read
	next                     int                       // the first entry that has not been read
	warned                   bool                      // of a dead letter that cannot be read; only readReplay uses it
}

// replayed is a message that is being replayed.
type replayed struct {
	request *replayRequest
	offset  int64
	entries []int // several if it became a dead letter more than once
	bytes   int

	submitted bool // its call has succeeded, and the outbox has it
	ended     bool // it has an outcome
}

// follow makes the book agree with the group's requests. It returns the outcomes that they lack, and the
// messages that have got an outcome elsewhere or whose request is gone.
func (p *replayBook) follow(requests []*extension.ReplayRequest) (results []extension.ReplayResult, dropped []*replayed) {
	unknown := make(map[uint64]*extension.ReplayRequest, len(requests))
	for _, q := range requests {
		unknown[q.ID] = q
	}
	var kept []*replayRequest
	for _, q := range p.requests {
		current := unknown[q.ID]
		delete(unknown, q.ID)
		dropped = append(dropped, p.adopt(q, current)...)
		if current != nil && !current.Finished() {
			kept, results = append(kept, q), q.appendResults(results)
		}
	}
	for _, q := range requests {
		if unknown[q.ID] != nil && !q.Finished() {
			kept = append(kept, &replayRequest{
				ReplayRequest: q, asked: q, received: time.Now(),
				outcomes: slices.Clone(q.Outcomes), messages: make([]*replayed, len(q.Entries)),
			})
		}
	}
	results, p.requests, p.late = append(results, p.late...), kept, nil
	return results, dropped
}

// adopt takes the outcomes of the group's version of q, which is nil if it no longer exists. It returns the
// messages that they make needless.
func (p *replayBook) adopt(q *replayRequest, current *extension.ReplayRequest) (dropped []*replayed) {
	if current == q.ReplayRequest {
		return nil
	}
	unreported := q.appendResults(nil)
	if current != nil && len(current.Entries) == len(q.Entries) {
		q.ReplayRequest = current
	}
	for _, r := range unreported {
		if r.Outcome != extension.ReplaySkipped && q.Overtook(r) {
			p.late = append(p.late, r)
		}
	}
	for i := range q.outcomes {
		if q.outcomes[i] != extension.ReplayPending || q.ReplayRequest == current && current.Outcomes[i] == extension.ReplayPending {
			continue
		}
		q.outcomes[i] = extension.ReplaySkipped // the group keeps the outcome that it has
		if m := q.messages[i]; m != nil {
			p.finish(m, extension.ReplaySkipped)
			dropped = append(dropped, m)
		}
	}
	return dropped
}

// hasRoom reports whether reading may resume, if the messages may use so many bytes.
func (p *replayBook) hasRoom(limit int) bool {
	return p.messages <= maxReplayed/2 && p.bytes <= limit/2
}

// nextRead returns the request to read for, or nil, and as many of its offsets as there is room for. It ends
// the requests for a topic that has been re-created since.
func (p *replayBook) nextRead(topicID lease.TopicID) (*replayRequest, []int64) {
	for {
		q, offsets := p.unread()
		if q == nil || q.TopicID.Same(topicID) {
			return q, offsets[:min(len(offsets), maxReplayed-p.messages)]
		}
		for _, offset := range offsets {
			q.match(reread{offset: offset}, true)
		}
	}
}

// add records what was read for q. It returns nil unless the message must be delivered. finished says
// whether the group has finished its offset, and overhead is the size of a message without its content.
func (p *replayBook) add(q *replayRequest, f reread, finished bool, overhead int) *replayed {
	entries := q.match(f, finished)
	if entries == nil {
		return nil
	}
	m := &replayed{request: q, offset: f.offset, entries: entries, bytes: size(f.record) + overhead}
	for _, i := range entries {
		q.messages[i] = m
	}
	p.messages++
	p.bytes += m.bytes
	return m
}

func (q *replayRequest) appendResults(results []extension.ReplayResult) []extension.ReplayResult {
	for i, outcome := range q.outcomes {
		if outcome != extension.ReplayPending && q.Outcomes[i] == extension.ReplayPending {
			results = append(results, extension.ReplayResult{Request: q.ID, Index: i, Outcome: outcome})
		}
	}
	return results
}

// unread returns the oldest request that has entries to read, and their distinct offsets.
func (p *replayBook) unread() (*replayRequest, []int64) {
	for _, q := range p.requests {
		var offsets []int64
		for i := q.next; i < len(q.Entries); i++ {
			if q.outcomes[i] == extension.ReplayPending {
				offsets = append(offsets, q.Entries[i].Offset)
			}
		}
		if offsets != nil {
			return q, slices.Compact(offsets)
		}
	}
	return nil, nil
}

// finish records the outcome of m. If it has one, that came from the group, and this one is late.
func (p *replayBook) finish(m *replayed, outcome extension.ReplayOutcome) {
	for _, i := range m.entries {
		if m.ended {
			p.late = append(p.late, extension.ReplayResult{Request: m.request.ID, Index: i, Outcome: outcome})
		} else {
			m.request.outcomes[i], m.request.messages[i] = outcome, nil
		}
	}
	if m.ended {
		return
	}
	m.ended, p.messages, p.bytes = true, p.messages-1, p.bytes-m.bytes
	clock.Notify(p.room)
	clock.Notify(p.sharedRoom)
}

func replayOutcome(handled bool) extension.ReplayOutcome {
	if handled {
		return extension.ReplayHandled
	}
	return extension.ReplayFailedAgain
}

// reread is what a partition holds at an offset now.
type reread struct {
	offset      int64
	record      *record // nil if there is no message
	fingerprint uint64
}

// match returns the entries that a message must be delivered for. It gives an outcome to the other
// entries at its offset.
func (q *replayRequest) match(f reread, finished bool) (entries []int) {
	for ; q.next < len(q.Entries) && q.Entries[q.next].Offset <= f.offset; q.next++ {
		switch i, wanted := q.next, q.Entries[q.next].Fingerprint; {
		case q.outcomes[i] != extension.ReplayPending:
		case f.record == nil:
			q.outcomes[i] = extension.ReplayGone
		case wanted != 0 && wanted != f.fingerprint:
			q.outcomes[i] = extension.ReplayDiffers
		case !finished:
			q.outcomes[i] = extension.ReplayUnfinished
		default:
			entries = append(entries, i)
		}
	}
	return entries
}

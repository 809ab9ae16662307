package isolate

import (
	"math"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/window"
)

const (
	// watchFor is how long a partition is watched after its first call, after the last suspect, and
	// after the last retry of a message that started in that time.
	watchFor = 10 * time.Second

	// A recorded range reaches this many offsets ahead. A longer one needs fewer round trips, and leaves
	// more suspects. So it doubles if it was used up within quickStep, and is halved otherwise. It also
	// doubles if one batch has used most of it, however slow the calls are.
	minStep   = 8
	maxStep   = 256
	quickStep = 200 * time.Millisecond

	// resendAfter is how long a report may take to be read back before it is written again.
	resendAfter = time.Second

	// A suspect that returns an error has not killed the process, so its retries run with other calls.
	// After this many crashes without a blame, they run alone too.
	suspectRetriesAfter = 3

	// A range that holds new messages and those of a dead-letter replay also spans the rest of the
	// replay. So an owner treats only this many replayed messages as suspects, which is as many as
	// Run has unfinished at a time.
	maxReplayedSuspects = 1024
)

// partition is the state of one watched partition under one claim.
type partition struct {
	claim    Claim
	topicID  lease.TopicID
	suspects window.Range
	crashes  int
	reach    extension.Reach
	ended    bool

	synced    bool // blames has been read from the log
	blames    []extension.Blame
	rechecked []int64 // offsets whose blames were read again before condemning them
	condemned []int64 // offsets whose blames are spent, in case they are replayed

	report    extension.CrashReport // what the log should hold
	confirmed bool                  // it does
	standing  bool                  // it holds a lone message, or may come to
	resendAt  time.Duration         // 0 if report has not been written

	step       int64
	extendedAt time.Duration
	called     bool
	firstCall  time.Duration

	highest       int64         // offset that has started
	watchedTo     int64         // the same, until watchFor after the first call or the last suspect
	lastRetry     time.Duration // when a message up to watchedTo was last seen failing, or catchingUp held
	lastRepeat    time.Duration // when it was last seen short of its reach
	replayedAlone int

	// see discount
	unfinished bool          // the call that returned last has left its message unfinished
	lastSync   time.Duration // when discount was last called
	discounted time.Duration // the beginning of the watch, moved on by the time that did not count

	// see Policy.CatchUp
	behindBy int   // messages that have yet to start
	end      int64 // of the partition when the watch began
	horizon  int64 // the messages that were counted are below it
}

func newPartition(c Claim, topicID lease.TopicID, history extension.Crashes) *partition {
	part := &partition{claim: c, topicID: topicID, suspects: history.Suspects, crashes: history.Count, reach: history.Reach, step: minStep}
	part.change(extension.CrashReport{})
	return part
}

// change replaces the report. The new serial keeps an earlier, equal report from confirming it.
func (p *partition) change(r extension.CrashReport) {
	r.Partition, r.Epoch, r.Serial = p.claim.Key.Partition, p.claim.Epoch, p.report.Serial+1
	p.report, p.confirmed, p.resendAt = r, false, 0
	p.standing = p.standing || r.Alone
}

func contains(r window.Range, offset int64) bool { return r.From <= offset && offset < r.To }

func (p *partition) isSuspect(c Call) bool {
	return contains(p.suspects, c.Offset) && (!c.Retry || p.crashes >= suspectRetriesAfter) &&
		(!c.Replay || p.replayedAlone < maxReplayedSuspects)
}

func (p *partition) blamesOf(offset int64) (n int) {
	for _, b := range p.blames {
		if b.Offset == offset && !slices.Contains(p.condemned, offset) {
			n++
		}
	}
	return n
}

func (p *partition) condemn(offset int64) { p.condemned = append(p.condemned, offset) }

func (p *partition) noteCall(offset int64, now time.Duration) {
	p.highest = max(p.highest, offset)
	if p.behindBy > 0 && offset < p.end {
		p.behindBy--
		p.horizon = max(p.horizon, offset+1)
	}
	if !p.called {
		p.called, p.firstCall = true, now
	}
}

// catchingUp reports whether messages that the crashed owner may have had in a batch are running or can start.
func (p *partition) catchingUp(w Worker) bool {
	lowest, _, running := w.Running(p.claim)
	if running && lowest < p.horizon {
		return true
	}
	return p.behindBy > 0 && p.highest+1 < p.end && (running || w.Ready(p.claim))
}

// discount takes the time since the last Sync out of the watch, if the partition has spent it on messages that
// stay unfinished and that the crashed owner may have passed. So a few failures among many successes prolong
// the watch only a little.
func (p *partition) discount(w Worker, began, now time.Duration) {
	_, _, running := w.Running(p.claim)
	if p.unfinished && p.highest+1 < p.end && (running || w.Ready(p.claim) || w.Retrying(p.claim, p.highest)) {
		p.discounted = min(began+now-p.lastSync, now)
	}
	p.lastSync = now
}

// covers reports whether the log has a range with the call's offset. If none is on its way, it asks for one.
func (p *partition) covers(c Call, w Worker, now time.Duration) bool {
	r, offset := p.report, c.Offset
	if contains(r.Running, offset) {
		if p.confirmed {
			p.noteCall(offset, now)
		}
		return p.confirmed
	}
	if offset >= r.Running.To {
		if p.called && now-p.extendedAt < quickStep || int64(c.Preceding) > p.step/2 {
			p.step = min(2*p.step, maxStep)
		} else {
			p.step = max(p.step/2, minStep)
		}
		r.Running.To, p.extendedAt = offset+min(p.step, math.MaxInt64-offset), now
	}
	r.Running.From = offset
	if lowest, _, running := w.Running(p.claim); running {
		r.Running.From = min(lowest, offset)
	}
	p.change(r)
	return false
}

// repeating reports whether the partition is still redelivering what a restoring Seek has taken back.
func (p *partition) repeating(log Log) bool {
	progress, _ := log.World.Progress(p.claim.Key.Topic, p.claim.Key.Partition)
	return p.reach != (extension.Reach{}) && (progress.Next < p.reach.Committed || max(progress.Next, p.highest+1) < p.reach.Finished)
}

// compare reads the partition's history. It reports whether there is nothing left to do or to write.
func (p *partition) compare(log Log, isOwn func(Claim) bool) (settled bool) {
	history, known := log.Crashes(p.claim.Key)
	if !log.current(p.claim) {
		p.confirmed, p.standing = false, false
		return p.ended && !slices.ContainsFunc(history.Blames, func(b extension.Blame) bool { return b.Epoch == p.claim.Epoch })
	}
	if !known && log.CrashesFull() { // no report would ever be read back
		return true
	}
	p.synced, p.blames = true, nil
	for _, b := range history.Blames {
		if history.TopicID.Same(p.topicID) && !isOwn(Claim{p.claim.Key, b.Epoch}) {
			p.blames = append(p.blames, b)
		}
	}
	if p.report.Done {
		return history.Author.IsZero()
	}
	p.confirmed = history.Report == p.report
	if p.confirmed {
		p.standing, p.resendAt = p.report.Alone, 0
	}
	return p.ended && p.confirmed
}

// writeDue reports whether the report must be written now, and notes that it is.
func (p *partition) writeDue(now time.Duration) bool {
	if p.confirmed || now < p.resendAt {
		return false
	}
	p.resendAt = now + resendAfter
	return true
}

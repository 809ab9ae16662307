package combine

import (
	"math/rand/v2"
	"strings"
	"time"
)

const (
	week = 7 * 24 * time.Hour

	readOneByOne reading = "FetchMessage"

	eventResetOffset event = "reset an offset" // with Kafka's tools
)

// lifePlan is what stays the same throughout a life.
type lifePlan struct {
	// The application.
	Way                        reading
	Emit, ExactlyOnce          bool
	StartLatest, ResetToLatest bool
	Lease                      time.Duration
	Call                       time.Duration
	Linger                     time.Duration // how much longer a call takes that runs during a move
	HeldEvery                  int           // every nth message has heldKey; 0 for none
	Postpone                   bool          // Run postpones those, instead of failing
	BadEvery                   int           // every nth message becomes a dead letter; 0 for none

	// The clusters.
	Partitions                                       int32
	Latency                                          time.Duration
	HistoryRetention, DataRetention, OffsetRetention time.Duration
	Shift                                            int  // a message's offset on B, less that on A
	MirrorCheckpoints                                bool // the group of ExactlyOnce is mirrored too

	// The script.
	Runs         int
	Workers      int           // at most
	SameIDs      bool          // each run has the same client IDs
	Burst        int           // the most messages that a partition gets at once
	UsualRun     time.Duration // at most
	LongRun      time.Duration // the length of one of the runs, if not 0
	LongStops    bool          // some exceed half of HistoryRetention
	CrashPercent int           // of the runs
	Moves        bool
	Commands     []event
}

func newLifePlan(r *rand.Rand) lifePlan {
	p := lifePlan{
		Way:         pick(r, runByKey, runByKey, runBatches, pick(r, readChannel, readClaims), pick(r, readMessages, readOneByOne, readBatches)),
		StartLatest: oneIn(r, 4), ResetToLatest: oneIn(r, 3),
		Lease:     pick(r, 10*time.Second, magnitude(r, 5*time.Second, 30*time.Second).Round(time.Second)),
		Linger:    magnitude(r, 100*ms, 30*time.Second),
		HeldEvery: pick(r, 0, magnitude(r, 2, 20), magnitude(r, 2, 200)), Postpone: oneIn(r, 2),

		Partitions:        int32(magnitude(r, 1, 6)),
		Latency:           magnitude(r, ms, 10*ms),
		HistoryRetention:  pick(r, week, magnitude(r, time.Hour, week), magnitude(r, time.Hour, week)),
		Shift:             pick(r, 0, 1, 1, -1, -1) * magnitude(r, 1, 3000),
		MirrorCheckpoints: oneIn(r, 2),

		Runs: magnitude(r, 6, 24), Workers: 1 + r.IntN(3), SameIDs: oneIn(r, 2), Burst: magnitude(r, 2, 200),
		UsualRun:  magnitude(r, time.Second, 3*time.Minute),
		LongStops: oneIn(r, 2), CrashPercent: pick(r, 0, 0, 20, 50, 100), Moves: oneIn(r, 2),
		Commands: someOf(r, eventPause, eventSkip, eventSeek, eventResetOffset),
	}
	p.Call = magnitude(r, 10*time.Microsecond, time.Second/time.Duration(p.Burst))
	p.DataRetention = magnitude(r, p.HistoryRetention/5, 30*p.HistoryRetention)
	p.OffsetRetention = max(magnitude(r, p.HistoryRetention/5, 10*p.HistoryRetention), 2*time.Hour)
	if p.LongStops && oneIn(r, 2) { // a long stop then removes only the history
		p.DataRetention, p.OffsetRetention = 30*p.HistoryRetention, 5*p.HistoryRetention
	}
	if oneIn(r, 30) { // idle workers take most of the CPU time
		p.LongRun = magnitude(r, 5*time.Minute, 3*time.Hour)
	}
	if p.usesRun() {
		p.ExactlyOnce = oneIn(r, 2)
		p.Emit = p.ExactlyOnce || oneIn(r, 2)
		if !oneIn(r, 3) {
			p.BadEvery = magnitude(r, 3, 50)
			p.Commands = append(p.Commands, eventReplay, pick(r, eventReplay, eventDiscard))
		}
	}
	return p
}

func (p lifePlan) usesRun() bool { return strings.HasPrefix(string(p.Way), "Run") }

func (p lifePlan) hasHeldKey(n int) bool { return p.HeldEvery > 0 && n%p.HeldEvery == 1 }

func (p lifePlan) isBad(n int) bool { return p.BadEvery > 0 && n%p.BadEvery == 2 && !p.hasHeldKey(n) }

// drawStop returns the time between two runs. Most are a good part of the retention, so that a life outlasts it.
func (p lifePlan) drawStop(r *rand.Rand) time.Duration {
	half := p.HistoryRetention / 2
	switch {
	case p.LongStops && oneIn(r, 4):
		return magnitude(r, half, 8*half)
	case oneIn(r, 3):
		return magnitude(r, time.Second, half)
	}
	return magnitude(r, half/4, half)
}

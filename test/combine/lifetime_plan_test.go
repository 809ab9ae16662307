package combine

import (
	"math/rand/v2"
	"strings"
	"time"
)

const (
	week = 7 * 24 * time.Hour

	readOneByOne readMode = "FetchMessage"

	eventResetOffset event = "reset an offset" // with Kafka's tools
)

// lifetimePlan holds the random settings for one simulation of weeks of a group's restarts.
type lifetimePlan struct {
	// The application.
	Way                        readMode
	Emit, ExactlyOnce          bool
	StartLatest, ResetToLatest bool
	Lease                      time.Duration
	Call                       time.Duration
	Linger                     time.Duration // how much longer a handler call takes if it runs during a failover to the other cluster
	HeldEvery                  int           // every nth message has heldKey, a key that the application cannot finish at times; 0 for none
	Postpone                   bool          // Run's handler postpones those messages, instead of failing
	BadEvery                   int           // every nth message becomes a dead letter; 0 for none

	// The clusters.
	Partitions                                       int32
	Latency                                          time.Duration
	HistoryRetention, DataRetention, OffsetRetention time.Duration
	Shift                                            int  // a message's offset on B, minus its offset on A
	MirrorCheckpoints                                bool // the group that holds ExactlyOnce's checkpoints is mirrored too

	// The script.
	Runs         int
	Workers      int           // the most workers in a run
	SameIDs      bool          // each run has the same client IDs
	Burst        int           // the most messages that a partition gets at once
	UsualRun     time.Duration // the maximum length of a normal run
	LongRun      time.Duration // the length of one of the runs, if not 0
	LongStops    bool          // some stops exceed half of HistoryRetention
	CrashPercent int           // the percentage of runs that end in a crash
	Moves        bool
	Commands     []event
}

func newLifetimePlan(r *rand.Rand) lifetimePlan {
	p := lifetimePlan{
		Way:         pick(r, runByKey, runByKey, runBatches, pick(r, readChannel, readClaims), pick(r, readMessages, readOneByOne, readBatches)),
		StartLatest: oneIn(r, 4), ResetToLatest: oneIn(r, 3),
		Lease:     pick(r, 10*time.Second, logUniform(r, 5*time.Second, 30*time.Second).Round(time.Second)),
		Linger:    logUniform(r, 100*ms, 30*time.Second),
		HeldEvery: pick(r, 0, logUniform(r, 2, 20), logUniform(r, 2, 200)), Postpone: oneIn(r, 2),

		Partitions:        int32(logUniform(r, 1, 6)),
		Latency:           logUniform(r, ms, 10*ms),
		HistoryRetention:  pick(r, week, logUniform(r, time.Hour, week), logUniform(r, time.Hour, week)),
		Shift:             pick(r, 0, 1, 1, -1, -1) * logUniform(r, 1, 3000),
		MirrorCheckpoints: oneIn(r, 2),

		Runs: logUniform(r, 6, 24), Workers: 1 + r.IntN(3), SameIDs: oneIn(r, 2), Burst: logUniform(r, 2, 200),
		UsualRun:  logUniform(r, time.Second, 3*time.Minute),
		LongStops: oneIn(r, 2), CrashPercent: pick(r, 0, 0, 20, 50, 100), Moves: oneIn(r, 2),
		Commands: someOf(r, eventPause, eventSkip, eventSeek, eventResetOffset),
	}
	p.Call = logUniform(r, 10*time.Microsecond, time.Second/time.Duration(p.Burst))
	p.DataRetention = logUniform(r, p.HistoryRetention/5, 30*p.HistoryRetention)
	p.OffsetRetention = max(logUniform(r, p.HistoryRetention/5, 10*p.HistoryRetention), 2*time.Hour)
	if p.LongStops && oneIn(r, 2) { // a long stop then loses only the coordination topic's records
		p.DataRetention, p.OffsetRetention = 30*p.HistoryRetention, 5*p.HistoryRetention
	}
	if oneIn(r, 30) { // long runs are rare, because idle workers take most of the CPU time
		p.LongRun = logUniform(r, 5*time.Minute, 3*time.Hour)
	}
	if p.usesRun() {
		p.ExactlyOnce = oneIn(r, 2)
		p.Emit = p.ExactlyOnce || oneIn(r, 2)
		if !oneIn(r, 3) {
			p.BadEvery = logUniform(r, 3, 50)
			p.Commands = append(p.Commands, eventReplay, pick(r, eventReplay, eventDiscard))
		}
	}
	return p
}

func (p lifetimePlan) usesRun() bool { return strings.HasPrefix(string(p.Way), "Run") }

func (p lifetimePlan) hasHeldKey(n int) bool { return p.HeldEvery > 0 && n%p.HeldEvery == 1 }

func (p lifetimePlan) isBad(n int) bool {
	return p.BadEvery > 0 && n%p.BadEvery == 2 && !p.hasHeldKey(n)
}

// drawStop returns the time between two runs. Most stops are a large fraction of HistoryRetention, so
// that the whole lifetime exceeds it.
func (p lifetimePlan) drawStop(r *rand.Rand) time.Duration {
	half := p.HistoryRetention / 2
	switch {
	case p.LongStops && oneIn(r, 4):
		return logUniform(r, half, 8*half)
	case oneIn(r, 3):
		return logUniform(r, time.Second, half)
	}
	return logUniform(r, half/4, half)
}

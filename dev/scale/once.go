package main

import (
	"fmt"
	"io"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/txn"
)

// onceRecordsLimit is how many coordination records a group with ExactlyOnce may write in a second.
const onceRecordsLimit = 1000

// onceResult is the traffic of a group in which every member always has outputs to commit.
type onceResult struct {
	groupSize
	interval       time.Duration // between a member's transactions
	records, bytes float64       // per second, of the whole group
}

// runOnce lets every member commit transactions as often as txn.PaceOf allows. Each transaction starts
// with a heartbeat, and then advances the offsets of three partitions.
func runOnce(c groupSize, seed uint64) onceResult {
	const duration = 10 * heartbeat
	w := newRealGroup(c, seed)
	for i := range w.startAt {
		w.startAt[i] = w.now + w.rng.N(time.Second)
	}
	w.measure(convergenceLimit, w.balanced)
	pace := txn.PaceOf(c.members)
	members := make([]onceMember, c.members)
	for i := range members {
		members[i] = onceMember{
			worker:    w.workers[i],
			commitAt:  w.now + w.rng.N(pace.Urgent),
			offsetsAt: w.now + w.rng.N(commitInterval),
		}
	}
	until := w.now + duration
	f := w.measure(duration+step, func() bool {
		for i := range members {
			members[i].act(pace, w.now)
		}
		return w.now >= until
	})
	return onceResult{c, pace.Urgent, float64(f.beats+f.records) / duration.Seconds(), float64(f.bytes) / duration.Seconds()}
}

// onceMember is a worker with the extra state that ExactlyOnce needs.
type onceMember struct {
	*worker
	commitAt, offsetsAt time.Duration
	advanced            bool // offsets have moved since they were last reported
}

func (m *onceMember) act(pace txn.Pace, now time.Duration) {
	if m.advanced && now >= m.offsetsAt && !pace.Crowded {
		m.commitOffsets(3, now)
		m.advanced = false
	}
	if now >= m.offsetsAt {
		m.offsetsAt += commitInterval
	}
	if now >= m.commitAt {
		m.commitOffsets(3, now)
		m.commitAt, m.advanced = m.commitAt+pace.Urgent, true
	}
}

func printOnce(out io.Writer, results []onceResult) {
	fmt.Fprint(out, "\nExactlyOnce, with every member busy\n\n")
	row(out, "members", "partitions", "commit interval, ms", "records/s", "kB/s")
	separatorRow(out, 5)
	for _, r := range results {
		row(out, num(r.members), num(r.partitions), ms(r.interval), num(int(r.records)), num(int(r.bytes/1000)))
	}
}

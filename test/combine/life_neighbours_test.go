package combine

import (
	"io"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/search"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

const (
	// recordsPerNeighbour is what a neighbour writes during HistoryRetention. A real one writes 600 times as
	// much in a week.
	recordsPerNeighbour = 1000
	// startAllowance covers a search's smallest windows.
	startAllowance = 3_000_000
)

var lifeShard = lease.ShardOf("g")

// neighbourPlan describes the busy workers of other groups in the group's shard.
type neighbourPlan struct {
	Neighbours int
	Upgraded   bool // they write indexes, unlike releases up to 0.6.0
}

func newNeighbourPlan(r *rand.Rand) neighbourPlan {
	return neighbourPlan{Neighbours: pick(r, 0, magnitude(r, 1, 100), magnitude(r, 30, 100)), Upgraded: oneIn(r, 2)}
}

func (l *life) addNeighbours(s *site) {
	if l.Neighbours > 0 {
		s.neighbours = s.NewNeighbours(l.Neighbours, testenv.GroupsInShard(lifeShard, "neighbour", 1)...)
		s.MarkAppendTime(lifeShard)
	}
}

// written returns how many retained records the neighbours write in a span of time.
func (l *life) written(d time.Duration) float64 {
	return min(d.Seconds()/l.HistoryRetention.Seconds(), 1) * float64(l.Neighbours*recordsPerNeighbour)
}

// sleep lets time pass while the neighbours write. It leaves out what retention would remove meanwhile.
func (l *life) sleep(d time.Duration) {
	records := int(l.written(d))
	if records == 0 {
		time.Sleep(d)
		return
	}
	time.Sleep(d - l.HistoryRetention)
	l.here.neighbours.Age(min(d, l.HistoryRetention), records)
}

// indexShard stands in for upgraded neighbours, which cost too much to run for weeks. A real worker catches
// up with their records, and leaves the index that they would have written.
func (l *life) indexShard() {
	if l.Neighbours == 0 || !l.Upgraded {
		return
	}
	logger := logrus.New()
	logger.SetOutput(io.Discard)
	m, err := marshal.NewMarshaler("neighbour", testenv.GroupsInShard(lifeShard, "upgraded", 1)[0], l.bootstrap(),
		marshal.WithSaramaConfig(l.mirror.Config("neighbour")), marshal.WithLogger(logger))
	l.succeed("a neighbour's NewMarshaler", err)
	m.Terminate()
	l.age()
}

// startLimit returns how many bytes a worker may download before it has joined.
func (l *life) startLimit() int64 {
	const baseAge, indexAge = 20 * time.Minute, 10 * time.Minute
	s := l.here
	if l.Neighbours == 0 {
		return startAllowance
	}
	start, end, err := s.Offsets(marshal.MarshalTopic, lifeShard)
	must(l.t, err)
	indexed := l.Upgraded && float64(end-start) > search.MinIndexed+l.written(indexAge)
	_, committed := s.commit("g", 0)
	records := float64(end - start)
	switch {
	case indexed && !l.moved && !(s.forgotten && committed): // offsets without records put the index in doubt
		records = min(records, l.written(baseAge+indexAge))
	case !s.forgotten:
		records = min(records, l.written(baseAge+time.Since(s.lastRun)))
	}
	return startAllowance + int64(1.2*records)*s.ShardBytes(lifeShard)/max(end-start, 1)
}

// meteredConn counts the bytes that are read from it.
type meteredConn struct {
	net.Conn
	read *atomic.Int64
}

func (c meteredConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.read.Add(int64(n))
	return n, err
}

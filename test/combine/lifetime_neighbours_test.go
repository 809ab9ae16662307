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
	// recordsPerNeighbour is how many records a neighbour, a worker of another group in the same shard,
	// writes during HistoryRetention. A real worker writes 600 times as many in a week.
	recordsPerNeighbour = 1000
	// startAllowance is how many bytes any starting worker may download. It covers the smallest reads
	// of its search through the shard.
	startAllowance = 3_000_000
)

var lifetimeShard = lease.ShardOf("g")

// neighbourPlan describes the busy workers of other groups in the group's shard.
type neighbourPlan struct {
	Neighbours int
	Upgraded   bool // those workers write an index of the shard, which releases up to 0.6.0 do not
}

func newNeighbourPlan(r *rand.Rand) neighbourPlan {
	return neighbourPlan{Neighbours: pick(r, 0, logUniform(r, 1, 100), logUniform(r, 30, 100)), Upgraded: oneIn(r, 2)}
}

func (l *lifetime) addNeighbours(s *site) {
	if l.Neighbours > 0 {
		s.neighbours = s.NewNeighbours(l.Neighbours, testenv.GroupsInShard(lifetimeShard, "neighbour", 1)...)
		s.MarkAppendTime(lifetimeShard)
	}
}

// written returns how many retained records the neighbours write in a span of time.
func (l *lifetime) written(d time.Duration) float64 {
	return min(d.Seconds()/l.HistoryRetention.Seconds(), 1) * float64(l.Neighbours*recordsPerNeighbour)
}

// sleep lets time pass while the neighbours write. It omits the records that retention would remove meanwhile.
func (l *lifetime) sleep(d time.Duration) {
	records := int(l.written(d))
	if records == 0 {
		time.Sleep(d)
		return
	}
	time.Sleep(d - l.HistoryRetention)
	l.active.neighbours.Age(min(d, l.HistoryRetention), records)
}

// indexShard writes the index of the group's shard, as the workers of other groups would. Running those
// workers for weeks would cost too much, so one real worker reads their generated records and writes
// the index.
func (l *lifetime) indexShard() {
	if l.Neighbours == 0 || !l.Upgraded {
		return
	}
	logger := logrus.New()
	logger.SetOutput(io.Discard)
	m, err := marshal.NewMarshaler("neighbour", testenv.GroupsInShard(lifetimeShard, "upgraded", 1)[0], l.bootstrap(),
		marshal.WithSaramaConfig(l.mirror.Config("neighbour")), marshal.WithLogger(logger))
	l.succeed("a neighbour's NewMarshaler", err)
	m.Terminate()
	l.applyRetention()
}

// startLimit returns how many bytes a worker may download before it has joined.
func (l *lifetime) startLimit() int64 {
	const baseAge, indexAge = 20 * time.Minute, 10 * time.Minute
	s := l.active
	if l.Neighbours == 0 {
		return startAllowance
	}
	start, end, err := s.Offsets(marshal.MarshalTopic, lifetimeShard)
	must(l.t, err)
	indexed := l.Upgraded && float64(end-start) > search.MinIndexed+l.written(indexAge)
	_, committed := s.commit("g", 0)
	records := float64(end - start)
	switch {
	case indexed && !l.moved && !(s.forgotten && committed): // a worker distrusts the index if Kafka has offsets for a group without records
		records = min(records, l.written(baseAge+indexAge))
	case !s.forgotten:
		records = min(records, l.written(baseAge+time.Since(s.lastRun)))
	}
	return startAllowance + int64(1.2*records)*s.ShardBytes(lifetimeShard)/max(end-start, 1)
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

package combine

import (
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

const heldKey = "held"

// site is one of the two clusters, with the model of the group on it. The two models share nothing.
type site struct {
	*testenv.Broker
	name    string
	base    int // the offset of message 0
	ledgers []*ledger

	neighbours *testenv.Neighbours

	lastRun   time.Time
	forgotten bool // the coordination topic may have no history of the group
	outlived  bool // dead letters may be older than the group's history
	crashed   bool // a worker has crashed, and the group has not caught up since
	crashes   []time.Time
	waiting   map[int64]bool // for each known dead letter's offset, whether it must be waiting
}

func (s *site) offsetOf(n int) int64 { return int64(s.base + n) }

func (s *site) numberOf(offset int64) int { return int(offset) - s.base }

// commit returns the offset that a group has in Kafka.
func (s *site) commit(group string, partition int32) (commit kfake.GroupCommit, ok bool) {
	if info := s.Kfake().GroupInfo(group); info != nil {
		commit, ok = info.Commits["t"][partition]
	}
	return commit, ok
}

func milliseconds(d time.Duration) string { return fmt.Sprint(d.Milliseconds()) }

func (l *lifetime) startClusters() {
	l.mirror = testenv.NewMirrorOf(l.t, l.Brokers[0], l.Brokers[1], testutil.WithKfake(kfake.BrokerConfigs(map[string]string{
		"offset.retention.ms":                 milliseconds(l.OffsetRetention),
		"offsets.retention.check.interval.ms": milliseconds(l.OffsetRetention / 50),
		"log.cleaner.backoff.ms":              milliseconds(l.HistoryRetention / 50), // kfake applies retention.ms this often
	})))
	l.active, l.standby = l.newSite(l.mirror.A, "A", max(-l.Shift, 0)), l.newSite(l.mirror.B, "B", max(l.Shift, 0))
	l.moveNames(l.active, l.standby)
}

func (l *lifetime) newSite(b *testenv.Broker, name string, base int) *site {
	s := &site{Broker: b, name: name, base: base, waiting: map[int64]bool{}}
	b.Faults().Add(testutil.Fault{Do: testutil.DelayRequests, Delay: l.Latency})
	for topic, partitions := range map[string]int32{"t": l.Partitions, "out": 1, "dlq": 1} {
		must(l.t, b.CreateTopic(topic, partitions, map[string]string{"retention.ms": "-1"}))
	}
	if l.HistoryRetention != week || l.Neighbours > 0 { // otherwise the workers create the coordination topic
		must(l.t, b.CreateTopic(marshal.MarshalTopic, 32, map[string]string{
			"retention.ms": milliseconds(l.HistoryRetention), "message.timestamp.type": "LogAppendTime",
		}))
	}
	l.placeLeaders(s)
	l.addNeighbours(s)
	b.ProduceNumbered("t", l.Partitions, 0, base)
	for p := range l.Partitions {
		must(l.t, b.DeleteRecords("t", p, s.offsetOf(0)))
		s.ledgers = append(s.ledgers, &ledger{site: s, partition: p})
	}
	return s
}

func (l *lifetime) sites() []*site { return []*site{l.active, l.standby} }

// produce adds the same messages to each partition of both clusters.
func (l *lifetime) produce() {
	first, count := len(l.produced), logUniform(l.random, 1, l.Burst)
	l.history.Printf("offsets %d to %d arrive on %s", l.active.offsetOf(first), l.active.offsetOf(first+count-1), l.active.name)
	for range count {
		l.produced = append(l.produced, time.Now())
	}
	for _, s := range l.sites() {
		for _, g := range s.ledgers {
			var batch []testutil.Message
			for n := first; n < first+count; n++ {
				l.locked(func() { g.entries = append(g.entries, entry{status: statusRequired}) })
				batch = append(batch, testutil.Message{Key: []byte(l.keyOf(n)), Value: g.valueOf(n)})
			}
			_, err := s.Produce("t", g.partition, batch...)
			must(l.t, err)
		}
	}
	l.applyRetention()
}

func (l *lifetime) keyOf(n int) string {
	switch {
	case l.hasHeldKey(n):
		return heldKey
	case l.isBad(n): // RunBatch would repeat the later messages of a shared key
		return fmt.Sprint("bad ", n)
	}
	return fmt.Sprint(n % 7)
}

func (g *ledger) valueOf(n int) []byte {
	return fmt.Appendf(nil, "%s %d %d", g.site.name, g.partition, n)
}

// identify is the inverse of valueOf. The caller holds the lock.
func (l *lifetime) identify(value []byte) (g *ledger, n int) {
	var name string
	var partition int
	if _, err := fmt.Sscan(string(value), &name, &partition, &n); err != nil {
		panic(fmt.Sprintf("the value %q was never produced", value))
	}
	if name == l.active.name {
		return l.active.ledgers[partition], n
	}
	return l.standby.ledgers[partition], n
}

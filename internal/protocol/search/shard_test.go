package search

import (
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

var topicID = lease.TopicID{7}

// shard is an in-memory partition of the coordination topic, with one record per second. It is its own
// Decoder: a message's value is an index into records.
type shard struct {
	t       *testing.T
	entries []Entry
	records []lease.Record
	indexer *Indexer
}

func newShard(t *testing.T) *shard {
	s := &shard{t: t, records: []lease.Record{{Kind: lease.Foreign}, {Kind: lease.KindHeartbeat}}}
	s.indexer = NewIndexer(topicID, s, 0)
	return s
}

var heartbeat = []byte{1}

func (s *shard) recordOf(value []byte) *lease.Record {
	i, _ := binary.Uvarint(value)
	return &s.records[i]
}

func (s *shard) Decode(value []byte, rec *lease.Record) { *rec = *s.recordOf(value) }

func (s *shard) StartsAsProbe(value []byte) bool { return s.recordOf(value).Kind == lease.KindProbe }

func (s *shard) end() int64 { return int64(len(s.entries)) }

func (s *shard) addValue(key string, value []byte) int64 {
	e := Entry{Offset: s.end(), Timestamp: 1000 * s.end(), BrokerTime: true, Key: []byte(key), Value: value}
	s.entries = append(s.entries, e)
	s.indexer.Add(&e)
	return e.Offset
}

func (s *shard) add(key string, rec lease.Record) int64 {
	s.records = append(s.records, rec)
	return s.addValue(key, binary.AppendUvarint(nil, uint64(len(s.records)-1)))
}

func (s *shard) addHeartbeats(key string, n int) (last int64) {
	for range n {
		last = s.addValue(key, heartbeat)
	}
	return last
}

func (s *shard) base(key string) int64 {
	return s.add(key, lease.Record{Kind: lease.KindBase, Base: lease.Base{Seen: s.end() - 1, TokenBase: 1 << 20}})
}

func (s *shard) index() { s.add("neighbour", s.indexer.Index().Record(topicID)) }

// snapshot writes a group's whole history, ending with a snapshot, and returns the offset at which a
// replay from that snapshot starts. If old is set, the snapshot has no extension state, like that of an
// old release. The between function is called after the snapshot is announced and before it is written.
func (s *shard) snapshot(key string, old bool, between func()) (from int64) {
	id, log := lease.InstanceID{2}, history.NewLog(history.Base{World: lease.NewWorld(topicID)})
	log.Own(id)
	for _, rec := range []lease.Record{
		{Kind: lease.KindJoin, Instance: id, Seq: 1, Join: lease.Join{Client: "a", TTL: lease.MaxTTL, TopicID: topicID}},
		{Kind: lease.KindHeartbeat, Instance: id, Seq: 2, Heartbeat: lease.Heartbeat{P: -1, Announces: true}},
	} {
		rec.Offset = s.add(key, rec)
		log.Take(&rec, nil, nil)
	}
	from = s.end()
	between()
	chunks := log.TakeSnapshot()
	require.Len(s.t, chunks, 1)
	if old {
		chunks[0].Snapshot.Extension = ""
	}
	s.add(key, chunks[0])
	return from
}

// result is a finished search.
type result struct {
	*Search
	trails map[string]*Trail
	read   int64 // how many offsets the search has read
}

func (s *shard) search(o Options) result {
	o.TopicID, o.Decoder, o.End = topicID, s, s.end()
	r := result{Search: New(o), trails: map[string]*Trail{}}
	for w, more := r.Next(); more; w, more = r.Next() {
		for i := w.From; i < w.To; i++ {
			r.Add(&s.entries[i])
		}
		r.read += w.To - w.From
		for _, t := range r.Advance() {
			r.trails[t.Name()] = t
		}
	}
	return r
}

// replayed returns the offsets of the records that a worker would replay from a group's search result,
// without Probes. It returns nil if the search found no point to start from.
func (s *shard) replayed(t *Trail) []int64 {
	base, found := t.Scan().Base()
	if !found {
		return nil
	}
	offsets := []int64{}
	add := func(e *Entry) {
		if string(e.Key) == t.Name() && !t.Voids(e.Offset) && !s.StartsAsProbe(e.Value) {
			offsets = append(offsets, e.Offset)
		}
	}
	for e := range t.Kept(base.From) {
		add(e)
	}
	for _, span := range t.Unkept(base.From) {
		for i := span.From; i < span.To; i++ {
			add(&s.entries[i])
		}
	}
	return offsets
}

func anyName(string) bool { return true }

package follow

import (
	"context"
	"errors"
	"time"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/search"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
)

// gapInterval is how long a process waits to read its gap back before it writes it again.
const gapInterval = time.Second

// errSearchAgain ends a replay whose search has been overtaken by another process. It is no failure.
var errSearchAgain = errors.New("another process has continued the group's history")

// knownIndexes returns what this process knows of the shard.
func (r *rationalizer) knownIndexes() []*search.Index {
	r.mu.Lock()
	defer r.mu.Unlock()
	return []*search.Index{r.indexer.Index()}
}

// forgetIndex starts an empty index at the position. The caller holds r.mu.
func (r *rationalizer) forgetIndex() {
	r.indexer, r.logStart = search.NewIndexer(r.topicID, new(wire.Decoder), max(r.next, 0)), 0
}

// learnFrom returns a function that keeps what s has found so far, unless the log has changed.
func (r *rationalizer) learnFrom(s *search.Search, unchanged func() error) (learn func()) {
	r.mu.Lock()
	indexer := r.indexer // a later log gets another
	r.mu.Unlock()
	sameLog := unchanged() == nil
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.newest = max(r.newest, s.MaxTimestamp()); sameLog {
			indexer.Learn(s)
		}
	}
}

// shareIndex is appendIndex with a producer of its own.
func (g *Group) shareIndex(ctx context.Context) {
	p := g.r.config.Client.NewProducer(g.r.config.Topic, g.r.shard)
	defer p.Close()
	g.appendIndex(ctx, p)
}

// appendIndex tries once to write the shard's index, if that is due. It is called with each new base, so that
// a process which starts from there reads the index too, and carries it on.
func (g *Group) appendIndex(ctx context.Context, p *kafka.Producer) {
	r := g.r
	r.mu.Lock()
	rec, due := r.indexer.Due(r.logStart)
	r.mu.Unlock()
	if due { // losing an index only costs time, and the group's own records will report the error
		_, _ = p.Append(ctx, []kafka.Message{coordlog.NewMessage(g.name, wire.AppendRecord(nil, &rec))})
	}
}

// declareGap writes a gap, and reads on until it is confirmed. It then returns to the reader's position.
func (g *Group) declareGap(ctx context.Context, reader *coordlog.Reader, gap search.Gap) error {
	p := g.r.config.Client.NewProducer(g.r.config.Topic, g.r.shard)
	defer p.Close()
	end := reader.Position()
	var reading coordlog.Decoder
	var decided, confirmed bool
	check := func(e *coordlog.Entry) {
		if !decided && string(e.Key) == g.name {
			reading.Decode(e)
			decided, confirmed = gap.Check(&reading.Record)
		}
	}
	if err := g.readCollected(ctx, reader, check); err != nil {
		return err
	}
	for written := (time.Time{}); !decided; {
		if time.Since(written) >= gapInterval {
			if err := g.appendAll(ctx, p, []lease.Record{gap.Record(reader.Position())}); err != nil {
				return err
			}
			written = time.Now()
		}
		if err := reader.Retry(ctx, func() error { return reader.Poll(ctx, coordlog.PollWait, check) }); err != nil {
			return err
		}
	}
	if !confirmed {
		return errSearchAgain
	}
	reader.SeekTo(end)
	return nil
}

package testenv

import (
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal/internal/protocol/search"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/testutil"
)

// Upgrade makes the neighbours write an index of the whole shard now, and with each further snapshot, if
// one is due. It is in a file of its own, so that the rest compiles against releases without indexes.
func (n *Neighbours) Upgrade() {
	b, next := n.broker, int64(0)
	indexer := search.NewIndexer(b.Kfake().TopicInfo(Topic).TopicID, new(wire.Decoder), 0)
	n.afterSnapshots = func() error {
		var start int64
		start, next = readShard(b.t, b.Cluster, n.shard, next, func(r *kgo.Record) {
			indexer.Add(&search.Entry{Offset: r.Offset, Key: r.Key, Value: r.Value})
		})
		index, due := indexer.Due(start)
		if !due {
			return nil
		}
		_, err := b.Produce(Topic, n.shard, testutil.Message{Key: []byte(n.workers[0].group), Value: wire.AppendRecord(nil, &index)})
		return err
	}
	require.NoError(b.t, n.afterSnapshots())
}

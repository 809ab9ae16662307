package statuspage

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestGroupListFinishesASlowFirstScanThenReadsOnlyNewRecords(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		const shard, groups = 0, 20
		b := testenv.NewBroker(t)
		b.NewNeighbours(1, testenv.GroupsInShard(shard, "job", 1)...).Leave()
		neighbours := b.NewNeighbours(groups, testenv.GroupsInShard(shard, "service", groups)...)
		neighbours.Age(time.Minute, 20_000)
		size := b.ShardBytes(shard)
		link := b.NewLink(size/70, 2*time.Millisecond)
		cluster, err := marshal.Dial("page", b.Addrs(), marshal.WithSaramaConfig(link.Config("page")), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer cluster.Terminate()
		page := New(cluster.Admin())
		summaries := func() []listedGroup { return listed(t, page) }

		require.Equal(t, http.StatusServiceUnavailable, get(page, "/?data=groups").Code)
		time.Sleep(80 * time.Second)
		require.Len(t, summaries(), groups+1)
		assert.Less(t, link.Downloaded(), size*12/10)

		before := link.Downloaded()
		neighbours.Age(summariesInterval, 800)
		summaries() // starts the refresh, which the slow link makes longer than a request waits
		time.Sleep(slowRead)
		for _, g := range summaries()[1:] {
			assert.Equal(t, 1, g.Members, g.Name)
		}
		assert.Less(t, link.Downloaded()-before, 2*(b.ShardBytes(shard)-size), "a refresh must download only the new records, once, and each group's metadata")
	})
}

func TestMain(m *testing.M) { testutil.VerifyNoLeaks(m) }

//go:build integration && chaos

package integration

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal/internal/testenv/hooklog"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// transactions is a background producer that writes in transactions, and aborts some of them.
type transactions struct {
	stop    context.CancelFunc
	wg      sync.WaitGroup
	ended   int // transactions that it committed or aborted
	unknown int // transactions with an unknown outcome, which the broker or the next producer decides
}

func (c *chaos) transact() *transactions {
	ctx, stop := context.WithCancel(context.Background())
	t := &transactions{stop: stop}
	c.t.Cleanup(func() { stop(); t.wg.Wait() })
	seed := c.rng.Uint64()
	t.wg.Go(func() {
		for ctx.Err() == nil {
			if err := c.transactAs(ctx, t, &seed); err != nil {
				t.unknown++
				wait := time.NewTimer(200 * time.Millisecond)
				select {
				case <-wait.C:
				case <-ctx.Done():
				}
				wait.Stop()
			}
		}
	})
	return t
}

// transactAs creates one transactional producer, and writes transactions with it until an error occurs.
func (c *chaos) transactAs(ctx context.Context, t *transactions, seed *uint64) error {
	cfg := sarama.NewConfig()
	cfg.Version = sarama.V3_6_0_0
	cfg.Producer.Idempotent, cfg.Producer.RequiredAcks, cfg.Net.MaxOpenRequests = true, sarama.WaitForAll, 1
	cfg.Producer.Transaction.ID, cfg.Producer.Transaction.Timeout = "chaos-"+c.run, 10*time.Second
	cfg.Producer.Return.Successes, cfg.Producer.Partitioner = true, sarama.NewManualPartitioner
	cfg.Net.DialTimeout, cfg.Net.ReadTimeout, cfg.Net.WriteTimeout = 5*time.Second, 5*time.Second, 5*time.Second
	client, err := sarama.NewClient(c.addrs, cfg) // a producer leaks its own client if its first request fails
	if err != nil {
		return err
	}
	defer client.Close()
	p, err := sarama.NewSyncProducerFromClient(client)
	if err != nil {
		return err
	}
	defer p.Close()
	each := time.NewTicker(pace)
	defer each.Stop()
	for {
		select {
		case <-each.C:
		case <-ctx.Done():
			return nil
		}
		if err := p.BeginTxn(); err != nil {
			return err
		}
		var messages []*sarama.ProducerMessage
		for i := range int32(txnPartitions) {
			messages = append(messages, &sarama.ProducerMessage{Topic: c.txn, Partition: i, Value: sarama.StringEncoder("in a transaction")})
		}
		if err := p.SendMessages(messages); err != nil {
			return errors.Join(err, p.AbortTxn())
		}
		end := p.CommitTxn
		if *seed = *seed*6364136223846793005 + 1442695040888963407; *seed>>62 == 0 {
			end = p.AbortTxn
		}
		if err := end(); err != nil {
			return err
		}
		t.ended++
	}
}

// committed reads the transactional topic with franz-go, and returns the offsets of its committed messages.
func (c *chaos) committed() map[testutil.Place][]testutil.Span {
	c.t.Helper()
	ends := map[int32]int64{}
	client, err := sarama.NewClient(c.addrs, sarama.NewConfig())
	require.NoError(c.t, err)
	defer client.Close()
	from := map[int32]kgo.Offset{}
	for p := range int32(txnPartitions) {
		ends[p], err = client.GetOffset(c.txn, p, sarama.OffsetNewest)
		require.NoError(c.t, err)
		from[p] = kgo.NewOffset().At(0)
	}
	reader, err := kgo.NewClient(kgo.SeedBrokers(c.addrs...), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords(),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{c.txn: from}))
	require.NoError(c.t, err)
	defer reader.Close()
	produced := map[testutil.Place][]testutil.Span{}
	ctx := c.within(patience)
	for len(ends) > 0 {
		fetches := reader.PollFetches(ctx)
		require.NoError(c.t, fetches.Err())
		fetches.EachRecord(func(r *kgo.Record) {
			if !r.Attrs.IsControl() {
				place := testutil.Place{Topic: c.txn, Partition: r.Partition}
				produced[place] = append(produced[place], testutil.Span{From: r.Offset, To: r.Offset + 1})
			}
			if r.Offset+1 >= ends[r.Partition] { // the last record is a transaction marker
				delete(ends, r.Partition)
			}
		})
	}
	return produced
}

// end stops the producers, waits until the workers have read everything, and runs the checkers.
func (c *chaos) end() {
	c.transactions.stop()
	c.transactions.wg.Wait()
	c.t.Logf("transactions: %d committed or aborted, %d with an unknown outcome", c.transactions.ended, c.transactions.unknown)
	for _, topic := range slices.Concat([]string{c.parts, c.truncated, c.recreatedTopic}, c.wholes, c.joined) {
		c.stopProducing(topic)
	}
	c.sleep(12 * time.Second) // lets the broker abort any transaction that a producer left open
	for place, spans := range c.committed() {
		for _, s := range spans {
			c.wrote(place, s.From, s.To)
		}
	}
	c.finish()
	c.archiveProduced()
	maps.Copy(c.produced, c.archived)
	logs, err := testutil.ReadHandoutLogs(c.dir)
	require.NoError(c.t, err)
	hooks, err := hooklog.Read(c.dir)
	require.NoError(c.t, err)
	c.checkHooks(hooks, logs)
	testutil.NameLives(logs, c.recreatedTopic, c.createdAt, pace)
	removed := c.excludeDeleted(&logs)
	assert.NoError(c.t, checkNewestMessageIsLast(logs[:len(logs)-1], logs[len(logs)-1].Finishes, c.losses))
	v := testutil.Judge(testutil.Evidence{Logs: separateRestarts(hooks, logs), Produced: c.produced, CommitWithin: 30 * time.Second, Losses: c.losses})
	causes := map[testutil.Cause]int64{}
	for _, d := range v.Repeats {
		causes[d.Cause] += d.Offsets.To - d.Offsets.From
	}
	c.report()
	c.t.Logf("delivery check: %s", v.Line())
	for _, f := range v.Failovers {
		if f.Took > c.ttl+5*time.Second {
			c.t.Logf("%v stalled for %v after %s was killed, until %s received a message", f.Place, f.Took.Round(time.Millisecond), f.From, f.To)
		}
	}
	for _, h := range v.Handovers {
		if h.Took > 5*time.Second {
			c.t.Logf("%v stalled for %v in the handover from %s to %s", h.Place, h.Took.Round(time.Millisecond), h.From, h.To)
		}
	}
	assert.NoError(c.t, v.Err())
	assert.NoError(c.t, workers.CheckCoPartitioned(testutil.Evidence{Logs: logs, Losses: c.losses}, c.joined...))
	fmt.Printf("chaos: lost=%d overlaps=%d regressions=%d duplicates=%d (killed %d, frozen or cut off %d, unfinished %d, above one %d, log lost %d)"+
		" delivered=%d removed=%d excused=%d in %d losses of the coordination topic\n", v.Lost, v.Overlaps, v.Regressions, v.Duplicates,
		causes[testutil.AfterKill], causes[testutil.AfterFreeze], causes[testutil.NotFinished], causes[testutil.AboveOne], causes[testutil.AfterLoss],
		v.Delivered, removed, v.Excused, len(c.losses))
}

// checkHooks checks the order of the calls of claim hooks. It must run before testutil.NameLives, which
// gives each incarnation of the re-created topic its own name in the delivery logs.
func (c *chaos) checkHooks(hooks map[string][]hooklog.Entry, logs []testutil.ProcessLog) {
	calls, ok := map[hooklog.Hook]int{}, map[hooklog.Hook]int{}
	for _, e := range slices.Concat(slices.Collect(maps.Values(hooks))...) {
		if !e.Returned {
			calls[e.Hook]++
		} else if e.OK {
			ok[e.Hook]++
		}
	}
	c.t.Logf("hooks: %d OnAssigned (%d successful), %d OnRevoked (%d timely), %d OnLost",
		calls[hooklog.Assigned], ok[hooklog.Assigned], calls[hooklog.Revoked], ok[hooklog.Revoked], calls[hooklog.Lost])
	assert.Positive(c.t, ok[hooklog.Revoked], "timely calls of OnRevoked")
	assert.NoError(c.t, checkHooks(hooks, logs, c.losses, c.recreatedTopic))
}

// excludeDeleted stops the checkers from expecting messages that were deleted, with their topic or by
// DeleteRecords, before they were delivered. It returns their number. It also appends a log that marks
// the deleted offsets as finished, to cover the messages that were in flight.
func (c *chaos) excludeDeleted(logs *[]testutil.ProcessLog) (n int64) {
	delivered := map[testutil.Place]map[int64]bool{}
	for i := range *logs {
		for _, h := range (*logs)[i].Handouts {
			if delivered[h.Place] == nil {
				delivered[h.Place] = map[int64]bool{}
			}
			for o := h.First; o <= h.Last; o++ {
				delivered[h.Place][o] = true
			}
		}
	}
	excuse := testutil.ProcessLog{Process: "administrator"}
	drop := func(p testutil.Place, below, at int64) {
		var kept []testutil.Span
		for _, s := range c.produced[p] {
			for o := s.From; o < s.To; o++ {
				if o < below && !delivered[p][o] {
					n++
				} else if k := len(kept); k > 0 && kept[k-1].To == o {
					kept[k-1].To++
				} else {
					kept = append(kept, testutil.Span{From: o, To: o + 1})
				}
			}
		}
		c.produced[p] = kept
		excuse.Finishes = append(excuse.Finishes, testutil.Finish{Place: p, At: at, Last: below - 1})
	}
	for _, t := range c.truncations {
		drop(t.place, t.below, t.at)
	}
	for i, at := range c.createdAt[1:] {
		for p := range int32(recreatedPartitions) {
			drop(testutil.Place{Topic: testutil.NameOfLife(c.recreatedTopic, i), Partition: p}, math.MaxInt32, at)
		}
	}
	*logs = append(*logs, excuse)
	return n
}

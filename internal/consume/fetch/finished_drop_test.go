package fetch

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/window"
)

func TestLeaderChangeDropsUnfetchedFinishedRangesAndNotifiesTheOwner(t *testing.T) {
	var p Partition
	withdrawals := make(chan struct{}, 1)
	p.Init(&Fetcher{}, nil, Start{
		MaxInFlight: 100, Withdrawals: withdrawals,
		Finished: Finished{Ranges: window.Ranges{{From: 2, To: 8}, {From: 9, To: 12}}, LeaderEpoch: 3},
	})
	in := appender{p: &p, epoch: 3, end: 12}
	require.True(t, in.put(&Batch{}, 5, 3))

	in.epoch = 4
	assert.False(t, in.put(&Batch{}, 12, 3), "the response must be discarded")
	assert.False(t, p.record.MayFetch(), "nothing may be fetched until the leader has responded")
	p.follow(p.record.Answered(p.next, progress.EpochEnd{Asked: 4, Epoch: 2, Offset: 12}))
	_, finished := p.Progress()
	assert.Equal(t, Finished{Ranges: window.Ranges{{From: 2, To: 5}}, LeaderEpoch: 4, Withdrawing: true}, finished)
	assert.Len(t, withdrawals, 1)

	p.ConfirmWithdrawal()
	in.generation = p.generation
	assert.True(t, in.put(&Batch{}, 12, 3))
	_, finished = p.Progress()
	assert.Equal(t, Finished{Ranges: window.Ranges{{From: 2, To: 5}}, LeaderEpoch: 4}, finished)
}

// The partition inherits finished ranges from its previous owner. Whenever the leader changes, the
// finished offsets that are redelivered are the highest ones.
func TestLeaderChangeRedeliversOnlyTheHighestFinishedOffsets(t *testing.T) {
	const end = 40
	for seed := range uint64(500) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var inherited window.Ranges
		for from := int64(1); from < end-10; from = inherited.End() + 1 + rng.Int64N(3) {
			inherited = append(inherited, window.Range{From: from, To: from + 1 + rng.Int64N(9)})
		}
		var p Partition
		p.Init(&Fetcher{}, nil, Start{MaxInFlight: end, Finished: Finished{Ranges: inherited}})
		var queued []int64
		for epoch := int32(0); p.next < end; {
			if rng.IntN(6) == 0 {
				epoch++
			}
			from, to, batches := p.next, min(p.next+1+rng.Int64N(4), end), len(p.queue)
			in := appender{p: &p, generation: p.generation, epoch: epoch, next: from, end: end}
			in.put(&Batch{}, to, 0)
			in.skipFinished(from)
			if last, _, asking := p.record.Question(); asking {
				p.follow(p.record.Answered(p.next, progress.EpochEnd{Asked: epoch, Epoch: last - rng.Int32N(2), Offset: rng.Int64N(2 * end)}))
			}
			p.ConfirmWithdrawal()
			for offset := from; offset < to && len(p.queue) > batches; offset++ {
				queued = append(queued, offset)
			}
		}
		repeating := false
		for offset := range int64(end) {
			delivered := slices.Contains(queued, offset) && p.win.Omitted().Next(offset) == offset
			finished := inherited.Next(offset) != offset
			require.True(t, delivered || finished && !repeating, "seed %d, offset %d", seed, offset)
			repeating = repeating || finished && delivered
		}
	}
}

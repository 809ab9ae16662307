package fetch

import (
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/window"
)

func TestCommittedOffsetAndFinishedRangesAreReadAtomically(t *testing.T) {
	const messages = 2000
	var p Partition
	p.Init(nil, nil, Start{MaxInFlight: messages})
	p.TrackFinished()
	for offset := range int64(messages) {
		if p.win.Add(offset); offset%2 == 1 {
			p.win.Done(offset)
		}
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		for offset := int64(0); offset < messages; offset += 2 {
			_, err := p.Done(offset)
			assert.NoError(t, err)
		}
	})
	for position, finished := p.Progress(); position < messages; position, finished = p.Progress() {
		assert.Equal(t, position+1, finished.Ranges[0].From)
	}
}

func TestInheritedFinishedRangesAreSkippedOnlyUnderTheirLeaderEpoch(t *testing.T) {
	for name, test := range map[string]struct {
		epoch           int32
		end, read, want int64
	}{
		"same leader":            {3, 1e8, 10, 1e8},
		"nothing read":           {3, 1e8, 1, 1},
		"next request passes it": {3, 1e8, 6e7, 6e7},
		"new leader":             {4, 1e8, 10, 10},
		"unknown leader":         {-1, 1e8, 10, 10},
		"shorter log":            {3, 1e8 - 1, 10, 10},
	} {
		var p Partition
		p.Init(&Fetcher{}, nil, Start{Offset: 1, Finished: Finished{Ranges: window.Ranges{{From: 1, To: 1e8}}, LeaderEpoch: 3}})
		in := appender{p: &p, epoch: test.epoch, next: 1, end: test.end}
		if !in.put(nil, test.read, 0) { // the ranges were dropped, and the batch is fetched again
			p.record.Answered(p.next, progress.EpochEnd{Asked: test.epoch, Epoch: -1})
			in.generation = p.generation
			in.put(nil, test.read, 0)
		}
		in.skipFinished(1)
		assert.Equal(t, test.want, p.Position(), name)
	}
}

func TestRefetchingStillDetectsTruncationOfFinishedRanges(t *testing.T) {
	for next, want := range map[int64]int32{5: 3, 20: -1} {
		var p Partition
		p.Init(&Fetcher{}, nil, Start{MaxInFlight: 1})
		p.TrackFinished()
		in := appender{p: &p, epoch: 3, end: 10}
		in.put(nil, 10, 0)
		p.refetch(next)
		assert.Equal(t, want, p.lastEpoch)
	}
}

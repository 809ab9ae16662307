package fetch

import (
	"context"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
)

// A partition with inherited ranges stops when a new leader responds, until that leader has said which of
// their records it has. Its progress.Record decides what follows.

const (
	electionProblem = "election"

	// The pauses after failed requests. With them, a Record gives up after about 25 s.
	minAskPause = 20 * time.Millisecond
	maxAskPause = time.Second
)

// watchElections sends the questions of the partitions' records until ctx ends.
func (f *Fetcher) watchElections(ctx context.Context) {
	backoff := kafka.Backoff{Min: minAskPause, Max: maxAskPause}
	for {
		select {
		case <-ctx.Done():
			return
		case <-f.questions:
		}
		report := f.reporter(electionProblem, "cannot check finished ranges after a leader election", kafka.IOLimit+maxAskPause+f.retryPeriod())
		unanswered, err := f.askLeaders(ctx)
		if err == nil {
			f.config.Problems.Clear(electionProblem)
			backoff.Reset()
			continue
		}
		if ctx.Err() != nil {
			return
		}
		report(err)
		f.RefreshMetadata()
		clock.Sleep(ctx, backoff.Next())
		for _, p := range unanswered {
			p.mu.Lock()
			p.follow(p.record.Unanswered(p.next))
			p.mu.Unlock()
			f.Wake(p)
		}
	}
}

// askLeaders sends the open questions and applies the responses. It returns the partitions that got none.
func (f *Fetcher) askLeaders(ctx context.Context) (unanswered []*Partition, err error) {
	asking, queries := f.openQuestions()
	ctx, cancel := context.WithTimeout(ctx, kafka.IOLimit)
	defer cancel()
	var failed problems.PartitionErrors
	for i, end := range f.config.Client.EpochEnds(ctx, queries) {
		p := asking[i]
		if end.Err != nil {
			failed.Add(p.topic, p.id, end.Err)
			unanswered = append(unanswered, p)
			continue
		}
		p.mu.Lock()
		p.follow(p.record.Answered(p.next, end.EpochEnd))
		p.mu.Unlock()
		f.Wake(p)
	}
	return unanswered, failed.Err()
}

func (f *Fetcher) openQuestions() (asking []*Partition, queries []kafka.FetchPart) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for p := range f.partitions {
		p.mu.Lock()
		lastEpoch, leaderEpoch, ok := p.record.Question()
		p.mu.Unlock()
		if ok {
			asking = append(asking, p)
			queries = append(queries, kafka.FetchPart{Topic: p.topic, Partition: p.id, LeaderEpoch: leaderEpoch, LastEpoch: lastEpoch})
		}
	}
	return asking, queries
}

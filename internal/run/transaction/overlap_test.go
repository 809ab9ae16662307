package transaction

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/run/output"
)

// backlog returns entries of 100 KB, with offsets below end. A transaction writes its outputs in
// chunks. The first chunk has room for two of these entries, and the second for five.
func (c claim) backlog(from, end int64) (entries []*output.Entry) {
	key := make([]byte, 100_000)
	for offset := from; offset < end; offset++ {
		e := c.entry(offset)
		e.Records[0].Key = key
		entries = append(entries, e)
	}
	return entries
}

func TestTransactionAlternatesBetweenInputPartitions(t *testing.T) {
	withFixture(t, func(r *fixture) {
		a, b := r.start(0), r.start(1)
		r.add(slices.Concat(a.backlog(0, 2), b.backlog(0, 2))...)
		r.pass(settled)
		assert.Equal(t, []string{"0/0", "1/0", "0/1", "1/1"}, r.outputs)
	})
}

func TestTransactionOutOfTimeCommitsWhatItWroteOfEachPartition(t *testing.T) {
	withFixture(t, func(r *fixture) {
		a, b := r.start(0), r.start(1)
		r.do(func() { r.writeTakesPerByte = 4 * time.Microsecond })
		r.add(slices.Concat(a.backlog(0, 20), b.backlog(0, 20))...)
		r.pass(5 * time.Second)
		assert.Less(t, len(r.outputs), 20)
		for partition := range int32(2) {
			covered := r.checkpoint(partition).Next
			assert.Positive(t, covered)
			assert.Contains(t, r.outputs, name(partition, covered-1))
			assert.NotContains(t, r.outputs, name(partition, covered))
		}
		r.pass(time.Minute)
		assert.Len(t, r.outputs, 40)
	})
}

func TestCheckpointIsNotCommittedIfAConcurrentOutputWriteFails(t *testing.T) {
	withFixture(t, func(r *fixture) {
		a := r.start(0)
		r.do(func() { r.writeTakesPerByte = 100 * time.Nanosecond })
		r.onEach("write", func(n int64) error {
			if n == 1 {
				return errLost
			}
			return nil
		})
		r.add(a.backlog(0, 4)...)
		r.pass(settled)
		assert.ElementsMatch(t, []string{"write", "write", "offsets"}, r.calls[:3])
		assert.Equal(t, "reset", r.calls[3])
		assert.Equal(t, []string{"0/0", "0/1", "0/2", "0/3"}, r.outputs)
	})
}

func TestNextTransactionWritesOnlyOutputsUntilTheLastCommitIsVisible(t *testing.T) {
	withFixture(t, func(r *fixture) {
		a := r.start(0)
		r.on("end", func() error {
			r.applyCommit()
			r.unstableUntil[0], r.waiting, r.calls = time.Now().Add(2*settled), a.backlog(4, 20), nil
			return nil
		})
		r.add(a.backlog(0, 4)...)
		r.pass(settled)
		others := slices.DeleteFunc(slices.Clone(r.calls), func(call string) bool { return call == "fetch" })
		assert.Regexp(t, "^resume( write)+$", strings.Join(others, " "))
		r.pass(2 * settled)
		assert.Len(t, r.outputs, 20)
	})
}

// After a transaction with a backlog, the Committer sends some requests of the next transaction
// concurrently; see overlap.go. The test detects that by the call of Resume, which opens such a
// transaction.
func TestTransactionsKeepOverlappingAfterABriefPauseButNotALongOne(t *testing.T) {
	for pause, resumes := range map[time.Duration]int{idlePoll / 2: 1, settled: 0} {
		withFixture(t, func(r *fixture) {
			a := r.start(0)
			r.add(a.backlog(0, 4)...)
			r.pass(pause)
			r.add(a.entry(4))
			r.pass(settled)
			assert.Len(t, r.outputs, 5)
			assert.Equal(t, resumes, r.count("resume"))
		})
	}
}

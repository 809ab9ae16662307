package transaction

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/protocol/txn"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// plenty is a number of handled messages that is high enough to keep a transaction open, so that it
// also takes the outputs that arrive while it writes.
const plenty = 2500

// onEach runs hook on every later call with the given name, and passes it the call's number, starting at 0.
func (r *fixture) onEach(call string, hook func(n int64) error) {
	var n int64
	var again func() error
	again = func() error {
		r.hooks[call] = again
		n++
		return hook(n - 1)
	}
	r.on(call, again)
}

// commits returns a pointer to the number of outputs in each further transaction. It checks that each checkpoint
// covers exactly the messages whose outputs are committed with it or before.
func (r *queueFixture) commits() *[]int {
	var sizes []int
	r.onEach("end", func(int64) error {
		sizes = append(sizes, len(r.open))
		r.applyCommit()
		covered, checkpoint := 0, r.checkpoint(0)
		written := map[string]bool{}
		for _, value := range r.outputs {
			written[value] = true
		}
		for offset := range checkpoint.End() {
			if checkpoint.Covers(offset) {
				if covered++; !assert.True(r.t, written[name(0, offset)], "offset %d has no output", offset) {
					break
				}
			}
		}
		assert.Equal(r.t, len(r.outputs), covered)
		return nil
	})
	return &sizes
}

func TestOpenTransactionTakesNewOutputsOnlyIfManyArrive(t *testing.T) {
	for more, want := range map[int64][]int{200: {100, 200}, plenty: {100 + plenty}} {
		withQueueFixture(t, progress.Set{}, func(r *queueFixture) {
			commits := r.commits()
			r.on("write", func() error { r.enqueue(100, 100+more, 1); return nil })
			r.emit(0, 100, 1)
			assert.Equal(t, want, *commits)
			r.expect(100 + more)
		})
	}
}

func TestOutputsAddedToAnOpenTransactionShareItsLastWriteRequest(t *testing.T) {
	withQueueFixture(t, progress.Set{}, func(r *queueFixture) {
		r.do(func() { r.afterTake = func() { r.enqueue(100, 100+plenty, 1) } })
		r.emit(0, 100, 1)
		assert.Equal(t, 1, r.count("write"))
		r.expect(100 + plenty)
	})
}

func TestASteadyStreamDoesNotKeepATransactionOpen(t *testing.T) {
	withQueueFixture(t, progress.Set{}, func(r *queueFixture) {
		r.do(func() { r.outputKey, r.writeTakesPerByte = []byte("k"), txn.ExtendFor*2/3/plenty })
		commits := r.commits()
		r.onEach("write", func(n int64) error {
			r.enqueue((n+1)*plenty, min(n+2, 3)*plenty, 1)
			return nil
		})
		r.emit(0, plenty, 1)
		assert.Equal(t, []int{2 * plenty, plenty}, *commits)
	})
}

func TestOpenTransactionTakesOnlyTheNewOutputsThatFitInItsCheckpoint(t *testing.T) {
	withQueueFixture(t, progress.Set{}, func(r *queueFixture) {
		r.source.committer.limitMetadata(4 * txn.MinMetadata)
		commits := r.commits()
		r.on("write", func() error { r.enqueue(1, 2*plenty, 2); return nil })
		r.emit(2*plenty, 2*plenty+40, 2)
		assert.Greater(t, (*commits)[0], 20)
		assert.Less(t, (*commits)[0], plenty)
	})
}

func TestOpenTransactionTakesNoNewOutputsAfterALeaderElection(t *testing.T) {
	withQueueFixture(t, progress.Set{}, func(r *queueFixture) {
		commits := r.commits()
		r.on("write", func() error {
			r.input.Buffer.Init(nil, nil, fetch.Start{Reached: 2})
			r.enqueue(100, 100+plenty, 1)
			return nil
		})
		r.emit(0, 100, 1)
		assert.Equal(t, []int{100, plenty}, *commits)
		r.expect(100 + plenty)
	})
}

func TestTransactionRetriedAfterARefusedOutputTakesNoNewOutputs(t *testing.T) {
	withQueueFixture(t, progress.Set{}, func(r *queueFixture) {
		commits := r.commits()
		r.do(func() { r.refuse["0/0"] = kafka.ErrTooLarge })
		r.on("reset", func() error { r.enqueue(1, plenty*busyKeys, busyKeys); return nil })
		r.emit(0, 100, 2)
		assert.Equal(t, 40, (*commits)[0])
	})
}

// Each round picks random sizes of outputs and bursts, a random network speed, and random failures.
func TestOutputsAddedToOpenTransactionsCommitOnceUnderRandomFailures(t *testing.T) {
	for seed := range rounds.Count(40, 4) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			withQueueFixture(t, progress.Set{}, func(r *queueFixture) { runRandomExtensions(r, rand.New(rand.NewPCG(seed, 0))) })
		})
	}
}

func runRandomExtensions(r *queueFixture, random *rand.Rand) {
	upTo := func(bits int) int { return 1 << random.IntN(bits+1) }
	r.do(func() { r.outputKey, r.writeTakesPerByte = make([]byte, upTo(10)), time.Duration(upTo(12)) })
	r.commits()
	end := int64(100)
	r.onEach("write", func(n int64) error {
		if n >= 6 {
			clear(r.refuse)
			return nil
		}
		from := end
		end += int64(2 * plenty / upTo(3))
		r.enqueue(from, end, 1)
		switch random.IntN(12) {
		case 0:
			return errLost
		case 1, 2:
			r.refuse[name(0, from+random.Int64N(end-from))] = kafka.ErrTooLarge
		case 3:
			r.hooks["heartbeat"] = func() error { return errLost }
		}
		return nil
	})
	r.emit(0, end, 1)
	r.pass(100 * settled)
	r.expect(end)
	assert.Zero(r.t, r.input.Bytes())
}

package test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// recordingReader reads a consumer, commits what it reads, and records both in a delivery log for checkedRun.verify.
type recordingReader struct {
	log  *testutil.HandoutLog
	mu   sync.Mutex
	seen map[testutil.Place]bool // the partitions of which it has committed a message
}

// checkedRun is a test run that records every claim and delivery, so that verify can check them at the end.
type checkedRun struct {
	*testEnv
	dir              string
	cancel           context.CancelFunc
	ctx              context.Context
	wg               sync.WaitGroup
	recordingReaders []*recordingReader
	next             map[testutil.Place]int64
	clocks           clocks

	mu        sync.Mutex
	committed map[message]bool // by any reader
	commits   int              // including those of redelivered messages
}

// message identifies a message.
type message struct {
	testutil.Place
	offset int64
}

// clocks converts the fake clock's times to those of testutil.Now. A delivery log uses the real clock, which
// also orders the calls that happen at the same fake time.
type clocks struct {
	mu   sync.Mutex
	fake []time.Time
	real []int64
}

func (c *clocks) read() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.real, c.fake = append(c.real, testutil.Now()), append(c.fake, time.Now())
}

// before converts the fake time t to a real time. Of the recorded pairs of clock readings, it uses the
// last whose fake time is earlier than t, or the first pair if there is none.
func (c *clocks) before(t time.Time) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	reached, _ := slices.BinarySearchFunc(c.fake, t, time.Time.Compare)
	return c.real[max(reached-1, 0)]
}

func newCheckedRun(t *testing.T, b *testEnv) *checkedRun {
	r := &checkedRun{testEnv: b, dir: t.TempDir(), next: map[testutil.Place]int64{}, committed: map[message]bool{}}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	t.Cleanup(func() { r.cancel(); r.wg.Wait() })
	r.clocks.read()
	r.wg.Go(func() {
		for tick := time.Tick(5 * time.Millisecond); r.ctx.Err() == nil; <-tick {
			r.clocks.read()
		}
	})
	return r
}

// watch starts a recordingReader that reads one message from c in each interval of length pace.
func (r *checkedRun) watch(process string, c *marshal.Consumer, pace time.Duration) *recordingReader {
	log, err := testutil.OpenHandoutLog(r.dir, process, process)
	require.NoError(r.t, err)
	events := c.Events(r.ctx)
	r.wg.Go(func() {
		held := map[testutil.Place]int64{}
		for e := range events {
			place := testutil.Place{Topic: e.Topic, Partition: e.Partition}
			switch e.Kind {
			case marshal.ClaimStarted:
				held[place] = e.Token
				log.Held(r.clocks.before(e.Time), e.Topic, e.Partition, e.Token)
			case marshal.ClaimReleased, marshal.ClaimLost:
				if held[place] == e.Token { // A different token means that the claim began before this loop did, so its start was not recorded.
					log.Over(r.clocks.before(e.Time), e.Topic, e.Partition, e.Token)
				}
			}
		}
	})
	w := &recordingReader{log: log, seen: map[testutil.Place]bool{}}
	r.recordingReaders = append(r.recordingReaders, w)
	r.wg.Go(func() {
		tick := time.NewTicker(pace)
		defer tick.Stop()
		for {
			<-tick.C
			before := testutil.Now()
			m, err := c.FetchMessage(r.ctx)
			after := testutil.Now()
			if _, ok := errors.AsType[*marshal.PartitionError](err); ok {
				continue
			}
			if err != nil {
				return
			}
			w.log.Handout(before, after, m.Topic, m.Partition, m.Token(), m.Offset)
			w.log.Finished(m.Topic, m.Partition, m.Token(), m.Offset, m.Offset)
			if m.Commit() == nil {
				r.noteCommit(w, m)
			}
		}
	})
	return w
}

// noteCommit counts m as committed by w.
func (r *checkedRun) noteCommit(w *recordingReader, m *marshal.Message) {
	place := testutil.Place{Topic: m.Topic, Partition: m.Partition}
	w.mu.Lock()
	w.seen[place] = true
	w.mu.Unlock()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.committed[message{place, m.Offset}] = true
	r.commits++
}

// produce writes n messages to each of the first partitions.
func (r *checkedRun) produce(topic string, partitions int32, n int) {
	for p := range partitions {
		place := testutil.Place{Topic: topic, Partition: p}
		eventually(r.t, "a broker to accept the messages", func() bool { // The partition's leader may be moving.
			_, err := r.Fill(topic, p, n, 20)
			return err == nil
		})
		r.next[place] += int64(n)
	}
}

// read waits until every produced message has been committed by some reader. Its time limit applies to
// each further commit and not to the whole wait, because the readers are paced.
func (r *checkedRun) read() {
	r.t.Helper()
	produced := 0
	for _, n := range r.next {
		produced += int(n)
	}
	for commits, distinct := r.progress(); distinct != produced; commits, distinct = r.progress() {
		eventually(r.t, "another commit", func() bool { now, _ := r.progress(); return now > commits })
	}
}

// progress returns the number of commits, and of distinct messages among them.
func (r *checkedRun) progress() (commits, distinct int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.commits, len(r.committed)
}

//

// verify waits until all messages are committed, and stops the readers. It then runs testutil's
// delivery and linearizability checks on their logs.
func (r *checkedRun) verify() {
	r.read()
	r.cancel()
	r.wg.Wait()
	for _, w := range r.recordingReaders {
		require.NoError(r.t, w.log.Close())
	}
	logs, err := testutil.ReadHandoutLogs(r.dir)
	require.NoError(r.t, err)
	e := testutil.Evidence{Logs: logs, Produced: map[testutil.Place][]testutil.Span{}}
	for place, n := range r.next {
		e.Produced[place] = []testutil.Span{{From: 0, To: n}}
	}
	assert.NoError(r.t, testutil.Judge(e).Err())
	l := testutil.Linearize(e)
	assert.NoError(r.t, l.Err())
	r.t.Logf("porcupine: %d operations, %s", l.Operations, l.Line())
}

//go:build integration

package integration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// These values of workers.Reading make a worker emit an output for each message. Package workers does
// not export them.
const (
	runEmit      workers.Reading = "run-emit"
	runBatchEmit workers.Reading = "run-batch-emit"
)

const outputPartitions = 3

// pipeline is a fixture whose workers copy one topic to another, exactly once. A franz-go client reads
// the committed outputs.
type pipeline struct {
	*fixture
	in, out string
	inputs  int32 // the number of input partitions
	reader  *kgo.Client
	fed     int

	outputsMu sync.Mutex
	outputs   []output
	readTo    []int64         // the next offset of each output partition
	newest    map[int32]int64 // when the latest output of each input partition was written
}

// input identifies a message of the input topic.
type input struct {
	partition int32
	offset    int64
}

type output struct {
	input
	key     string
	value   string // of the input
	written int64  // when the output was written, on the clock of testutil.Now
}

func newPipeline(s *fixture, inputs int32, outputConfigs map[string]string) *pipeline {
	return newPipelineTo(s, inputs, outputPartitions, outputConfigs)
}

func newPipelineTo(s *fixture, inputs, outputs int32, outputConfigs map[string]string) *pipeline {
	p := &pipeline{fixture: s, in: s.topic("in", inputs, nil), inputs: inputs, newest: map[int32]int64{}}
	p.out, p.readTo = p.in+"-out", make([]int64, outputs)
	s.create(p.out, outputs, outputConfigs)
	var err error
	p.reader, err = kgo.NewClient(kgo.SeedBrokers(s.addrs...), kgo.ConsumeTopics(p.out), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.KeepControlRecords(), kgo.FetchMaxWait(100*time.Millisecond), kgo.MetadataMinAge(100*time.Millisecond))
	require.NoError(s.t, err)
	var reading sync.WaitGroup
	reading.Go(func() { p.read(s.t.Context()) })
	s.t.Cleanup(func() { reading.Wait(); p.reader.Close() })
	return p
}

func (p *pipeline) read(ctx context.Context) {
	for fetches := p.reader.PollFetches(ctx); ctx.Err() == nil; fetches = p.reader.PollFetches(ctx) {
		fetches.EachError(func(_ string, partition int32, err error) { p.t.Logf("reading %s/%d: %v", p.out, partition, err) })
		p.outputsMu.Lock()
		fetches.EachRecord(p.record)
		p.outputsMu.Unlock()
	}
}

func (p *pipeline) record(r *kgo.Record) {
	p.readTo[r.Partition] = r.Offset + 1
	if r.Attrs.IsControl() {
		return
	}
	o := output{key: string(r.Key), written: testutil.Now() - time.Since(r.Timestamp).Nanoseconds()}
	_, err := fmt.Sscan(string(r.Value), &o.partition, &o.offset)
	assert.NoError(p.t, err, "output at %s/%d offset %d", p.out, r.Partition, r.Offset)
	o.value = strings.TrimPrefix(string(r.Value), fmt.Sprintf("%d %d ", o.partition, o.offset))
	p.outputs = append(p.outputs, o)
	p.newest[o.partition] = max(p.newest[o.partition], o.written)
}

// exactlyOnce makes a worker part of a pipeline.
func exactlyOnce(w *workers.Worker) { w.Read, w.Options.ExactlyOnce = runEmit, true }

func (p *pipeline) copier(process string, change ...func(*workers.Worker)) workers.Worker {
	return p.worker(process, []string{p.in}, append([]func(*workers.Worker){exactlyOnce}, change...)...)
}

// checkpointGroup is the Kafka group whose offsets the transactions commit.
func (s *fixture) checkpointGroup() string { return s.group + ".marshal-txn" }

// feed writes n messages that cycle through the keys "0" to "999", and returns where each key's messages are.
func (p *pipeline) feed(n int) map[string][]input { return p.feedValue(n, "message") }

func (p *pipeline) feedValue(n int, value string) map[string][]input {
	records := make([]*kgo.Record, n)
	for i := range records {
		records[i] = kgo.KeyStringRecord(strconv.Itoa((p.fed+i)%1000), value)
	}
	p.fed += n
	return p.produce(records...)
}

func (p *pipeline) produce(records ...*kgo.Record) map[string][]input {
	p.t.Helper()
	producer, err := kgo.NewClient(kgo.SeedBrokers(p.addrs...), kgo.DefaultProduceTopic(p.in), kgo.MetadataMinAge(100*time.Millisecond))
	require.NoError(p.t, err)
	defer producer.Close()
	require.NoError(p.t, producer.ProduceSync(p.within(patience), records...).FirstErr())
	byKey := map[string][]input{}
	for _, r := range records {
		p.wrote(testutil.Place{Topic: p.in, Partition: r.Partition}, r.Offset, r.Offset+1)
		byKey[string(r.Key)] = append(byKey[string(r.Key)], input{r.Partition, r.Offset})
	}
	return byKey
}

// count returns the number of committed outputs that have been read.
func (p *pipeline) count() int {
	p.outputsMu.Lock()
	defer p.outputsMu.Unlock()
	return len(p.outputs)
}

func (p *pipeline) awaitOutputs(n int) {
	p.t.Helper()
	p.wait(fmt.Sprint(n, " committed outputs"), func() bool { return p.count() >= n })
}

// flowsSince reports whether each input partition has a committed output that was written after at.
func (p *pipeline) flowsSince(at int64) bool {
	p.outputsMu.Lock()
	defer p.outputsMu.Unlock()
	for partition := range p.inputs {
		if p.newest[partition] <= at {
			return false
		}
	}
	return true
}

// committedOutputs returns all outputs, once every transaction that has written one has ended.
func (p *pipeline) committedOutputs() []output {
	p.t.Helper()
	var queries []kafka.OffsetQuery
	for partition := range int32(len(p.readTo)) {
		queries = append(queries, kafka.OffsetQuery{Topic: p.out, Partition: partition, At: sarama.OffsetNewest})
	}
	p.wait("the reader to reach the end of "+p.out, func() bool {
		ends := p.client.Offsets(p.within(patience), queries)
		p.outputsMu.Lock()
		defer p.outputsMu.Unlock()
		for partition, end := range ends {
			if end.Err != nil || p.readTo[partition] < end.Offset {
				return false
			}
		}
		return true
	})
	p.outputsMu.Lock()
	defer p.outputsMu.Unlock()
	return slices.Clone(p.outputs)
}

// check requires exactly one output for each input, in the order of each key. It expects none for the
// inputs listed in without.
func (p *pipeline) check(without ...input) tally {
	p.t.Helper()
	var want []input
	for place, spans := range p.produced {
		for _, span := range spans {
			for offset := span.From; offset < span.To; offset++ {
				if in := (input{place.Partition, offset}); !slices.Contains(without, in) {
					want = append(want, in)
				}
			}
		}
	}
	result := tallyOutputs(want, p.committedOutputs(), p.losses)
	p.t.Log("outputs:", result)
	assert.NoError(p.t, errors.Join(result.examples...), result.String())
	return result
}

// finishAndCheck ends the workers when they have handled everything, and checks the outputs and the lag
// that Kafka's tools show.
func (p *pipeline) finishAndCheck() tally {
	p.t.Helper()
	p.finish()
	offsets := p.everyInput()
	require.NoError(p.t, p.client.FetchOffsets(p.within(patience), p.group, offsets))
	for _, c := range offsets {
		end := p.end(testutil.Place{Topic: p.in, Partition: c.Partition})
		assert.Equal(p.t, end, max(c.Offset, 0), "the group's offset for partition %d", c.Partition)
	}
	return p.check()
}

func (p *pipeline) everyInput() (cs []kafka.Committed) {
	for partition := range p.inputs {
		cs = append(cs, kafka.Committed{Topic: p.in, Partition: partition})
	}
	return cs
}

// tally compares outputs with inputs.
type tally struct {
	inputs, missing, unexpected, repeated, misordered int

	excused  int // repetitions that a loss of coordination records explains
	examples []error
}

func (t tally) String() string {
	return fmt.Sprintf("inputs=%d missing=%d unexpected=%d repeated=%d misordered=%d excused=%d",
		t.inputs, t.missing, t.unexpected, t.repeated, t.misordered, t.excused)
}

func (t *tally) find(counter *int, in input, what string) {
	if *counter++; *counter <= 5 {
		t.examples = append(t.examples, fmt.Errorf("partition %d offset %d: %s", in.partition, in.offset, what))
	}
}

// tallyOutputs counts the missing, repeated and misordered outputs. The outputs of each key must be in
// the offset order of their inputs.
//
// A partition can have two owners while coordination records are lost, so a repetition is excused if
// either copy was written then. A missing output or a wrong order never is.
func tallyOutputs(want []input, outputs []output, losses []testutil.Loss) tally {
	duringLoss := func(o output) bool {
		return slices.ContainsFunc(losses, func(l testutil.Loss) bool { return o.written >= l.From && o.written <= l.To })
	}
	t, first, next := tally{inputs: len(want)}, map[input]output{}, map[string]int64{}
	for _, o := range outputs {
		earlier, repeated := first[o.input]
		switch {
		case repeated && (duringLoss(earlier) || duringLoss(o)):
			t.excused++
		case repeated:
			t.find(&t.repeated, o.input, fmt.Sprintf("output repeated after %v, %v ago",
				time.Duration(o.written-earlier.written), time.Duration(testutil.Now()-o.written)))
		default:
			if o.offset < next[o.key] {
				t.find(&t.misordered, o.input, fmt.Sprintf("output follows that of offset %d of its key", next[o.key]-1))
			}
			first[o.input], next[o.key] = o, max(next[o.key], o.offset+1)
		}
	}
	for _, in := range want {
		if _, ok := first[in]; !ok {
			t.find(&t.missing, in, "no output")
		}
		delete(first, in)
	}
	for in := range first {
		t.find(&t.unexpected, in, "unexpected output")
	}
	return t
}

func TestOutputCheckerCountsEachKindOfViolation(t *testing.T) {
	out := func(offset, written int64) output { return output{input{0, offset}, "key", "", written} }
	want := []input{{0, 0}, {0, 1}, {0, 2}, {0, 3}}
	outputs := []output{out(1, 1), out(0, 2), out(0, 3), out(2, 10), out(2, 30), out(1, 20), out(9, 40)}
	got := tallyOutputs(want, outputs, []testutil.Loss{{From: 10, To: 20}})
	assert.Equal(t, "inputs=4 missing=1 unexpected=1 repeated=1 misordered=1 excused=2", got.String())
	assert.Len(t, got.examples, 4)
}

// stopInTransaction stops a worker with SIGSTOP at a moment when its open transaction has outputs. If
// that does not succeed within limit, it returns false and the worker is stopped anyway.
func (p *pipeline) stopInTransaction(w *workers.Process, limit time.Duration) bool {
	p.t.Helper()
	for begun := time.Now(); ; {
		require.NoError(p.t, w.Signal(syscall.SIGSTOP))
		p.sleep(15 * time.Millisecond) // lets a request in flight reach the broker
		if p.hasOpenOutputs(cmp.Or(w.Client, w.Process)) {
			return true
		}
		if time.Since(begun) >= limit {
			return false
		}
		require.NoError(p.t, w.Signal(syscall.SIGCONT))
		p.sleep(7 * time.Millisecond)
	}
}

// hasOpenOutputs reports whether a client's open transaction includes both outputs and the Kafka group
// to which it commits input offsets. A worker adds that group once its outputs are written.
func (p *pipeline) hasOpenOutputs(client string) bool {
	ctx, list := p.within(time.Second), kmsg.NewPtrListTransactionsRequest()
	list.StateFilters = []string{"Ongoing"}
	ongoing, err := list.RequestWith(ctx, p.reader)
	if err != nil {
		return false
	}
	req := kmsg.NewPtrDescribeTransactionsRequest()
	for _, i := range p.watcher.State().Instances {
		for _, t := range ongoing.TransactionStates {
			if i.Client == client && strings.HasPrefix(t.TransactionalID, p.checkpointGroup()+"/"+i.Instance) { // State shortens instance IDs
				req.TransactionalIDs = append(req.TransactionalIDs, t.TransactionalID)
			}
		}
	}
	if len(req.TransactionalIDs) == 0 {
		return false
	}
	resp, err := req.RequestWith(ctx, p.reader)
	return err == nil && slices.ContainsFunc(resp.TransactionStates, func(s kmsg.DescribeTransactionsResponseTransactionState) bool {
		return s.State == "Ongoing" && len(s.Topics) > 1
	})
}

// awaitAdvice waits until a consumer's health names one of the texts, and returns that text.
func (s *fixture) awaitAdvice(c *marshal.Consumer, texts ...string) (found string) {
	s.t.Helper()
	defer func() { s.t.Log("health:", c.Healthy()) }()
	s.wait(fmt.Sprintf("one of %q", texts), func() bool {
		health := fmt.Sprint(c.Healthy())
		at := slices.IndexFunc(texts, func(text string) bool { return strings.Contains(health, text) })
		if at >= 0 {
			found = texts[at]
		}
		return at >= 0
	})
	return found
}

package combine

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// This file has the options and the faults of the producer. They use separate random numbers, so the
// rest of a seed's plan does not depend on them.

// writePlan is the part of a plan that concerns outputs and dead letters.
type writePlan struct {
	Compression sarama.CompressionCodec
	Partitioner bool // RunOptions.Partitioner is partitionByLastByte
	Timestamps  bool // most outputs have a Timestamp

	OutputPartitions int // 0 for the usual two
	Distance         distance

	BatchLimit   int // max.message.bytes of out and dlq; 0 for the default
	RequestLimit bool

	WriteEvents []event // a step may pick one, in addition to its other event
}

const (
	eventLateWrite    event = "late write"    // a few Produce requests are late or repeated, or lose their response
	eventFailedWrite  event = "failed write"  // a few get an error, before or after the append
	eventInvalidWrite event = "invalid write" // the brokers refuse the records of some messages
	eventQuota        event = "quota"
)

// countWriteFaults returns how many of these events have happened so far.
func (s *simulation) countWriteFaults() int {
	return s.count(eventLateWrite, eventFailedWrite, eventInvalidWrite, eventRefusedCopy, eventQuota)
}

func (p *plan) chooseWrites(r *rand.Rand) {
	if oneIn(r, 3) {
		p.Compression = pick(r, sarama.CompressionGZIP, sarama.CompressionSnappy, sarama.CompressionLZ4, sarama.CompressionZSTD)
	}
	p.Partitioner = oneIn(r, 3)
	p.Timestamps = oneIn(r, 3)
	if oneIn(r, 3) { // every record fits, even a dead letter with its headers
		p.BatchLimit = max(p.Padding, p.OutputPadding) + pick(r, 4*kB, 64*kB)
	}
	if p.Theme == themeBusyOutputs {
		p.Compression = sarama.CompressionNone // compression would remove the padding
	}
	if !p.Emit && p.Callback || p.KillerAt > 0 || p.BusyKey || p.Pace > 0 { // nothing is written, or write faults would disturb what this scenario tests
		return
	}
	p.RequestLimit = p.Theme == themeFullMemory
	// Most seeds that have no other faults get no write faults either, because the checks are stricter
	// for a plan without faults.
	if p.hasFaults() != oneIn(r, 4) || p.Theme == themeBusyOutputs {
		p.WriteEvents = append(someOf(r, eventFailedWrite, eventInvalidWrite, eventQuota), eventLateWrite)
	}
}

func (p *plan) outputPartitions() int32 { return int32(cmp.Or(p.OutputPartitions, 2)) }

// prepareWrites creates the topics that workers write to, and the gateway if the plan needs one.
func (s *simulation) prepareWrites() {
	configs := map[string]string{}
	if s.BatchLimit > 0 {
		configs["max.message.bytes"] = strconv.Itoa(s.BatchLimit)
	}
	must(s.t, s.broker.CreateTopic("out", s.outputPartitions(), configs))
	must(s.t, s.broker.CreateTopic("dlq", 1, configs))
	if s.RequestLimit || len(s.WriteEvents) > 0 || slices.Contains(s.Events, eventEarlyDeletion) || s.Distance != (distance{}) {
		s.gateway = newGateway(s.t, s.broker.Cluster)
		s.gateway.distance = s.Distance
	}
	if s.RequestLimit {
		s.gateway.limitRequests(requestLimit{bytes: mB})
	}
}

func (s *simulation) configureProducer(config *sarama.Config) {
	config.Producer.Compression = s.Compression
}

func partitionByLastByte(key []byte, partitions int32) (int32, error) {
	if len(key) == 0 {
		return 0, nil
	}
	return int32(key[len(key)-1]) % partitions, nil
}

// timestampOf returns the Timestamp of a message's outputs. They are not in the order of the messages.
func (s *simulation) timestampOf(in *input) time.Time {
	if !s.Timestamps || in.id%5 == 0 {
		return time.Time{}
	}
	return time.UnixMilli(int64(in.id) * 7919 % 1000 * 86_400_001)
}

// checkOutputOptions checks the partition, the timestamp and the codec of an output.
func (s *simulation) checkOutputOptions(record *kgo.Record, in *input, c *call) {
	want := record.Partition
	if s.Partitioner {
		want, _ = partitionByLastByte(record.Key, s.outputPartitions())
	} else if record.Key != nil {
		want = javaPartition(record.Key, int(s.outputPartitions()))
	}
	if record.Partition != want {
		s.violate("Partitioner", fmt.Sprintf("an output of %v is in partition %d", in, record.Partition))
	}
	at := s.timestampOf(in)
	if at.IsZero() && record.Timestamp.Before(c.began.Truncate(ms)) || !at.IsZero() && !record.Timestamp.Equal(at) {
		s.violate("Timestamp", fmt.Sprintf("an output of %v has the timestamp %v", in, record.Timestamp))
	}
	codec := sarama.CompressionCodec(record.Attrs.CompressionType())
	// After a record is refused as too large, the producer tries a stronger codec.
	shrunk := s.count(eventRefusedCopy) > 0 && (codec == sarama.CompressionZSTD || codec == sarama.CompressionGZIP)
	if codec != s.Compression && codec != sarama.CompressionNone && !shrunk {
		s.violate("compression", fmt.Sprintf("an output of %v has the codec %v", in, codec))
	}
}

// disturbWrites injects a fault into the workers' writes at one simulation step in four, or more often
// in a scenario with heavy output traffic. The fault begins before the step's messages are produced.
func (s *simulation) disturbWrites(step int) {
	r := s.rng(decideWrites, step, 0)
	if len(s.WriteEvents) > 0 && (oneIn(r, 4) || s.Theme == themeBusyOutputs && oneIn(r, 2)) {
		s.cause(pick(r, s.WriteEvents...), r)
	}
}

func (s *simulation) delayWrites(t target) {
	s.addFault(t, produceFault{
		faultKind: pick(t.rng, arrivesLate, arrivesAfterReset, arrivesTwice, responseLost, responseCut),
		delay:     pick(t.rng, 3*ms, 200*ms, 4*time.Second, 12*time.Second),
	})
}

// failWrites makes a few Produce requests fail, with errors that say nothing about the content of a batch.
func (s *simulation) failWrites(t target) {
	m := produceFault{faultKind: failsAfterAppend, err: pick(t.rng, afterAppend...), partly: oneIn(t.rng, 2)}
	if oneIn(t.rng, 2) {
		m.faultKind = failsBeforeAppend
		m.err = pick(t.rng, kerr.NotLeaderForPartition, kerr.RequestTimedOut, kerr.NotEnoughReplicas,
			kerr.KafkaStorageError, kerr.UnknownTopicOrPartition, kerr.TopicAuthorizationFailed, kerr.NetworkException,
			kerr.ConcurrentTransactions, kerr.NotCoordinator)
	}
	s.addFault(t, m)
}

// addFault applies a fault to a few Produce requests in the next seconds. The caller holds the lock.
func (s *simulation) addFault(t target, m produceFault) {
	m.count = 1 + t.rng.IntN(3)
	if s.Theme == themeBusyOutputs { // a leader gets concurrent requests only after its first few
		m.skipFirst = t.rng.IntN(16)
	}
	if oneIn(t.rng, 2) {
		m.client = t.worker.name
	}
	s.history.Printf("Produce fault for %d requests of %q: %v", m.count, m.client, m)
	end := s.gateway.addFault(m)
	s.commands.Go(func() {
		time.Sleep(3 * time.Second)
		end()
		time.Sleep(m.delay)
	})
}

// invalidateWrites makes the brokers refuse the outputs and dead letters of every seventh message for a
// time. A broker validates a batch before it looks for a duplicate, so a batch that was valid must not
// become invalid. The rule therefore covers only messages that have yet to be produced.
func (s *simulation) invalidateWrites(t target) {
	first := len(s.inputs)
	invalid := func(r *kgo.Record) bool {
		id := numberIn(r)
		return id >= first && id%7 == 0
	}
	err := pick(t.rng, kerr.InvalidRecord, kerr.InvalidTimestamp, kerr.PolicyViolation, errUnknownCode)
	s.history.Printf("every seventh message from %d is refused with %s", first, err.Message)
	allow := s.gateway.refuseBatches(err, func(b batch) bool { return (b.Topic == "out" || b.Topic == "dlq") && b.contains(invalid) })
	s.commands.Go(func() {
		time.Sleep(2 * t.lasts)
		allow()
	})
}

// throttleWrites sets a quota near the rate of the plan's outputs. It also slows down heartbeats, so
// any worker may lose its lease.
func (s *simulation) throttleWrites(t target) {
	q := quota{rate: pick(t.rng, 1, 4) * max(kB, max(s.Padding, s.OutputPadding)*s.Burst/8), plain: oneIn(t.rng, 2)}
	s.command(string(eventQuota), func(ctx context.Context) error {
		s.history.Printf("quota: %v", q)
		s.gateway.setQuota(q)
		defer s.gateway.setQuota(quota{})
		return sleep(ctx, 5*t.lasts)
	})
	for _, w := range s.workers {
		w.disconnected = true
	}
}

// checkWrittenOnce checks that no resent request has repeated a record. Each output names its call, and
// so do most dead letters. A redelivered message has a different call, so its records do not count as
// repeats.
func (s *simulation) checkWrittenOnce(outputs []*kgo.Record, deadLetters map[*input][]deadLetter) {
	const rule = "a resend repeats nothing"
	type output struct {
		origin
		index int
	}
	seen := map[output]int{}
	for _, record := range outputs {
		from, index := s.originOf(record)
		o := output{from, index}
		if seen[o]++; seen[o] > o.call.copiesOf(o.input)+o.input.copies {
			s.violate(rule, fmt.Sprintf("out/%d@%d repeats output %d of %v in %v", record.Partition, record.Offset, o.index, o.input, o.call))
		}
	}
	for in, its := range deadLetters {
		written := map[*call]int{}
		for _, l := range its {
			if written[l.call]++; l.call != nil && written[l.call] > l.call.copiesOf(in)+in.copies {
				s.violate(rule, fmt.Sprintf("%v has %d dead letters of %v", in, written[l.call], l.call))
			}
		}
	}
}

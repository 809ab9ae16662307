//go:build integration

package integration

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"strings"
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
	"github.com/kafka-marshal/marshal/testutil/secure"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

const inputPartitions = 4

// openPipeline opens a pipeline on one real broker, for a test that runs beside others.
func openPipeline(t *testing.T, settings ...setting) *pipeline {
	t.Helper()
	requireBrokers(t, oneBroker)
	t.Parallel()
	return newPipeline(newFixture(t, settings...), inputPartitions, nil)
}

// Older brokers can apply the end of one transaction to the offsets of the next (KAFKA-17507).
func TestExactlyOnceWaitsForStableOffsetsBetweenCommits(t *testing.T) {
	p := openPipeline(t)
	var ended, hasty int
	var unchecked bool
	wire := &tap{decide: func(r *tapped) tapAction {
		switch req := r.Request.(type) {
		case *kmsg.EndTxnRequest:
			ended, unchecked = ended+1, true
		case *kmsg.OffsetFetchRequest:
			unchecked = unchecked && !req.RequireStable
		case *kmsg.TxnOffsetCommitRequest:
			if unchecked {
				hasty++
			}
		}
		return pass
	}}
	p.load(p.in, inputPartitions, loadInterval)
	p.join(p.copier("a", through(wire)))
	p.wait("20 transactions", wire.holds(func() bool { return ended >= 20 }))
	p.finishAndCheck()
	assert.Zero(t, hasty, "transactions, out of %d, that did not wait for stable offsets", ended)
}

// The network delays a request of one transaction, so that it reaches the broker only after the next
// transaction has written its outputs. The test makes that second transaction fail too. If the late
// request committed anything, the retry would then write it twice.
func TestExactlyOnceDelayedRequestCausesNoDuplicate(t *testing.T) {
	requireBrokers(t, oneBroker)
	t.Parallel()
	for _, key := range []kmsg.Key{kmsg.Produce, kmsg.TxnOffsetCommit, kmsg.EndTxn} {
		t.Run(key.Name(), func(t *testing.T) {
			p := openPipeline(t)
			var late *tapped
			var wrote, delivered bool
			wire := &tap{decide: func(r *tapped) tapAction {
				wrote = wrote || r.writesOutputs()
				switch {
				case delivered || !wrote:
				case late == nil && r.is(key) && (key != kmsg.Produce || r.writesOutputs()):
					late, wrote = r, false
					return loseRequest
				case late != nil && r.is(kmsg.AddOffsetsToTxn):
					code, err := late.deliver()
					assert.NoError(t, err)
					assert.NotZero(t, code, "the broker accepted the late request")
					delivered = true
					return loseRequest
				}
				return pass
			}}
			p.load(p.in, inputPartitions, loadInterval)
			p.join(p.copier("a", through(wire)))
			p.wait("the late request", wire.holds(func() bool { return delivered }))
			p.finishAndCheck()
		})
	}
}

func TestExactlyOnceLostCommitResponseRepeatsNothing(t *testing.T) {
	p := openPipeline(t)
	var lost int
	var wrote bool
	wire := &tap{decide: func(r *tapped) tapAction {
		if wrote = wrote || r.writesOutputs(); wrote && r.is(kmsg.EndTxn) && lost < 3 {
			lost, wrote = lost+1, false
			return loseResponse
		}
		return pass
	}}
	p.load(p.in, inputPartitions, loadInterval)
	p.join(p.copier("a", through(wire)))
	p.wait("three lost responses", wire.holds(func() bool { return lost == 3 }))
	p.finishAndCheck()
}

// The owner is disconnected while the commit of its first outputs is pending, and the request that
// would fence it is lost. The next owner must wait for the outcome of that commit.
func TestExactlyOnceNextOwnerWaitsForAPendingCommit(t *testing.T) {
	p := openPipeline(t, ttl(2*time.Second))
	p.feed(1000)
	var pending *tapped
	var wrote, healed bool
	first := &tap{decide: func(r *tapped) tapAction {
		if wrote = wrote || r.writesOutputs(); wrote && r.is(kmsg.EndTxn) && pending == nil {
			pending = r
		}
		if pending != nil && !healed {
			return loseRequest
		}
		return pass
	}}
	p.join(p.copier("a", through(first)))
	p.wait("a pending commit", first.holds(func() bool { return pending != nil }))

	var loads int
	second := &tap{decide: func(r *tapped) tapAction {
		switch req := r.Request.(type) {
		case *kmsg.InitProducerIDRequest:
			if *req.TransactionalID == pending.Request.(*kmsg.EndTxnRequest).TransactionalID {
				return loseRequest
			}
		case *kmsg.OffsetFetchRequest:
			if bytes.Contains(r.frame, []byte(p.checkpointGroup())) {
				loads++
			}
		}
		return pass
	}}
	p.join(p.copier("b", through(second)))
	p.awaitView("the takeover", func(v view) bool { return v.holds["b"] == inputPartitions })
	p.wait("repeated fetches of the checkpoints", second.holds(func() bool { return loads >= 2*inputPartitions }))
	p.mustDeliver(pending)
	p.awaitOutputs(1000)
	first.holds(func() bool { healed = true; return true })()
	p.finishAndCheck()
}

func TestExactlyOnceOversizedOutputBlocksOnlyItsKey(t *testing.T) {
	requireBrokers(t, oneBroker)
	t.Parallel()
	p := newPipeline(newFixture(t), inputPartitions, map[string]string{"max.message.bytes": "5000"})
	large := make([]byte, 10_000)
	_, _ = rand.Read(large)
	p.feed(500)
	held := p.produce(&kgo.Record{Key: []byte("large"), Value: large}, kgo.KeyStringRecord("large", "next"))["large"]
	p.feed(500)
	a := p.join(p.copier("a"))
	p.awaitOutputs(1000)
	p.awaitAdvice(a.Consumer, "raise the topic's max.message.bytes")
	assert.ErrorContains(t, a.Consumer.Healthy(), fmt.Sprint("offset ", held[0].offset))
	p.check(held...)

	limit := "50000"
	require.NoError(t, p.admin.IncrementalAlterConfig(sarama.TopicResource, p.out, map[string]sarama.IncrementalAlterConfigsEntry{
		"max.message.bytes": {Operation: sarama.IncrementalAlterConfigsOperationSet, Value: &limit},
	}, false))
	p.finishAndCheck()
}

// Kafka forgets idle offsets and transactional IDs after days, so this test simulates both.
func TestExactlyOnceSurvivesExpiredOffsetsAndTransactionalID(t *testing.T) {
	p := openPipeline(t)
	p.feed(1000)
	p.join(p.copier("a"))
	p.finishAndCheck()
	p.wait("the deletion of the checkpoints", func() bool { return p.admin.DeleteConsumerGroup(p.checkpointGroup()) == nil })
	cluster, err := marshal.DialContext(p.within(patience), "operator", p.addrs, marshal.WithLogger(testutil.Logger(t)))
	require.NoError(t, err)
	defer cluster.Terminate()
	_, err = cluster.Admin().Pause(p.within(patience), p.group, p.in, 0, marshal.ControlOptions{})
	require.NoError(t, err)

	var expired bool
	wire := &tap{decide: func(r *tapped) tapAction {
		expired = expired && !r.is(kmsg.InitProducerID)
		if at := bytes.Index(r.frame, []byte(p.checkpointGroup()+"/")); expired && at >= 0 {
			r.frame[at] = '_' // an ID that the broker does not know
		}
		return pass
	}}
	p.join(p.copier("b", through(wire)))
	p.wait("new checkpoints for idle and paused partitions", func() bool {
		return !slices.ContainsFunc(p.stableOffsets(p.checkpointGroup(), p.everyInput()), func(c kafka.Committed) bool {
			return c.Offset != p.end(testutil.Place{Topic: p.in, Partition: c.Partition})
		})
	})
	wire.holds(func() bool { expired = true; return true })()
	_, err = cluster.Admin().Resume(p.within(patience), p.group, p.in, 0, marshal.ControlOptions{})
	require.NoError(t, err)
	p.feed(1000)
	p.finishAndCheck()
	assert.False(t, expired, "the worker should register its transactional ID again")
}

// Healthy names each missing ACL, and the worker resumes when it has exactly those that were named.
func TestExactlyOnceReportsEachMissingACL(t *testing.T) {
	requireSecureListeners(t)
	p := openPipeline(t, ownCoordinationTopic)
	type acl struct {
		sarama.Resource
		operation sarama.AclOperation
	}
	literal := func(kind sarama.AclResourceType, name string, operation sarama.AclOperation) acl {
		return acl{sarama.Resource{ResourceType: kind, ResourceName: name, ResourcePatternType: sarama.AclPatternLiteral}, operation}
	}
	grant := func(a acl) {
		allow := &sarama.Acl{Principal: "User:" + secure.Limited, Host: "*", Operation: a.operation, PermissionType: sarama.AclPermissionAllow}
		require.NoError(t, p.admin.CreateACLs([]*sarama.ResourceAcls{{Resource: a.Resource, Acls: []*sarama.Acl{allow}}}))
	}
	grant(literal(sarama.AclResourceGroup, p.group, sarama.AclOperationRead))
	grant(literal(sarama.AclResourceTopic, p.coordination, sarama.AclOperationRead))
	grant(literal(sarama.AclResourceTopic, p.coordination, sarama.AclOperationWrite))
	grant(literal(sarama.AclResourceTopic, p.in, sarama.AclOperationRead))
	ids := literal(sarama.AclResourceTransactionalID, p.checkpointGroup()+"/", sarama.AclOperationWrite)
	ids.ResourcePatternType = sarama.AclPatternPrefixed
	missing := map[string]acl{
		"Write on transactional IDs with the prefix " + ids.ResourceName: ids,
		"Read on group " + p.checkpointGroup():                           literal(sarama.AclResourceGroup, p.checkpointGroup(), sarama.AclOperationRead),
		"Write on topic " + p.out:                                        literal(sarama.AclResourceTopic, p.out, sarama.AclOperationWrite),
	}
	p.feed(100)
	a := p.join(p.copier("a", func(w *workers.Worker) {
		w.Brokers = strings.Split(strings.TrimSpace(kafkaScript(t, "addrs", "sasl")), ",")
		w.Connection = workers.Connection{User: secure.Limited, Password: secure.Limited + "-secret"}
	}))
	for len(missing) > 0 {
		named := p.awaitAdvice(a.Consumer, slices.Collect(maps.Keys(missing))...)
		assert.Zero(t, p.count())
		grant(missing[named])
		delete(missing, named)
	}
	p.finishAndCheck()
}

// The lease is shorter than the transaction timeout, so readers resume in time only if the next owner
// fences the killed worker's transaction.
func TestExactlyOnceRecoversFromAKillInATransaction(t *testing.T) {
	requireBrokers(t, oneBroker)
	p := newPipeline(newFixture(t, ttl(4*time.Second)), inputPartitions, nil)
	p.load(p.in, inputPartitions, loadInterval)
	victim := p.start(p.copier("a", slowLink))
	p.start(p.copier("b"))
	p.awaitBalanced(2, inputPartitions)
	begun := testutil.Now()
	p.wait("outputs", func() bool { return p.flowsSince(begun) })
	require.True(t, p.stopInTransaction(victim, patience))
	killed := testutil.Now()
	p.kill(victim)
	p.wait("outputs of every partition", func() bool { return p.flowsSince(killed) })
	took := time.Duration(testutil.Now() - killed)
	figure(t, "committed readers resume %v after kill -9 inside a transaction, with a lease of %v", took.Round(10*time.Millisecond), p.ttl)
	assert.Less(t, took, p.ttl+2*time.Second)
	p.finishAndCheck()
}

// slowLink adds network latency, so that a worker's transactions stay open long enough for the test to
// stop the worker during one.
func slowLink(w *workers.Worker) { w.Connection.RoundTrip = 5 * time.Millisecond }

func TestExactlyOnceFailingKeyBlocksNoOtherKey(t *testing.T) {
	requireBrokers(t, oneBroker)
	p := newPipeline(newFixture(t, ttl(3*time.Second)), inputPartitions, nil)
	const quarter, poison = 25_000, "7"
	var held []input
	feed := func() { held = append(held, p.feed(quarter)[poison]...) }
	poisoned := func(w *workers.Worker) { w.Poison, w.Pace = poison, 5*time.Millisecond }

	feed()
	a := p.start(p.copier("a", poisoned))
	p.awaitOutputs(quarter / 2)
	b := p.start(p.copier("b", poisoned, slowLink))
	p.awaitBalanced(2, inputPartitions)
	feed()
	p.term(a) // worker b then owns the failing key's partition, whichever worker had it before
	p.awaitBalanced(1, inputPartitions)
	feed()
	feed()
	p.awaitOutputs(2 * quarter)
	require.True(t, p.stopInTransaction(b, patience))
	p.kill(b)
	require.Less(t, p.count(), 4*quarter-len(held), "the kill came too late")
	c := p.start(p.copier("c", poisoned))
	p.awaitOutputs(4*quarter - len(held))
	p.term(c)
	p.check(held...)

	p.start(p.copier("repaired"))
	p.awaitOutputs(4 * quarter)
	p.finishAndCheck()
}

package test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// A client that may create the coordination topic creates it with the documented settings. One that may
// not returns an error. No metadata request makes a broker auto-create a topic, whether the
// coordination topic or a data topic.
func TestMissingTopicIsCreatedExplicitlyOrNotAtAll(t *testing.T) {
	for _, auto := range []bool{false, true} {
		simulateSubtest(t, fmt.Sprint("auto creation ", auto), func(t *testing.T) {
			options := []kfake.Opt{kfake.DefaultNumPartitions(10)}
			if auto {
				options = append(options, kfake.AllowAutoTopicCreation())
			}
			b := newEnvWith(t, testutil.WithKfake(options...))
			for range 2 {
				began := time.Now()
				_, err := marshal.Dial("a", b.Addrs(), b.network(), marshal.WithoutTopicCreation(), marshal.WithLogger(testutil.Logger(t)))
				require.ErrorContains(t, err, marshal.MarshalTopic)
				require.ErrorContains(t, err, "--partitions 32 --replication-factor 3 --config cleanup.policy=delete", "the error must say how to create the topic")
				assert.Less(t, time.Since(began), timeSlack)
				assert.Empty(t, b.Kfake().PartitionInfos(marshal.MarshalTopic), "the topic must not have been created")
			}
			_, err := marshal.Dial("observer", b.Addrs(), b.network(), marshal.WithAllGroups(), marshal.WithLogger(testutil.Logger(t)))
			require.ErrorContains(t, err, marshal.MarshalTopic)
			assert.Empty(t, b.Kfake().PartitionInfos(marshal.MarshalTopic))

			m := b.marshaler("b")
			assert.Len(t, b.Kfake().PartitionInfos(marshal.MarshalTopic), 32)
			settings := b.Kfake().TopicInfo(marshal.MarshalTopic).Configs
			for name, want := range map[string]string{
				"cleanup.policy": "delete", "message.timestamp.type": "LogAppendTime", "retention.ms": fmt.Sprint((7 * 24 * time.Hour).Milliseconds()),
			} {
				if assert.NotNil(t, settings[name], name) {
					assert.Equal(t, want, *settings[name], name)
				}
			}
			c, err := marshal.Dial("a", b.Addrs(), b.network(), marshal.WithoutTopicCreation(), marshal.WithLogger(testutil.Logger(t)))
			require.NoError(t, err, "Dial must succeed once the topic exists")
			c.Terminate()

			cons := b.consumer(m, marshal.ConsumerOptions{WatchInterval: 20 * time.Millisecond}, "data")
			k := collect(t, cons)
			eventually(t, "the state to explain why the topic is unclaimed", func() bool {
				return partitionState(m, "data", -1).Why != "" || len(m.State().Keys) == 1 && m.State().Keys[0].Why != ""
			})
			_, err = m.GetPartitionOffsets("data", 0)
			require.Error(t, err)
			assert.Zero(t, m.Partitions("data"))
			beats := b.Faults().Add(testutil.Fault{Client: "b", Keys: []kmsg.Key{kmsg.Metadata}, Do: testutil.DelayAnswers, Delay: time.Microsecond})
			require.NoError(t, beats.Wait(within(t, patience), 3), "the member must keep requesting metadata")
			assert.Nil(t, b.Kfake().TopicInfo("data"), "a metadata request must not create the topic")
			require.NoError(t, b.CreateTopic("data", 2, nil))
			b.ProduceNumbered("data", 2, 0, 5)
			eventually(t, "the new topic's messages", func() bool { return k.Count() == 10 })
		})
	}
}

// aclEnv is a testEnv whose user "limited" has only the permissions that the test grants.
type aclEnv struct {
	*testEnv
	admin sarama.ClusterAdmin
}

func newACLEnv(t *testing.T) *aclEnv {
	b := newEnvWith(t, testutil.WithUser(sarama.SASLTypePlaintext, "worker", "w"),
		testutil.WithKfake(kfake.User(sarama.SASLTypePlaintext, "limited", "l"), kfake.EnableACLs()))
	cfg := b.Config("admin")
	cfg.Version = sarama.V3_6_0_0
	admin, err := sarama.NewClusterAdmin(b.Addrs(), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = admin.Close() })
	require.NoError(t, b.CreateTopic("t", 4, nil))
	c, err := marshal.Dial("maker", b.Addrs(), marshal.WithSaramaConfig(b.Config("maker")), marshal.WithLogger(testutil.Logger(t)))
	require.NoError(t, err)
	c.Terminate()
	return &aclEnv{testEnv: b, admin: admin}
}

type acl struct {
	of   sarama.AclResourceType
	name string
	op   sarama.AclOperation
}

var (
	readCoordination  = acl{sarama.AclResourceTopic, marshal.MarshalTopic, sarama.AclOperationRead}
	writeCoordination = acl{sarama.AclResourceTopic, marshal.MarshalTopic, sarama.AclOperationWrite}
	readData          = acl{sarama.AclResourceTopic, "t", sarama.AclOperationRead}
	readGroup         = acl{sarama.AclResourceGroup, testGroup, sarama.AclOperationRead}
)

func (a *aclEnv) grant(permissions ...acl) {
	a.t.Helper()
	for _, r := range permissions {
		require.NoError(a.t, a.admin.CreateACLs([]*sarama.ResourceAcls{{
			ResourceType: r.of, ResourceName: r.name, ResourcePatternType: sarama.AclPatternLiteral,
			Acls: []*sarama.Acl{{Principal: "User:limited", Host: "*", Operation: r.op, PermissionType: sarama.AclPermissionAllow}},
		}}))
	}
}

func (a *aclEnv) revoke(r acl) {
	a.t.Helper()
	who, host := "User:limited", "*"
	gone, err := a.admin.DeleteACL(sarama.AclFilter{
		ResourceType: r.of, ResourceName: &r.name, ResourcePatternTypeFilter: sarama.AclPatternLiteral, Principal: &who, Host: &host,
		Operation: r.op, PermissionType: sarama.AclPermissionAllow,
	}, false)
	require.NoError(a.t, err)
	require.NotEmpty(a.t, gone)
}

func (a *aclEnv) limited() marshal.Option {
	cfg := a.Config("a")
	cfg.Net.SASL.User, cfg.Net.SASL.Password = "limited", "l"
	return marshal.WithSaramaConfig(cfg)
}

// A missing permission is named in the error or warning. The request is retried slowly and logged even
// less often, and the worker resumes once the permission is granted. The tests in testutil/secure check
// the text for each case, and that an observer needs fewer permissions.
func TestMissingPermissionIsNamedAndRetriedSlowly(t *testing.T) {
	const span = 3 * time.Second
	// assertSlowRetries waits a while, and checks how often the client repeats the forbidden request
	// and how much it logs.
	assertSlowRetries := func(t *testing.T, a *aclEnv, seen *testenv.Logs, keys ...kmsg.Key) {
		asked := a.Faults().Add(testutil.Fault{Client: "a", Keys: keys, Do: testutil.DelayAnswers, Delay: time.Microsecond})
		before, begin := seen.Len(), time.Now()
		testenv.WaitTicks(t, 1, span)
		eventually(t, "a retry", func() bool { return asked.Hits() > 0 })
		n, said, s := asked.Hits(), seen.Len()-before, time.Since(begin).Seconds()
		asked.Remove()
		t.Logf("%d requests and %d lines in %.1f s", n, said, s)
		assert.LessOrEqual(t, float64(n), 10*s)
		assert.LessOrEqual(t, float64(said), 2*s)
	}
	for name, c := range map[string]struct {
		has   []acl
		lacks acl
		says  string
	}{
		"to write the coordination topic": {[]acl{readCoordination, readData, readGroup}, writeCoordination, "Write on topic " + marshal.MarshalTopic},
		"to read the coordination topic":  {[]acl{writeCoordination, readData, readGroup}, readCoordination, "Read on topic " + marshal.MarshalTopic},
	} {
		simulateSubtest(t, "start without permission "+name, func(t *testing.T) {
			a := newACLEnv(t)
			a.grant(c.has...)
			log, seen := testenv.CaptureLogs(t)
			begin := time.Now()
			ctx := within(t, 2*time.Second)
			cluster, err := marshal.DialContext(ctx, "a", a.Addrs(), a.network(), a.limited(), marshal.WithLease(testTTL, 0), marshal.WithLogger(log))
			if err == nil {
				asked := a.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.DelayAnswers, Delay: time.Microsecond})
				_, err = cluster.NewMarshalerContext(ctx, "a", testGroup)
				cluster.Terminate()
				assert.LessOrEqual(t, float64(asked.Hits()), 10*time.Since(begin).Seconds())
				asked.Remove()
			}
			require.ErrorIs(t, err, marshal.ErrAuthorization)
			assert.ErrorContains(t, err, c.says)
			assert.Less(t, time.Since(begin), 2*time.Second+timeSlack)
			assert.LessOrEqual(t, seen.Len(), 6)
			a.grant(c.lacks)
			m := a.marshaler("a", a.limited(), marshal.WithLogger(log))
			k := collect(t, a.consumer(m, marshal.ConsumerOptions{}, "t"))
			a.ProduceNumbered("t", 4, 0, 5)
			eventually(t, "all messages", func() bool { return k.Count() == 20 })
		})
	}
	for name, c := range map[string]struct {
		lacks acl
		keys  []kmsg.Key
		stops bool
		says  string
	}{
		"to write the coordination topic": {writeCoordination, []kmsg.Key{kmsg.Produce}, true, "Write on topic " + marshal.MarshalTopic},
		"to read the coordination topic":  {readCoordination, []kmsg.Key{kmsg.Fetch}, true, "Read on topic " + marshal.MarshalTopic},
		"to commit its offsets":           {readGroup, []kmsg.Key{kmsg.OffsetCommit, kmsg.FindCoordinator}, false, "Read on group " + testGroup},
	} {
		simulateSubtest(t, "permission "+name+" is revoked while running", func(t *testing.T) {
			a := newACLEnv(t)
			a.grant(readCoordination, writeCoordination, readData, readGroup)
			log, seen := testenv.CaptureLogs(t)
			m := a.marshaler("a", a.limited(), marshal.WithLogger(log))
			cons := a.consumer(m, marshal.ConsumerOptions{CommitInterval: 50 * time.Millisecond, MaxWait: 5 * time.Second}, "t")
			k := collect(t, cons)
			a.ProduceNumbered("t", 4, 0, 5)
			eventually(t, "all messages", func() bool { return k.Count() == 20 && a.CommittedSum("t", 4) == 20 })
			// A partition that has missed the long poll is fetched every few milliseconds until that ends.
			// Those requests would be counted as retries.
			time.Sleep(cons.Options().MaxWait)
			a.revoke(c.lacks)
			if c.stops {
				eventually(t, "delivery to stop", func() bool { return !leaseValid(m) })
			} else {
				a.ProduceNumbered("t", 4, 5, 5)
				eventually(t, "delivery to continue", func() bool { return k.Count() == 40 })
			}
			assertSlowRetries(t, a, seen, c.keys...)
			assert.True(t, seen.WaitFor("warning", c.says))
			assert.ErrorIs(t, m.Healthy(), marshal.ErrAuthorization)
			a.grant(c.lacks)
			a.ProduceNumbered("t", 4, 10, 5)
			eventually(t, "all messages to be committed", func() bool {
				return partitionState(m, "t", 3).Next == wantEndOffset(c.stops) && a.CommittedSum("t", 4) == 4*wantEndOffset(c.stops)
			})
		})
	}
}

// wantEndOffset returns each partition's final offset in TestMissingPermissionIsNamedAndRetriedSlowly.
func wantEndOffset(stopped bool) int64 {
	if stopped {
		return 10
	}
	return 15
}

// A later release may add fields and kinds of content. A member skips those that it does not know, and
// still respects the author's claims. A record in a newer wire version is different: a member cannot
// know its effect, and ends its claims (see TestUpgradeNeededEventEndsAllClaims).
func TestRecordsWithUnknownFieldsKeepTheirAuthorsClaims(t *testing.T) {
	simulate(t, func(t *testing.T) {
		extra := func(v []byte) []byte {
			return protowire.AppendBytes(protowire.AppendTag(v, 1000, protowire.BytesType), []byte("of a later version"))
		}
		id := lease.InstanceID{9}
		join := lease.Record{Kind: lease.KindJoin, Version: 2, Instance: id, Seq: 1,
			Join: lease.Join{Client: "later", TTL: lease.MaxTTL, MaxVersion: 2, Pinned: []lease.Key{{Topic: "t", Partition: 0}, {Topic: "t", Partition: 1}}}}
		claim := lease.Record{Kind: lease.KindClaim, Version: 2, Instance: id, Seq: 2, Claim: lease.Claim{Keys: join.Join.Pinned}}
		unknown := protowire.AppendBytes(protowire.AppendTag(
			wire.AppendRecord(nil, &lease.Record{Kind: lease.KindHeartbeat, Version: 2, Instance: id, Seq: 3, Heartbeat: lease.Heartbeat{P: -1}}), 99, protowire.BytesType), []byte("a kind"))
		b := newEnv(t, "t")
		m := b.marshaler("a")
		b.AppendRecords(extra(wire.AppendRecord(nil, &join)), extra(wire.AppendRecord(nil, &claim)), unknown)
		b.consumer(m, marshal.ConsumerOptions{GreedyClaims: true}, "t")
		late := b.marshaler("b")
		b.consumer(late, marshal.ConsumerOptions{GreedyClaims: true}, "t")
		for _, of := range []*marshal.Marshaler{m, late} {
			eventually(t, "the other partitions to be claimed", func() bool { return ownerOf(of, "t", 2) != "" && ownerOf(of, "t", 3) != "" })
			testenv.WaitTicks(t, 1, testTTL/5)
			assert.Equal(t, "later", ownerOf(of, "t", 0))
			assert.Equal(t, "later", ownerOf(of, "t", 1))
		}
	})
}

// An operator may turn on compaction for the coordination topic of a running group. A joining member
// then reads a different history from the others. All members detect that from the rolling hash, and
// converge again. Until then owners may overlap, as after any loss of records: exception 2 in
// docs/contributing/protocol.md.
func TestGroupDetectsCompactedCoordinationTopicAndConverges(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.SkipAudit = "the coordination topic is compacted"
		b.ProduceNumbered("t", 4, 0, 10)
		m1, m2 := b.marshaler("a"), b.marshaler("b")
		o := marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}
		k1, k2 := collect(t, b.consumer(m1, o, "t")), collect(t, b.consumer(m2, o, "t"))
		waitForBalance(t, 4, m1, m2)
		eventually(t, "all messages", func() bool { return k1.Count()+k2.Count() >= 40 && b.CommittedSum("t", 4) == 40 })
		_, end, err := b.Offsets(marshal.MarshalTopic, lease.ShardOf(testGroup))
		require.NoError(t, err)
		t.Cleanup(b.OnBatch(marshal.MarshalTopic, lease.ShardOf(testGroup), func(raw []byte) []byte {
			return testutil.Compact(raw, func(offset int64) bool { return offset >= end-1 }) // Compaction keeps each key's last record.
		}))
		events := listen(t, m1)
		m3 := b.marshaler("c")
		k3 := collect(t, b.consumer(m3, o, "t"))
		events.Wait(t, marshal.HistoryDiffers)
		eventually(t, "all members to see each other again", func() bool { return memberCount(m1) == 3 && memberCount(m2) == 3 && memberCount(m3) == 3 })
		waitForBalance(t, 4, m1, m2, m3)
		b.ProduceNumbered("t", 4, 10, 10)
		eventually(t, "the new messages", func() bool {
			n := map[string]bool{}
			for _, k := range []*testenv.Collector{k1, k2, k3} {
				for p := range int32(4) {
					for _, at := range k.Offsets("t", p) {
						n[fmt.Sprint(p, at)] = true
					}
				}
			}
			return len(n) == 80
		})
	})
}

// A group's shard depends only on its name, so these values must never change (protocol.md §3).
func TestShardOfDependsOnlyOnTheGroupName(t *testing.T) {
	for group, shard := range map[string]int32{"": 20, "g": 5, "billing": 23, "grüße": 4} {
		assert.Equal(t, shard, lease.ShardOf(group), "%q", group)
	}
}

// A coordination topic is never grown while it holds text records of the original Marshal that are less
// than an hour old (protocol.md §3).
func TestCoordinationTopicUsedByOriginalMarshalIsNotGrown(t *testing.T) {
	simulate(t, func(t *testing.T) {
		text := testutil.Text("Heartbeat/1/1448572397/instance/client/group/topic/3/12345")
		dial := func(b *testEnv) error {
			c, err := marshal.DialContext(within(t, patience), "test", b.Addrs(), b.network(), marshal.WithLogger(testutil.Logger(t)))
			if err == nil {
				c.Terminate()
			}
			return err
		}
		partitions := func(b *testEnv) int {
			infos := b.Kfake().PartitionInfos(marshal.MarshalTopic)
			return len(infos)
		}
		old := map[string]string{"message.timestamp.type": "CreateTime"}

		b := newEnv(t)
		require.NoError(t, b.CreateTopic(marshal.MarshalTopic, 8, old))
		text.Time = time.Now().Add(-50 * time.Minute)
		_, err := b.Produce(marshal.MarshalTopic, 5, text)
		require.NoError(t, err)
		assert.ErrorContains(t, dial(b), "another topic (WithTopic)")
		assert.Equal(t, 8, partitions(b))

		b = newEnv(t)
		require.NoError(t, b.CreateTopic(marshal.MarshalTopic, 8, old))
		b.ExpectForeign("the test writes records of the original Marshal")
		text.Time = time.Now().Add(-70 * time.Minute)
		_, err = b.Produce(marshal.MarshalTopic, 5, text)
		require.NoError(t, err)
		require.NoError(t, dial(b))
		assert.Equal(t, 32, partitions(b))
	})
}

// When the coordination topic is re-created, a worker's claims end. A worker that starts afterwards
// resumes at Kafka's committed offsets (protocol.md §7).
func TestARecreatedCoordinationTopicEndsEveryClaim(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		ctx := within(t, patience)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t")
		for range 3 {
			msg, err := c.FetchMessage(ctx)
			require.NoError(t, err)
			require.NoError(t, msg.Commit())
		}
		held, err := c.FetchMessage(ctx)
		require.NoError(t, err)
		eventually(t, "the offset in Kafka", func() bool {
			offset, _, err := b.Committed(testGroup, "t", 0)
			return err == nil && offset == 3
		})
		require.NoError(t, b.RecreateTopic(marshal.MarshalTopic, 32, nil))
		select {
		case <-held.Context().Done():
		case <-ctx.Done():
			require.Fail(t, "the claim did not end")
		}
		require.ErrorIs(t, held.Commit(), marshal.ErrClaimLost)
		c.Terminate(true) // Otherwise member a rejoins after its lease, and may claim the partition before member b.
		again, err := b.consumer(b.marshaler("b"), marshal.ConsumerOptions{}, "t").FetchMessage(ctx)
		require.NoError(t, err)
		assert.EqualValues(t, 3, again.Offset, "want Kafka's offset, because the new topic has none")
		assert.Greater(t, again.Token(), held.Token(), "fencing tokens must keep growing when the topic is re-created")
	})
}

// A joining worker cannot use a history in which a member wrote a newer wire version, so it gets
// ErrUpgradeNeeded (protocol.md §3).
func TestJoinFailsWithErrUpgradeNeededAfterANewerVersionRecord(t *testing.T) {
	simulate(t, func(t *testing.T) {
		joins := lease.Record{Kind: lease.KindJoin, Instance: lease.InstanceID{9}, Seq: 1, Version: 2, Join: lease.Join{Client: "new", TTL: time.Second, MaxVersion: 3}}
		newer := lease.Record{Kind: lease.KindHeartbeat, Instance: lease.InstanceID{9}, Seq: 2, Version: 3}
		for _, joined := range []bool{true, false} {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic(marshal.MarshalTopic, 32, nil))
			records := []lease.Record{joins, newer}
			if !joined {
				records = records[1:]
			}
			for i := range records {
				_, err := b.Produce(marshal.MarshalTopic, lease.ShardOf(testGroup), testutil.Message{Key: []byte(testGroup), Value: wire.AppendRecord(nil, &records[i])})
				require.NoError(t, err)
			}
			m, err := marshal.NewMarshaler("a", testGroup, b.Addrs(), b.network(), marshal.WithLease(testTTL, 0), marshal.WithLogger(testutil.Logger(t)))
			if joined {
				require.ErrorIs(t, err, marshal.ErrUpgradeNeeded)
				continue
			}
			require.NoError(t, err, "a newer record from a non-member is only a foreign record")
			b.ExpectForeign("a non-member writes in a newer version")
			m.Terminate()
		}
	})
}

func TestARefusedJoinIsReportedAndMakesTheMemberUnhealthy(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a", unhurried)
		heard := listen(t, m)
		synctest.Wait() // waits until the first heartbeat is written, which could otherwise use up the refusals
		// The broker must refuse two writes: the batch that holds the Join record, and then the retry,
		// which sends that record alone.
		b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: marshal.MarshalTopic, Err: kerr.MessageTooLarge, Count: 2})
		b.consumer(m, marshal.ConsumerOptions{}, "t")
		heard.WaitText(t, marshal.Trouble, "raise max.message.bytes")
		heard.WaitText(t, marshal.Trouble, "give each member fewer topics")
		assert.ErrorContains(t, m.Healthy(), "give each member fewer topics")
		assert.Zero(t, claimCount(m))
	})
}

func TestAWorkerWhoseRecordsAreAllRefusedWritesSlowlyAndRecovers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		const ttl, interval = 10 * time.Second, time.Second
		m := b.marshaler("a", marshal.WithLease(ttl, interval))
		b.consumer(m, marshal.ConsumerOptions{}, "t")
		require.Eventually(t, func() bool { return claimCount(m) > 0 }, time.Minute, 10*time.Millisecond)

		// Count limits the refusals. Otherwise a bug that retries without a pause would stop the fake
		// clock and hang the test.
		refusals := b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: marshal.MarshalTopic, Err: kerr.MessageTooLarge, Count: 1000})
		require.Eventually(t, func() bool { return m.Healthy() != nil }, time.Minute, 10*time.Millisecond)
		assert.Less(t, refusals.Hits(), 3*int(ttl/interval), "expected two writes in each interval, and a few extra heartbeats")

		refusals.Remove()
		assert.Eventually(t, func() bool { return m.Healthy() == nil && claimCount(m) > 0 }, time.Minute, 10*time.Millisecond)
	})
}

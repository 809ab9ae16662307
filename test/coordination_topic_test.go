package test

import (
	"fmt"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// Whoever may makes the topic with the documented settings; whoever may not says so. No metadata request has a broker make a topic its
// own way, neither this one nor one of data.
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
				require.ErrorContains(t, err, "--partitions 32 --replication-factor 3 --config cleanup.policy=delete", "how to make it")
				assert.Less(t, time.Since(began), bound)
				assert.Empty(t, b.Kfake().PartitionInfos(marshal.MarshalTopic), "it does not exist afterwards")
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
			require.NoError(t, err, "once it is there")
			c.Terminate()

			cons := b.consumer(m, marshal.ConsumerOptions{WatchInterval: 20 * time.Millisecond}, "data")
			k := collect(t, cons)
			eventually(t, "it is said", func() bool {
				return keyOf(m, "data", -1).Why != "" || len(m.State().Keys) == 1 && m.State().Keys[0].Why != ""
			})
			_, err = m.GetPartitionOffsets("data", 0)
			require.Error(t, err)
			assert.Zero(t, m.Partitions("data"))
			beats := b.Faults().Add(testutil.Fault{Client: "b", Keys: []kmsg.Key{kmsg.Metadata}, Do: testutil.DelayAnswers, Delay: time.Microsecond})
			require.NoError(t, beats.Wait(within(t, patience), 3), "it is asked for")
			assert.Nil(t, b.Kfake().TopicInfo("data"), "nobody has made it by asking")
			require.NoError(t, b.CreateTopic("data", 2, nil))
			b.ProduceNumbered("data", 2, 0, 5)
			eventually(t, "its messages", func() bool { return k.count() == 10 })
		})
	}
}

// acls is a testEnv where a user may do what is granted.
type acls struct {
	*testEnv
	admin sarama.ClusterAdmin
}

func newACLs(t *testing.T) *acls {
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
	return &acls{testEnv: b, admin: admin}
}

type acl struct {
	of   sarama.AclResourceType
	name string
	op   sarama.AclOperation
}

var (
	readLog   = acl{sarama.AclResourceTopic, marshal.MarshalTopic, sarama.AclOperationRead}
	writeLog  = acl{sarama.AclResourceTopic, marshal.MarshalTopic, sarama.AclOperationWrite}
	readData  = acl{sarama.AclResourceTopic, "t", sarama.AclOperationRead}
	readGroup = acl{sarama.AclResourceGroup, testGroup, sarama.AclOperationRead}
)

func (a *acls) grant(rights ...acl) {
	a.t.Helper()
	for _, r := range rights {
		require.NoError(a.t, a.admin.CreateACLs([]*sarama.ResourceAcls{{
			Resource: sarama.Resource{ResourceType: r.of, ResourceName: r.name, ResourcePatternType: sarama.AclPatternLiteral},
			Acls:     []*sarama.Acl{{Principal: "User:limited", Host: "*", Operation: r.op, PermissionType: sarama.AclPermissionAllow}},
		}}))
	}
}

func (a *acls) revoke(r acl) {
	a.t.Helper()
	who, host := "User:limited", "*"
	gone, err := a.admin.DeleteACL(sarama.AclFilter{
		ResourceType: r.of, ResourceName: &r.name, ResourcePatternTypeFilter: sarama.AclPatternLiteral, Principal: &who, Host: &host,
		Operation: r.op, PermissionType: sarama.AclPermissionAllow,
	}, false)
	require.NoError(a.t, err)
	require.NotEmpty(a.t, gone)
}

func (a *acls) limited() marshal.Option {
	cfg := a.Config("a")
	cfg.Net.SASL.User, cfg.Net.SASL.Password = "limited", "l"
	return marshal.WithSaramaConfig(cfg)
}

// What a right is missing for is said by name, tried seldom, logged more seldom, and goes on when it is granted. (What is said in
// each case, and that an observer needs less, is in testutil/secure.)
func TestMissingPermissionIsNamedAndRetriedSlowly(t *testing.T) {
	const span = 3 * time.Second
	// seldom lets a while pass and looks at how often the client asks for what it may not, and what it logs.
	seldom := func(t *testing.T, a *acls, seen *testenv.Logs, keys ...kmsg.Key) {
		asked := a.Faults().Add(testutil.Fault{Client: "a", Keys: keys, Do: testutil.DelayAnswers, Delay: time.Microsecond})
		before, begin := seen.Len(), time.Now()
		testenv.WaitTicks(t, 1, span)
		eventually(t, "another try", func() bool { return asked.Hits() > 0 })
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
		"to write the log": {[]acl{readLog, readData, readGroup}, writeLog, "Write on topic " + marshal.MarshalTopic},
		"to read the log":  {[]acl{writeLog, readData, readGroup}, readLog, "Read on topic " + marshal.MarshalTopic},
	} {
		simulateSubtest(t, "start without the right "+name, func(t *testing.T) {
			a := newACLs(t)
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
			assert.Less(t, time.Since(begin), 2*time.Second+bound)
			assert.LessOrEqual(t, seen.Len(), 6)
			a.grant(c.lacks)
			m := a.marshaler("a", a.limited(), marshal.WithLogger(log))
			k := collect(t, a.consumer(m, marshal.ConsumerOptions{}, "t"))
			a.ProduceNumbered("t", 4, 0, 5)
			eventually(t, "all messages", func() bool { return k.count() == 20 })
		})
	}
	for name, c := range map[string]struct {
		lacks acl
		keys  []kmsg.Key
		stops bool
		says  string
	}{
		"to write the log":      {writeLog, []kmsg.Key{kmsg.Produce}, true, "Write on topic " + marshal.MarshalTopic},
		"to read the log":       {readLog, []kmsg.Key{kmsg.Fetch}, true, "Read on topic " + marshal.MarshalTopic},
		"to commit its offsets": {readGroup, []kmsg.Key{kmsg.OffsetCommit, kmsg.FindCoordinator}, false, "Read on group " + testGroup},
	} {
		simulateSubtest(t, "running, without the right "+name+" any more", func(t *testing.T) {
			a := newACLs(t)
			a.grant(readLog, writeLog, readData, readGroup)
			log, seen := testenv.CaptureLogs(t)
			m := a.marshaler("a", a.limited(), marshal.WithLogger(log))
			cons := a.consumer(m, marshal.ConsumerOptions{CommitInterval: 50 * time.Millisecond, MaxWait: 5 * time.Second}, "t")
			k := collect(t, cons)
			a.ProduceNumbered("t", 4, 0, 5)
			eventually(t, "all messages", func() bool { return k.count() == 20 && a.CommittedSum("t", 4) == 20 })
			a.revoke(c.lacks)
			if c.stops {
				eventually(t, "hand-out stops", func() bool { return !leaseValid(m) })
			} else {
				a.ProduceNumbered("t", 4, 5, 5)
				eventually(t, "it goes on", func() bool { return k.count() == 40 })
			}
			seldom(t, a, seen, c.keys...)
			assert.True(t, seen.WaitFor("warning", c.says))
			assert.ErrorIs(t, m.Healthy(), marshal.ErrAuthorization)
			a.grant(c.lacks)
			a.ProduceNumbered("t", 4, 10, 5)
			eventually(t, "all, and its offsets", func() bool {
				return keyOf(m, "t", 3).Next == cap15(c.stops) && a.CommittedSum("t", 4) == 4*cap15(c.stops)
			})
		})
	}
}

// cap15 is where a partition of the test above ends.
func cap15(stopped bool) int64 {
	if stopped {
		return 10
	}
	return 15
}

// A later version adds fields and contents: what it does not understand it skips, and the key that the author holds is not free for that.
// A record of a newer wire version is another matter (TestANewerVersionOfAMemberIsHeardAndEndsTheClaims): who cannot know what it did
// ends its claims.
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
			eventually(t, "the others are held", func() bool { return holderOf(of, "t", 2) != "" && holderOf(of, "t", 3) != "" })
			testenv.WaitTicks(t, 1, testTTL/5)
			assert.Equal(t, "later", holderOf(of, "t", 0))
			assert.Equal(t, "later", holderOf(of, "t", 1))
		}
	})
}

// Should it be compacted all the same, by somebody who changes the policy of a running fleet, nobody goes on as if nothing were: the
// newcomer's history is not that of the others, all of them notice by its hash, and agree anew. (Until then owners may overlap, as after
// any loss of records: exception 2 of docs/contributing/protocol.md.)
func TestGroupDetectsCompactedLogAndConvergesAgain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.SkipAudit = "the cleaner has been at it"
		b.ProduceNumbered("t", 4, 0, 10)
		m1, m2 := b.marshaler("a"), b.marshaler("b")
		o := marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}
		k1, k2 := collect(t, b.consumer(m1, o, "t")), collect(t, b.consumer(m2, o, "t"))
		share(t, 4, m1, m2)
		eventually(t, "all messages", func() bool { return k1.count()+k2.count() >= 40 && b.CommittedSum("t", 4) == 40 })
		_, end, err := b.Offsets(marshal.MarshalTopic, lease.ShardOf(testGroup))
		require.NoError(t, err)
		t.Cleanup(b.OnBatch(marshal.MarshalTopic, lease.ShardOf(testGroup), func(raw []byte) []byte {
			return testutil.Compact(raw, func(offset int64) bool { return offset >= end-1 }) // the last of each key
		}))
		heard := listen(t, m1)
		m3 := b.marshaler("c")
		k3 := collect(t, b.consumer(m3, o, "t"))
		heard.wait(t, marshal.HistoryDiffers)
		eventually(t, "one world again", func() bool { return alive(m1) == 3 && alive(m2) == 3 && alive(m3) == 3 })
		share(t, 4, m1, m2, m3)
		b.ProduceNumbered("t", 4, 10, 10)
		eventually(t, "what is new", func() bool {
			n := map[string]bool{}
			for _, k := range []*collector{k1, k2, k3} {
				for p := range int32(4) {
					for _, at := range k.offsets("t", p) {
						n[fmt.Sprint(p, at)] = true
					}
				}
			}
			return len(n) == 80
		})
	})
}

// §3: the shard is a constant of the group's name, so these never change.
func TestTheShardOfAGroupFollowsFromItsNameAlone(t *testing.T) {
	for group, shard := range map[string]int32{"": 20, "g": 5, "billing": 23, "grüße": 4} {
		assert.Equal(t, shard, lease.ShardOf(group), "%q", group)
	}
}

// §3: "Never grow a topic that holds text records of the original Marshal younger than an hour."
func TestATopicThatTheOriginalUsesIsNotGrown(t *testing.T) {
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
		b.ExpectForeign("the original's records are what this is about")
		text.Time = time.Now().Add(-70 * time.Minute)
		_, err = b.Produce(marshal.MarshalTopic, 5, text)
		require.NoError(t, err)
		require.NoError(t, dial(b))
		assert.Equal(t, 32, partitions(b))
	})
}

// §7: the claims of a process whose coordination topic is another one end, and a process that starts then goes on at
// Kafka's offsets.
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
			require.Fail(t, "the claim goes on")
		}
		require.ErrorIs(t, held.Commit(), marshal.ErrClaimLost)
		c.Terminate(true) // or a joins again after its lease, and may claim the partition before b
		again, err := b.consumer(b.marshaler("b"), marshal.ConsumerOptions{}, "t").FetchMessage(ctx)
		require.NoError(t, err)
		assert.EqualValues(t, 3, again.Offset, "at Kafka's offset, for there is no progress")
		assert.Greater(t, again.Token(), held.Token(), "tokens grow over topics")
	})
}

// §3: to a newcomer a history in which a joined author wrote a newer version has no base: it is told to upgrade.
func TestANewcomerThatMeetsANewerVersionIsToldToUpgrade(t *testing.T) {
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
			require.NoError(t, err, "of a stranger it is foreign")
			b.ExpectForeign("a stranger writes in a newer version")
			m.Terminate()
		}
	})
}

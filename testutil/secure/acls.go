package secure

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// permission is one operation on one resource.
type permission struct {
	kind sarama.AclResourceType
	name string
	op   sarama.AclOperation
}

func (l *fixture) grant(permissions ...permission) {
	l.t.Helper()
	for _, r := range permissions {
		acl := &sarama.Acl{Principal: "User:" + Limited, Host: "*", Operation: r.op, PermissionType: sarama.AclPermissionAllow}
		require.NoError(l.t, l.admin.CreateACLs([]*sarama.ResourceAcls{{Resource: r.resource(), Acls: []*sarama.Acl{acl}}}))
	}
}

func (l *fixture) revoke(r permission) {
	l.t.Helper()
	principal, host := "User:"+Limited, "*"
	gone, err := l.admin.DeleteACL(sarama.AclFilter{
		ResourceType: r.kind, ResourceName: &r.name, ResourcePatternTypeFilter: sarama.AclPatternLiteral, Principal: &principal, Host: &host,
		Operation: r.op, PermissionType: sarama.AclPermissionAllow,
	}, false)
	require.NoError(l.t, err)
	require.NotEmpty(l.t, gone)
}

func (r permission) resource() sarama.Resource {
	return sarama.Resource{ResourceType: r.kind, ResourceName: r.name, ResourcePatternType: sarama.AclPatternLiteral}
}

// aclFixture is a group of the Limited user, with its own coordination topic.
type aclFixture struct {
	*fixture
	topic, group, coordination string

	// These are all the permissions that a worker needs. It needs create only if it creates the coordination topic.
	create, readLog, writeLog, readGroup, readTopic permission
}

func newACLFixture(t *testing.T, open func(*testing.T, Kind) *Brokers) *aclFixture {
	s := &aclFixture{fixture: newFixture(t, open, SASL)}
	s.topic, s.group = s.newTopicAndGroup(2)
	s.coordination = "marshal-" + unique()
	s.logs[s.group] = s.coordination
	s.create = permission{sarama.AclResourceTopic, s.coordination, sarama.AclOperationCreate}
	s.readLog = permission{sarama.AclResourceTopic, s.coordination, sarama.AclOperationRead}
	s.writeLog = permission{sarama.AclResourceTopic, s.coordination, sarama.AclOperationWrite}
	s.readGroup = permission{sarama.AclResourceGroup, s.group, sarama.AclOperationRead}
	s.readTopic = permission{sarama.AclResourceTopic, s.topic, sarama.AclOperationRead}
	s.produce(s.topic, 2, 5)
	return s
}

func (s *aclFixture) joinLimited() (*process, error) {
	return s.join("a", s.group, loginAs(sarama.SASLTypeSCRAMSHA512, Limited), marshal.WithTopic(s.coordination), marshal.WithoutTopicCreation())
}

// mustJoinLimited joins as the Limited user. It retries, because new ACLs may take a moment to apply.
func (s *aclFixture) mustJoinLimited() (p *process) {
	s.t.Helper()
	eventually(s.t, "the worker should join", func() bool {
		var err error
		p, err = s.joinLimited()
		return err == nil
	})
	return p
}

// createCoordinationTopic creates the coordination topic as the Worker user, who has all permissions.
func (s *aclFixture) createCoordinationTopic() *aclFixture {
	s.t.Helper()
	cfg, _ := s.config(loginAs(sarama.SASLTypePlaintext, Worker))
	c, err := marshal.Dial("maker", s.Addrs, marshal.WithSaramaConfig(cfg), marshal.WithTopic(s.coordination), marshal.WithLogger(testutil.Logger(s.t)))
	require.NoError(s.t, err)
	c.Terminate()
	return s
}

// testACLs checks that a worker reports which ACL it lacks, and resumes when that ACL is granted.
func testACLs(t *testing.T, open func(*testing.T, Kind) *Brokers) {
	t.Run("a worker with its rights, which makes the coordination topic", func(t *testing.T) {
		s := newACLFixture(t, open)
		s.grant(s.create, s.readLog, s.writeLog, s.readGroup, s.readTopic)
		eventually(t, "the worker should join", func() bool {
			p, err := s.join("a", s.group, loginAs(sarama.SASLTypeSCRAMSHA512, Limited), marshal.WithTopic(s.coordination))
			if err == nil {
				s.checkConsumes(p)
			}
			return err == nil
		})
	})
	t.Run("a worker with its rights, where the topic is there", func(t *testing.T) {
		s := newACLFixture(t, open).createCoordinationTopic()
		s.grant(s.readLog, s.writeLog, s.readGroup, s.readTopic)
		s.checkConsumes(s.mustJoinLimited())
	})

	t.Run("an observer, which needs to read the coordination topic alone", func(t *testing.T) {
		s := newACLFixture(t, open).createCoordinationTopic()
		s.mustJoin("a", s.group, loginAs(sarama.SASLTypePlaintext, Worker), marshal.WithTopic(s.coordination)).consume(s.topic)
		s.grant(s.readLog)
		var o *marshal.KafkaCluster
		eventually(t, "the observer should connect", func() bool {
			cfg, _ := s.config(loginAs(sarama.SASLTypeSCRAMSHA512, Limited))
			var err error
			o, err = marshal.Dial("observer", s.Addrs, marshal.WithSaramaConfig(cfg), marshal.WithTopic(s.coordination), marshal.WithAllGroups(), marshal.WithLogger(testutil.Logger(t)))
			return err == nil
		})
		defer o.Terminate()
		eventually(t, "the observer should see the group's claims", func() bool {
			for _, state := range o.State() {
				if state.Group == s.group && len(state.Keys) == 2 && state.Keys[0].Client == "a" && state.Keys[1].Client == "a" {
					return true
				}
			}
			return false
		})
	})

	for _, c := range []struct {
		name        string
		topicExists bool // whether the coordination topic exists
		grant       func(*aclFixture) []permission
		lacks       func(*aclFixture) string
	}{
		{"nothing", true, func(*aclFixture) []permission { return nil }, func(s *aclFixture) string { return "Read on topic " + s.coordination + ", and Write" }},
		{"no right to create the coordination topic", false, func(s *aclFixture) []permission { return []permission{s.readLog, s.writeLog} }, func(*aclFixture) string { return "grant Create on it" }},
		{"no right to read the coordination topic", true, func(s *aclFixture) []permission { return []permission{s.writeLog} }, func(s *aclFixture) string { return "Read on topic " + s.coordination }},
		{"no right to write the coordination topic", true, func(s *aclFixture) []permission { return []permission{s.readLog} }, func(s *aclFixture) string { return "Write on topic " + s.coordination }},
	} {
		t.Run("start with "+c.name, func(t *testing.T) {
			s := newACLFixture(t, open)
			if c.topicExists {
				s.createCoordinationTopic()
			}
			s.grant(c.grant(s)...)
			eventually(t, "the error should name the missing ACL: "+c.lacks(s), func() bool {
				err := s.tryJoin()
				require.ErrorIs(t, err, marshal.ErrAuthorization)
				return contains(err, c.lacks(s)) // new ACLs may take a moment to apply
			})
		})
	}

	for _, c := range []struct {
		name      string
		lacks     func(*aclFixture) permission
		wantText  string
		whole     bool // the error is for the whole topic
		described bool // the user has Describe on the topic
	}{
		{"read the group", func(s *aclFixture) permission { return s.readGroup }, "Read on group ", false, true},
		{"know of a data topic", func(s *aclFixture) permission { return s.readTopic }, "Read on topic ", true, false},
		{"read a data topic", func(s *aclFixture) permission { return s.readTopic }, "Read on topic ", false, true},
	} {
		t.Run("readers hear that they may not "+c.name, func(t *testing.T) {
			s := newACLFixture(t, open).createCoordinationTopic()
			lacks := c.lacks(s)
			for _, r := range []permission{s.readLog, s.writeLog, s.readGroup, s.readTopic} {
				if r != lacks {
					s.grant(r)
				}
			}
			if c.described {
				s.grant(permission{sarama.AclResourceTopic, s.topic, sarama.AclOperationDescribe})
			}
			p := s.mustJoinLimited().consume(s.topic)
			eventually(t, "reading should return a *PartitionError that names the missing ACL", func() bool {
				return p.problem(func(err error) bool {
					pe, ok := errors.AsType[*marshal.PartitionError](err)
					return ok && errors.Is(err, marshal.ErrAuthorization) && contains(err, c.wantText+lacks.name) && pe.Topic == s.topic && (pe.Partition == -1) == c.whole
				}) != nil
			})
			eventually(t, "the worker should log the missing ACL", func() bool { return p.logged.has("warning", c.wantText+lacks.name) })
			s.grant(lacks)
			eventually(t, "the worker should read once the ACL is granted", func() bool { return p.count() == 10 })
			p.end()
		})
	}

	for _, c := range []struct {
		name     string
		of       func(*aclFixture) permission
		wantText string
	}{
		{"read", func(s *aclFixture) permission { return s.readLog }, "Read on topic "},
		{"write", func(s *aclFixture) permission { return s.writeLog }, "Write on topic "},
	} {
		t.Run("hand-out stops without the right to "+c.name+" the coordination topic", func(t *testing.T) {
			s := newACLFixture(t, open).createCoordinationTopic()
			s.grant(s.readLog, s.writeLog, s.readGroup, s.readTopic)
			p := s.mustJoinLimited().consume(s.topic)
			eventually(t, "the worker should read the first messages", func() bool { return p.count() == 10 })
			s.revoke(c.of(s))
			eventually(t, "the worker should suspend delivery and log the missing ACL", func() bool {
				return p.logged.has("warning", "delivery is suspended") && p.logged.has("warning", c.wantText+s.coordination)
			})
			s.grant(c.of(s))
			s.produce(s.topic, 2, 5)
			eventually(t, "delivery should resume", func() bool { return p.count() >= 20 })
			p.end()
		})
	}
}

// checkConsumes checks that a process reads all messages without an error, and commits their offsets.
func (s *aclFixture) checkConsumes(p *process) {
	s.t.Helper()
	p.consume(s.topic)
	eventually(s.t, "the worker should read all messages", func() bool { return p.count() == 10 })
	s.committed(s.group, s.topic, 2, 5)
	p.end()
	assert.Nil(s.t, p.problem(func(error) bool { return true }), "reading should return no error")
}

// onRefusal is a log hook that is called when a read or write is not authorized.
type onRefusal func()

func (onRefusal) Levels() []logrus.Level { return logrus.AllLevels }

func (f onRefusal) Fire(e *logrus.Entry) error {
	if strings.HasPrefix(e.Message, "marshal: cannot ") && strings.Contains(e.Message, "not authorized") {
		f()
	}
	return nil
}

// tryJoin tries to join as the Limited user. A join retries until its context ends, so tryJoin cancels
// it once the refusal has been logged.
func (s *aclFixture) tryJoin() error {
	s.t.Helper()
	cfg, _ := s.config(loginAs(sarama.SASLTypeSCRAMSHA512, Limited))
	ctx, cancel := context.WithTimeout(context.Background(), patience/2)
	defer cancel()
	var refused atomic.Pointer[time.Time]
	log := testutil.Logger(s.t)
	log.AddHook(onRefusal(func() {
		refused.CompareAndSwap(nil, new(time.Now()))
		cancel()
	}))
	defer func() {
		assert.NotErrorIs(s.t, ctx.Err(), context.DeadlineExceeded, "the refusal was neither returned nor logged")
		if at := refused.Load(); at != nil {
			assert.Less(s.t, time.Since(*at), 3*time.Second, "the join should return soon after it is cancelled")
		}
	}()
	c, err := marshal.DialContext(ctx, "limited", s.Addrs, marshal.WithSaramaConfig(cfg), marshal.WithTopic(s.coordination), marshal.WithLogger(log), marshal.WithLease(s.TTL, 0))
	if err != nil {
		return err
	}
	defer c.Terminate()
	_, err = c.NewMarshalerContext(ctx, "a", s.group)
	return err
}

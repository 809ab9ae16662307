package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestMemberPublishesReportsOnlyWhileItsRecordsAreReadBack(t *testing.T) {
	published := func(p *proc) bool {
		before := len(p.recordsOf(lease.KindDirective))
		p.do(p.m.Publish(lease.Directive{}, p.clock(false)))
		return len(p.recordsOf(lease.KindDirective)) > before
	}
	s := newScript(t)
	p, q := s.process("p", Config{}, want()), s.process("q", Config{}, want())
	assert.False(t, published(p), "it has not joined")
	s.pass(time.Second)

	p.silent = true
	for p.m.unreadHeartbeats() < maxUnread {
		assert.True(t, published(p))
		p.do(p.m.Flush(p.clock(false)))
	}
	assert.False(t, published(p), "too many heartbeats are not read back")

	q.readsBlocked = true
	s.until(time.Minute, "an overdue read-back", q.m.writesSuspended)
	assert.False(t, published(q), "it cannot read")
}

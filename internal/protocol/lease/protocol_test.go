package lease

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// These tests cover the rules of docs/contributing/protocol.md §5 for records that are ignored entirely.

// A Join that is malformed or over a limit changes nothing. It does not renew its author's lease, and
// its sequence number may be used again.
func TestMalformedJoinDoesNotRenewTheLease(t *testing.T) {
	for reason, change := range map[Reason]func(*Join){
		Malformed: func(j *Join) { j.TokenBase = MaxTokenBase },
		TooMany:   func(j *Join) { j.Interests = make([]Interest, MaxJoinSize/32) },
	} {
		s := newScript(t)
		s.join("a")
		before := *s.w.Instance(id("a"))
		rec := join("client-a")
		change(&rec.Join)
		s.writeSeq("a", 2, rec)
		s.ignored(reason)
		assert.Equal(t, before, *s.w.Instance(id("a")))
		s.writeSeq("a", 2, Record{Kind: KindHeartbeat})
		s.assertEvents()
		assert.Equal(t, s.w.Last(), s.renewed("a"))
	}
}

// Apply checks a record's author, then its values, then its sequence number. So a record from an
// instance that has left is ignored for that reason, whatever it contains. A malformed record is
// reported as malformed even if it is also a duplicate.
func TestApplyChecksTheAuthorBeforeTheValues(t *testing.T) {
	s := newScript(t)
	s.join("a", "b")
	s.leave("a")
	bad := join("client")
	bad.Join.Interests = []Interest{{Topics: []TopicInterest{{strings.Repeat("t", MaxTopicName+1), 1, 0}}}}
	s.writeSeq("a", 9, bad)
	s.ignored(AuthorEnded)
	s.writeSeq("c", 9, bad)
	s.ignored(AuthorUnknown)
	s.writeSeq("b", 1, bad)
	s.ignored(Malformed)
}

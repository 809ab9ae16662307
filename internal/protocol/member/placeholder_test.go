package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	rules "github.com/kafka-marshal/marshal/internal/protocol/progress"
)

func (p *proc) reportID(id lease.TopicID, next int64) {
	p.do(p.m.Positions([]Position{{Key: part(0), TopicID: id, Epoch: p.keys[part(0)].Epoch, Next: next}}, lease.Load{}, p.clock(false)))
}

func (p *proc) progress() lease.Progress {
	recorded, _ := p.log.World().Progress("t", 0)
	return recorded
}

func TestWorldStateAcceptsAReplacedTopicIDAgainAfterDummyIDsAreReported(t *testing.T) {
	s, p := rangesOwner(t, Config{}, 1)
	live, epoch := lease.TopicID{1}, p.keys[part(0)].Epoch
	for _, id := range []lease.TopicID{live, {2}, live, {3}, live} { // when the live ID returns the second time, the world state still remembers the earlier dummy IDs (placeholders)
		written := 0
		for ; rules.Rejects(p.progress(), id) && written <= lease.MaxReplaced; written++ {
			before := len(p.written)
			for range 3 {
				p.do(p.m.ReportPlaceholders([]Position{{Key: part(0), Epoch: epoch}}, p.clock(false)))
			}
			assert.Len(t, p.written, before+1, "a placeholder that is in flight must not be repeated")
			assert.Empty(t, p.m.unconfirmedPositions(part(0), epoch), "a Release must not carry a placeholder")
			s.pass(writeDelay + readDelay)
		}
		assert.LessOrEqual(t, written, lease.MaxReplaced)
		p.reportID(id, 5)
		s.pass(2 * time.Second)
		assert.Equal(t, id, p.progress().TopicID)
	}
	assert.Equal(t, epoch, p.keys[part(0)].Epoch)
}

func TestRecreatedTopicIsRecordedDespiteAHigherOldOffset(t *testing.T) {
	s, p := rangesOwner(t, Config{}, 1)
	p.reportID(lease.TopicID{1}, 100)
	p.do(p.m.Flush(p.clock(false)))
	p.reportID(lease.TopicID{2}, 0)
	s.pass(3 * time.Second)
	assert.Equal(t, lease.TopicID{2}, p.progress().TopicID)
}

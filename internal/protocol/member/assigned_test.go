package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestAssignmentIsCompleteOnceTheMemberHoldsAllItsPartitions(t *testing.T) {
	crash := func(p *proc) { p.crashed = true }
	park := func(p *proc) { p.leave(true, time.Minute) }
	other := partitionsOfT(4)
	other.Topics[0].Topic = "u"
	for name, tt := range map[string]struct {
		client  string // the client ID of the member that joined first
		earlier Wanted
		then    func(*proc)
		keys    int
		within  time.Duration
	}{
		"free partitions":           {"q", want(), nil, 4, 100 * ms},
		"handover":                  {"q", want(partitionsOfT(4)), nil, 2, 3 * time.Second},
		"crashed owner":             {"q", want(partitionsOfT(4)), crash, 4, 15 * time.Second},
		"crashed on another topic":  {"q", want(other), crash, 4, 100 * ms},
		"crashed, same client ID":   {"p", want(), crash, 4, 15 * time.Second},
		"parked for this client":    {"p", want(partitionsOfT(4)), park, 4, 100 * ms},
		"parked for another client": {"q", want(partitionsOfT(4)), park, 0, 100 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScript(t)
			q := s.process("q", Config{Client: tt.client}, tt.earlier)
			s.pass(time.Second)
			if tt.then != nil {
				tt.then(q)
			}
			s.pass(100 * ms)
			p := s.process("p", Config{}, want())
			assert.False(t, p.m.Assigned(), "it has not joined")
			s.pass(10 * ms)
			p.want(want(partitionsOfT(4)))
			s.until(tt.within, "assigned", p.m.Assigned)
			assert.Equal(t, tt.keys, p.numRunning())
		})
	}
}

func TestAssignmentIsCompleteAfterAJoinWithoutSubscriptions(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want())
	s.until(time.Second, "joined", func() bool { return p.m.stage == joined })
	assert.True(t, p.m.Assigned())
}

func TestAssignmentIsIncompleteWhileAPeerIsCrashedOrDraining(t *testing.T) {
	s := newScript(t)
	q := s.process("q", Config{}, want(partitionsOfT(1)))
	s.pass(time.Second)
	q.crashed = true
	p := s.process("p", Config{}, want(partitionsOfT(1)))
	s.until(15*time.Second, "assigned", p.m.Assigned)
	assert.Equal(t, 1, p.numRunning(), "p should take the only partition from its crashed owner")

	p.manualDrain = true
	p.want(want(partitionsOfT(2)))
	earlier := s.process("r0", Config{Client: "r"}, want())
	s.pass(time.Second)
	earlier.crashed = true
	r := s.process("r", Config{}, want(partitionsOfT(2)))
	for range 20 {
		s.pass(time.Second)
		assert.False(t, r.m.Assigned(), "r must wait for the earlier instance with its client ID, and then for the drain")
	}
}

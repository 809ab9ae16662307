package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestAssignedOnceAllKeysHaveArrived(t *testing.T) {
	crash := func(p *proc) { p.crashed = true }
	park := func(p *proc) { p.leave(true, time.Minute) }
	other := some(4)
	other.Topics[0].Topic = "u"
	for name, tt := range map[string]struct {
		client  string // of the earlier member
		earlier Wanted
		then    func(*proc)
		keys    int
		within  time.Duration
	}{
		"free keys":                 {"q", want(), nil, 4, 100 * ms},
		"handover":                  {"q", want(some(4)), nil, 2, 3 * time.Second},
		"crashed owner":             {"q", want(some(4)), crash, 4, 15 * time.Second},
		"crashed on another topic":  {"q", want(other), crash, 4, 100 * ms},
		"crashed earlier run":       {"p", want(), crash, 4, 15 * time.Second},
		"parked for this client":    {"p", want(some(4)), park, 4, 100 * ms},
		"parked for another client": {"q", want(some(4)), park, 0, 100 * ms},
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
			p.want(want(some(4)))
			s.until(tt.within, "assigned", p.m.Assigned)
			assert.Equal(t, tt.keys, p.runs())
		})
	}
}

func TestAssignedNothingAsSoonAsItHasJoined(t *testing.T) {
	s := newScript(t)
	p := s.process("p", Config{}, want())
	s.until(time.Second, "joined", func() bool { return p.m.stage == joined })
	assert.True(t, p.m.Assigned())
}

func TestAssignedWaitsForWhatAPeerDelays(t *testing.T) {
	s := newScript(t)
	q := s.process("q", Config{}, want(some(1)))
	s.pass(time.Second)
	q.crashed = true
	p := s.process("p", Config{}, want(some(1)))
	s.until(15*time.Second, "assigned", p.m.Assigned)
	assert.Equal(t, 1, p.runs(), "the only key, from an owner that crashed")

	p.slow = true
	p.want(want(some(2)))
	earlier := s.process("r0", Config{Client: "r"}, want())
	s.pass(time.Second)
	earlier.crashed = true
	r := s.process("r", Config{}, want(some(2)))
	for range 20 {
		s.pass(time.Second)
		assert.False(t, r.m.Assigned(), "first the earlier run, then the drain")
	}
}

package combine

import (
	"math/rand/v2"
	"slices"
)

// chooseExpiry lets committed messages expire in half of the plans that never read them again, except in a
// replay of dead letters.
func (p *plan) chooseExpiry(r *rand.Rand) {
	readsAgain := slices.ContainsFunc(p.Events, func(e event) bool { return e == eventSeek || e == eventLateSeek || e == eventRecreate })
	p.Expiry = !p.Callback && !readsAgain && p.Hooks != hooksWithOffset && oneIn(r, 2)
}

// expire deletes some or all of the committed messages of each partition, as retention does.
func (s *simulation) expire(r *rand.Rand) {
	if !s.Expiry {
		return
	}
	for _, p := range s.places {
		first, _, err := s.broker.Offsets(p.Topic, p.Partition)
		must(s.t, err)
		if committed := s.committed(p); committed > first {
			start := pick(r, committed, first+r.Int64N(committed-first))
			s.history.Printf("retention removes the offsets below %d of %v", start, p)
			must(s.t, s.broker.DeleteRecords(p.Topic, p.Partition, start))
		}
	}
}

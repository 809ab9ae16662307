package forward

import "time"

// When a service crashes, every request in flight breaks, and any of them may be the cause. Each of those
// messages becomes a suspect, and is sent alone from then on. A break then says something about that
// message, provided that the service works for others.

// requestKind says how a message is sent.
type requestKind int

const (
	ordinary requestKind = iota // beside other requests, on any connection
	recheck                     // alone on a fresh connection, right after a reused one broke; a break is not counted
	isolated                    // alone on a fresh connection
)

type partition struct {
	topic  string
	number int32
}

// messageID identifies a message under one claim.
type messageID struct {
	partition     partition
	token, offset int64
}

// suspects holds the messages whose connections have broken. The zero value has none.
type suspects struct {
	answers int64 // messages that the service has accepted or rejected
	claims  map[partition]*claimSuspects
}

// claimSuspects holds the suspects of a partition's latest claim. As with Run's attempts, the counts
// restart with each claim. That also frees the suspects that were skipped, or finished by another worker.
type claimSuspects struct {
	token    int64
	byOffset map[int64]*suspect
}

type suspect struct {
	answersBefore int64 // suspects.answers at its first break
	breaks        int   // while it was sent alone
	counted       int   // those of them that came after an answer to another message
}

// verdict is what a break means for its message.
type verdict struct {
	guilty  bool
	counted int
	delay   time.Duration // before the next try
}

const (
	minSuspectDelay = 100 * time.Millisecond
	maxSuspectDelay = 30 * time.Second
)

// next returns how to send a message.
func (s *suspects) next(id messageID) requestKind {
	if c := s.claims[id.partition]; c != nil && c.token == id.token && c.byOffset[id.offset] != nil {
		return isolated
	}
	return ordinary
}

// record notes the outcome of a request. The verdict is zero unless the connection broke.
func (s *suspects) record(id messageID, kind requestKind, o outcome, maxAttempts int) verdict {
	switch o {
	case accepted, rejected:
		s.answers++
		s.forget(id)
	case failed: // Run counts these, and may finish the message without telling us
		s.forget(id)
	case broken:
		return s.broke(id, kind, maxAttempts)
	}
	return verdict{}
}

func (s *suspects) broke(id messageID, kind requestKind, maxAttempts int) verdict {
	m := s.add(id)
	if kind != ordinary {
		m.breaks++
	}
	if kind == isolated && s.answers > m.answersBefore {
		m.counted++
	}
	v := verdict{
		guilty:  maxAttempts > 0 && m.counted >= maxAttempts,
		counted: m.counted,
		delay:   min(minSuspectDelay<<min(m.breaks, 16), maxSuspectDelay),
	}
	if v.guilty {
		s.forget(id)
	}
	return v
}

// add returns the record of a suspect, which it creates if necessary.
func (s *suspects) add(id messageID) *suspect {
	fresh := &suspect{answersBefore: s.answers}
	c := s.claims[id.partition]
	switch {
	case c == nil || c.token < id.token:
		if s.claims == nil {
			s.claims = map[partition]*claimSuspects{}
		}
		c = &claimSuspects{token: id.token, byOffset: map[int64]*suspect{}}
		s.claims[id.partition] = c
	case c.token > id.token: // the call has outlived its claim
		return fresh
	}
	if c.byOffset[id.offset] == nil {
		c.byOffset[id.offset] = fresh
	}
	return c.byOffset[id.offset]
}

func (s *suspects) forget(id messageID) {
	if c := s.claims[id.partition]; c != nil && c.token == id.token {
		delete(c.byOffset, id.offset)
		if len(c.byOffset) == 0 {
			delete(s.claims, id.partition)
		}
	}
}

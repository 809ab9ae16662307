package flow

import "time"

// A status such as 404 or a redirect usually means that a flag is wrong. But frameworks also give it for a record that
// is missing or invalid. The message waits in either case, so this only decides what its error says.

// Culprit is what such a status is probably about.
type Culprit int

// The culprits.
const (
	Settings  Culprit = iota // the URL or a credential
	Message                  // the service accepts most others
	Undecided                // the next results will tell
)

const (
	fewVotes    = 8
	voteMemory  = 256              // messages, roughly
	streakLasts = 10 * time.Second // such answers may come sooner than the successes that were sent with them
)

// votes counts the recent messages that the service has accepted, and those that have had such a status.
type votes struct {
	accepted, misdirected float64
	streak                int // of the latter, since the last success
	acceptedAt            time.Duration
}

func (v *votes) fade() {
	v.accepted *= 1 - 1.0/voteMemory
	v.misdirected *= 1 - 1.0/voteMemory
}

func (v *votes) accept(now time.Duration) {
	v.fade()
	v.accepted, v.streak, v.acceptedAt = v.accepted+1, 0, now
}

// misdirect records such a status. first says that the message has not had one before.
func (v *votes) misdirect(first, othersInFlight bool, now time.Duration) Culprit {
	if first {
		v.fade()
		v.misdirected++
		v.streak++
	}
	mostSucceed := v.accepted > v.misdirected
	switch {
	case mostSucceed && !first && v.streak < fewVotes:
		return Message
	case mostSucceed && v.accepted >= fewVotes && (v.streak < fewVotes || now-v.acceptedAt < streakLasts),
		first && othersInFlight && v.misdirected < fewVotes:
		return Undecided
	}
	return Settings
}

package flow

import "time"

// trust says whether a rejection is about its message. A service that rejects nearly everything more likely
// has a wrong URL, content type or release.
type trust struct {
	score int // rejections are final while it is positive

	doubting    bool
	since, last time.Duration // the first and the latest rejection of the present doubt
}

const (
	firstTrust      = 10 // so that a first invalid message is a dead letter at once
	maxTrust        = 20
	trustPerSuccess = 4 // as for RunOptions.MaxOutage, one message in five must succeed

	// A waiting message is retried far more often than this. So after such a gap the earlier ones are gone, or
	// were paused.
	doubtGap = 10 * time.Minute
)

func (t *trust) accepted() {
	t.score = min(t.score+trustPerSuccess, maxTrust)
	t.doubting = t.doubting && t.score <= 0
}

// rejected records a rejection, and reports whether it is final. All are, once the doubt has lasted for maxOutage.
func (t *trust) rejected(first bool, now, maxOutage time.Duration) (final bool) {
	trusted := t.score > 0
	if first {
		t.score = max(t.score-1, -maxTrust)
	}
	if trusted {
		return true
	}
	if !t.doubting || now-t.last > doubtGap {
		t.doubting, t.since = true, now
	}
	t.last = now
	return now-t.since >= maxOutage
}

// unanswered is the record of a message that has had a timeout, 502 or 504. An overloaded service, or a proxy with a
// dead instance, gives those to good messages by chance, so the last attempt is repeated.
type unanswered struct {
	seen               bool
	since              time.Duration // the first of them
	answers, recovered int64         // those of traffic, at the latest
	spared             int           // repeats of the last attempt that count
}

const (
	// maxSpared makes it unlikely that a good message is unlucky on every try. With Run's backoff, those tries take
	// about five minutes, plus the time that the requests take.
	maxSpared = 20

	// If one answer in so many is for a message that went unanswered before, even that much bad luck is possible.
	commonRecovery = 10
)

// spares records such a result, and reports whether it leaves the attempt unused. Run's rules for outages do not
// see the repeats. So, as there, one counts only if the service has answered another message, or after maxOutage.
func (u *unanswered) spares(lastAttempt bool, t traffic, now, maxOutage time.Duration) bool {
	if !u.seen {
		u.seen, u.since = true, now
	}
	answers, recovered := t.answers-u.answers, t.recovered-u.recovered
	u.answers, u.recovered = t.answers, t.recovered
	switch {
	case !lastAttempt:
	case recovered*commonRecovery > answers:
		u.spared = max(u.spared-1, 0)
	case answers > 0, now-u.since >= maxOutage:
		u.spared++
	}
	return lastAttempt && u.spared <= maxSpared
}

// suspicion is the record of a message whose connections have broken.
//
// When a service crashes or restarts, every request in flight breaks, and any of them may be the cause. Those
// messages are sent again, a few at a time. One that breaks a second time is a suspect, and is sent alone from
// then on. A break then says something about that message, provided that the service works for others.
type suspicion struct {
	breaks  int
	counted int     // breaks while it was sent alone, after the service has worked for another message
	before  traffic // at its first break
	latest  int64   // traffic.breaks after its latest
}

// traffic counts the requests to the service.
type traffic struct {
	sent, answers, breaks int64 // an answer accepts or rejects a message
	recovered             int64 // answers for messages that had gone unanswered
	lastAnswered          int64 // the highest Request.number that has had an answer
	spent                 int64 // answers, when breaks last made a dead letter
}

func (t *traffic) answered(q Request) {
	t.answers++
	if q.history.unanswered.seen {
		t.recovered++
	}
	t.lastAnswered = max(t.lastAnswered, q.number)
}

const (
	minSuspectDelay = 100 * time.Millisecond
	maxSuspectDelay = 30 * time.Second
)

// Breaks returns how often the message's connection has broken, and how many of those breaks count against it.
func (s suspicion) Breaks() (all, counted int) { return s.breaks, s.counted }

// broke records a break, and returns how long the message waits.
func (s *suspicion) broke(now *traffic, travelled bool) time.Duration {
	if s.breaks == 0 {
		s.before = *now
	}
	// While the service restarts, other forwarders may finish all the messages that could be proof. Earlier answers
	// then suffice, for one dead letter, as long as no other message breaks a connection.
	lastLeft := travelled && now.breaks == s.latest && now.answers > now.spent
	if s.breaks >= 2 && (s.isProven(*now) || lastLeft) {
		s.counted++
	}
	s.breaks++
	now.breaks++
	s.latest = now.breaks
	return min(minSuspectDelay<<min(s.breaks-1, 16), maxSuspectDelay)
}

// isProven reports whether the service has worked for another message since the first break.
func (s suspicion) isProven(now traffic) bool {
	// A service that has begun to drop every new request may still answer those that it has already taken. So
	// such an answer is proof only if no other message has broken a connection since.
	onlyOne := now.breaks-s.before.breaks == int64(s.breaks)
	return now.lastAnswered > s.before.sent || onlyOne && now.answers > s.before.answers
}

// clearsSuspicion reports whether an outcome shows that the service survives the message. A refusal does so only
// while the service is working, because one that has just restarted may refuse everything unread. A message that
// is always refused would otherwise hold up all others each time that it is sent alone.
func clearsSuspicion(o Outcome, working bool) bool {
	switch o {
	case Broken, Down, Abandoned:
		return false
	case Deferred, Throttled, Unavailable:
		return working
	}
	return true
}

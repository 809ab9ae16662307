package extension

import (
	"maps"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

const (
	// ReplayInterval is how often an owner reports the outcomes of a partition's dead-letter
	// replays. A crash repeats the messages that were handled since the last report.
	ReplayInterval = 100 * time.Millisecond

	replayResend = 2 * time.Second
)

// ReplayPacer decides when a member writes a replay directive that the state does not reflect yet. The
// zero value is ready to use.
type ReplayPacer struct {
	sent map[pacedSubject]pacedDirective
}

type pacedSubject struct {
	kind lease.DirectiveKind
	key  lease.Key
}

type pacedDirective struct {
	body string
	at   time.Duration
}

// Due reports whether to write d now, and if so assumes that it is written. A directive that has not
// changed is repeated in case it was lost. One that has changed waits for ReplayInterval, unless it is
// urgent.
func (p *ReplayPacer) Due(d lease.Directive, now time.Duration, urgent bool) bool {
	subject := pacedSubject{d.Kind, d.Key}
	last, sent := p.sent[subject]
	if age := now - last.at; sent && age < replayResend && (last.body == d.Body || age < ReplayInterval && !urgent) {
		return false
	}
	maps.DeleteFunc(p.sent, func(_ pacedSubject, old pacedDirective) bool { return now-old.at >= replayResend })
	p.sent = withEntry(p.sent, subject, pacedDirective{d.Body, now})
	return true
}

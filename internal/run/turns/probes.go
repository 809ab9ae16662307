package turns

// Probes shares a worker between ordinary calls, which take the oldest message, and probes, which take a later one.
// Each kind has its own limit. While both have room they alternate, so that neither starves under a rate limit.
type Probes struct {
	Most        int // calls of both kinds
	Concurrency int // calls of both kinds, from which no ordinary one starts
	Probes      int

	calls, probes int
	probedLast    bool
}

// Admits reports whether a call of a kind may start.
func (p *Probes) Admits(probe bool) bool {
	if probe {
		return p.probes < p.Probes && p.calls < p.Most
	}
	return p.calls < p.Concurrency
}

// IsNext reports whether the next call should be a probe, if there is a message for one.
func (p *Probes) IsNext() bool { return p.Admits(true) && !(p.probedLast && p.Admits(false)) }

// Workers returns how many calls run once all probes have started, or 0 if no probe may.
func (p *Probes) Workers() int {
	if !p.Admits(true) {
		return 0
	}
	return min(p.calls-p.probes+p.Probes, p.Most)
}

// Started records a call that was admitted.
func (p *Probes) Started(probe bool) {
	p.calls++
	if p.probedLast = probe; probe {
		p.probes++
	}
}

// Ended records the end of a call.
func (p *Probes) Ended(probe bool) {
	p.calls--
	if probe {
		p.probes--
	}
}

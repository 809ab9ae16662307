package fetch

// Exclude finishes one message, whether it has been taken, is queued or has yet to be fetched. If it
// has been taken and not delivered, the caller must drop it.
func (p *Partition) Exclude(offset int64) {
	p.mu.Lock()
	if p.closed != nil {
		p.mu.Unlock()
		return
	}
	p.win.Exclude(offset)
	// A paused partition takes nothing, so the position would otherwise stay at the message.
	for at := p.win.Position(); at < p.next && p.win.Excludes(at); at++ {
		p.win.Skip(at + 1)
		p.dropBelow(at + 1)
	}
	p.finish()
}

// passExcluded continues fetching after an offset that cannot be decoded, if it has been excluded.
// The response must hold no message between the queue and that offset.
func (in *appender) passExcluded(offset int64) bool {
	p := in.p
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.generation != in.generation || p.next != in.next || offset >= in.end || !p.win.Excludes(offset) {
		return false
	}
	p.next, p.lastEpoch = offset+1, p.reached-1
	p.generation++
	p.settle()
	return true
}

package fetch

// DoneMany is Done for several offsets, and takes the lock once.
func (p *Partition) DoneMany(offsets []int64) (reopened bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed != nil {
		return false, p.closed
	}
	for _, offset := range offsets {
		p.win.Done(offset)
	}
	p.settle()
	if reopened = p.stalled && !p.win.Full(); reopened {
		p.stalled = false
	}
	p.moved.Store(true)
	return reopened, nil
}

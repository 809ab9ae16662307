package workers

// These types have no useful zero value, so their methods panic with a message that says how to get a valid one.

func (l *Load) mustBeReal() {
	if l == nil || l.cancel == nil {
		panic("workers: this Load is nil or a zero value; get one from StartLoad")
	}
}

func (m *Member) mustBeReal() {
	if m == nil || m.record == nil {
		panic("workers: this Member is nil or a zero value; get one from Open")
	}
}

func (p *Process) mustBeReal() {
	if p == nil || p.cmd == nil {
		panic("workers: this Process is nil or a zero value; get one from Start")
	}
}

package output

import "github.com/kafka-marshal/marshal/internal/kafka"

// Handled is a message whose call has succeeded, or a bundle of them.
type Handled struct {
	Offset  int64
	Key     uint64 // as for Queue.Add
	Outputs *Entry // may be nil
}

// Packer collects consecutive messages of one input, none of them replayed or a dead letter. If the Queue would
// bundle them, the Packer does that ahead of it: without the Queue's lock, and while the outputs are still in the
// CPU's cache. The zero value makes no bundles.
type Packer struct {
	// Handled holds the messages in order. Bundles go to Queue.AddBundle, and the others to Queue.Add.
	Handled []Handled

	bundles           bool
	coordinationTopic string
	streak            int // see sequence.streak
}

// Prepare lets an empty Packer make bundles if all keys of the input share a sequence. No entry of the input
// may then be settled, dropped or separated until the Packer's messages have been added.
func (q *Queue) Prepare(p *Packer, in *Input) {
	shares := in.shared != nil && len(in.sequences) == 0 && (q.TakeAll || in.shared.first != nil)
	p.bundles, p.coordinationTopic = shares && q.Share() >= bundleBytes, q.CoordinationTopic
}

// Add appends a message, and returns the memory that this takes. If it has copied the outputs to a bundle, it may
// also return their entry, emptied, as an alternative to NewEntry.
func (p *Packer) Add(m Handled) (bytes int, spare *Entry) {
	e := m.Outputs
	if e == nil {
		e = new(Entry)
	}
	e.Offset, e.Sequence, e.outputs, e.bytes = m.Offset, m.Key, len(e.Records), e.Size()
	if e.writesTo(p.coordinationTopic) {
		p.bundles = false // its key will get a sequence of its own
	}
	p.streak++
	if !p.bundles || !e.suitsBundle() {
		p.streak = 0
	}
	if p.streak <= bundleAfter {
		p.Handled = append(p.Handled, m)
		return e.bytes, nil
	}
	last := p.Handled[len(p.Handled)-1].Outputs
	if last == nil || !last.hasRoomFor(e) {
		last = newBundle(nil, m.Offset)
		p.Handled = append(p.Handled, Handled{Offset: m.Offset, Outputs: last})
	}
	if bytes = last.bundle.add(e); e.slot == nil {
		return bytes, nil
	}
	e.slot.empty()
	return bytes, m.Outputs
}

// Reset empties p, which then makes no bundles.
func (p *Packer) Reset() {
	clear(p.Handled)
	*p = Packer{Handled: p.Handled[:0]}
}

// AddBundle is Add for a bundle from a Packer. partitioner is for all its records, and may be nil.
func (q *Queue) AddBundle(in *Input, e *Entry, partitioner *kafka.Partitioner) {
	b := e.bundle
	e.Input, b.packed.partitioner = in, partitioner
	for i, key := range b.sequences[:b.len] {
		b.sequences[i] = q.sequenceOf(in, key)
	}
	q.outputs += e.outputs
	q.setAdded(q.added + e.bytes)
	in.shared.push(e) // it is not empty, because single messages precede each bundle
	q.update(in.shared)
}

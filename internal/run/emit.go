package run

import (
	"errors"
	"sync"

	"github.com/kafka-marshal/marshal/internal/output"
)

// Call is a call of the application as its messages see it. The zero value never returns, which suits a
// message in a unit test.
type Call = callContext

// ErrReturned is the error of Emit after the call has returned.
var ErrReturned = errors.New("marshal: Emit was called after the handler had returned")

// emitted holds the outputs of a running call. A call that does not emit has none, and pays nothing.
//
// It goes on to another call when its own has returned. So whoever locks it must check that its call has
// not returned before it uses the entries.
type emitted struct {
	mu      sync.Mutex
	entries []*output.Entry // by the index of the message; may be shorter, or have gaps
}

var spareEmitted = sync.Pool{New: func() any { return new(emitted) }}

// Emit adds a copy of outputs to the message with the given index in the call. They must pass Check.
func (c *Call) Emit(index int, outputs []output.Output) error {
	all := c.emitted.Load()
	for ; all == nil; all = c.emitted.Load() {
		if c.hasReturned() {
			return ErrReturned
		}
		c.emitted.CompareAndSwap(nil, spareEmitted.Get().(*emitted))
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	// The worker ends the call before it looks for outputs, so it finds all that pass this check.
	if c.hasReturned() {
		return ErrReturned
	}
	if len(outputs) == 0 {
		return nil
	}
	for len(all.entries) <= index {
		all.entries = append(all.entries, nil)
	}
	if all.entries[index] == nil {
		all.entries[index] = output.NewEntry()
	}
	for i := range outputs {
		all.entries[index].Add(&outputs[i])
	}
	return nil
}

// Emitted returns a copy of the outputs of a message so far, or nil once the call has returned.
func (c *Call) Emitted(index int) []output.Output {
	all := c.emitted.Load()
	if all == nil {
		return nil
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	if c.hasReturned() || index >= len(all.entries) || all.entries[index] == nil {
		return nil
	}
	return all.entries[index].Copy()
}

// collect takes the outputs of a call that has ended, and appends them to entries. A message that the
// application keeps then holds on to none of them.
func (c *Call) collect(entries []*output.Entry) []*output.Entry {
	all := c.emitted.Swap(nil)
	all.mu.Lock()
	entries = append(entries, all.entries...)
	clear(all.entries)
	all.entries = all.entries[:0]
	all.mu.Unlock()
	spareEmitted.Put(all)
	return entries
}

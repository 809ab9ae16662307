package run

import (
	"errors"
	"fmt"
	"sync"

	"github.com/kafka-marshal/marshal/internal/run/output"
)

// Call is a call of the application as its messages see it.
type Call = callContext

// NewCall returns a call that never returns, which suits a message in a unit test.
func NewCall() *Call { return &Call{emitter: new(emitter)} }

// ErrReturned is the error of Emit after the call has returned.
var ErrReturned = errors.New("marshal: Emit was called after the handler had returned")

// emitter holds the outputs of the running call of one worker.
//
// It goes on to the worker's next call. So whoever locks it must check that its call has not returned before
// it uses the other fields.
type emitter struct {
	mu      sync.Mutex
	entries []*output.Entry // by the index of the message; may be shorter, or have gaps
	spare   *output.Entry   // empty, or nil; the worker sets it between calls
	topic   string          // the last name that was found valid
}

// Emit adds a copy of outputs to the message with the given index in the call. It adds none if one is
// invalid.
func (c *Call) Emit(index int, outputs []output.Output, checkTopic func(string) error) error {
	all := c.emitter
	all.mu.Lock()
	defer all.mu.Unlock()
	c.emits.Store(true)
	// The worker ends the call before it looks for outputs, so it finds all that pass this check.
	if c.hasReturned() {
		return ErrReturned
	}
	if err := all.check(outputs, checkTopic); err != nil || len(outputs) == 0 {
		return err
	}
	for len(all.entries) <= index {
		all.entries = append(all.entries, nil)
	}
	switch {
	case all.entries[index] != nil:
	case all.spare != nil:
		all.entries[index], all.spare = all.spare, nil
	default:
		all.entries[index] = output.NewEntry()
	}
	for i := range outputs {
		all.entries[index].Add(&outputs[i])
	}
	return nil
}

func (all *emitter) check(outputs []output.Output, checkTopic func(string) error) error {
	for i := range outputs {
		o := &outputs[i]
		err := o.Check()
		if err == nil && (o.Topic != all.topic || o.Topic == "") {
			err = checkTopic(o.Topic)
		}
		if err != nil {
			return fmt.Errorf("marshal: output %d of Emit: %w", i, err)
		}
		all.topic = o.Topic
	}
	return nil
}

// Emitted returns a copy of the outputs of a message so far, or nil once the call has returned.
func (c *Call) Emitted(index int) []output.Output {
	all := c.emitter
	all.mu.Lock()
	defer all.mu.Unlock()
	if c.hasReturned() || index >= len(all.entries) || all.entries[index] == nil {
		return nil
	}
	return all.entries[index].Copy()
}

// collect returns the outputs of a call that has ended, in exchange for an empty slice. A message that the
// application keeps then holds on to none of them.
func (all *emitter) collect(empty []*output.Entry) (entries []*output.Entry) {
	all.mu.Lock()
	entries, all.entries = all.entries, empty
	all.mu.Unlock()
	return entries
}

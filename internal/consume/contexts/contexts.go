// Package contexts gives each message of a partition a context of its own, which ends with the claim or
// when that message is skipped.
//
// A child of the claim's context would stay in memory until the claim ends, because nothing says when the
// application has stopped using it: it may wait on a message that it has committed. So a context here is
// only an offset, and the Set holds the Done channels weakly.
package contexts

import (
	"context"
	"sync"
	"time"
	"unsafe"
	"weak"
)

// Set holds the contexts of one partition under one claim. After Init it is safe for concurrent use.
type Set struct {
	claim context.Context

	mu        sync.Mutex
	skipped   map[int64]context.Context // each has ended, and only holds the cause
	channels  map[int64]weakChannel
	pruneAt   int               // the length of channels at which collected ones are removed
	callbacks map[*func()]int64 // the offset that each waits for
}

// minPrune is the lowest value of Set.pruneAt.
const minPrune = 64

// Init returns the claim's context, and a function that ends it and those of all messages.
func (s *Set) Init() (context.Context, context.CancelCauseFunc) {
	claim, cancel := context.WithCancelCause(context.Background())
	s.claim = claim
	return claim, func(cause error) {
		s.mu.Lock()
		cancel(cause)
		s.notifyAndUnlock(func(int64) bool { return true })
	}
}

// Of returns the context of the message at offset.
func (s *Set) Of(offset int64) context.Context { return message{s, offset} }

// Skip ends the context of one message, unless it has ended already.
func (s *Set) Skip(offset int64, cause error) {
	s.mu.Lock()
	if s.state(offset).Err() == nil {
		ended, cancel := context.WithCancelCause(context.Background())
		cancel(cause)
		if s.skipped == nil {
			s.skipped = map[int64]context.Context{}
		}
		s.skipped[offset] = ended
	}
	s.notifyAndUnlock(func(o int64) bool { return o == offset })
}

// state returns a context with the error and the cause of the message at offset. The caller holds s.mu.
func (s *Set) state(offset int64) context.Context {
	if ended := s.skipped[offset]; ended != nil {
		return ended
	}
	return s.claim
}

// notifyAndUnlock closes the channels and runs the callbacks of the messages that have ended.
func (s *Set) notifyAndUnlock(ended func(offset int64) bool) {
	for offset, held := range s.channels {
		if done := held.get(); done != nil && ended(offset) && !isClosed(done) {
			close(done)
		}
	}
	var due []func()
	for f, offset := range s.callbacks {
		if ended(offset) {
			delete(s.callbacks, f)
			due = append(due, *f)
		}
	}
	s.mu.Unlock()
	for _, f := range due { // each asks for the error, which takes the lock
		f()
	}
}

func isClosed(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// message is the context of one message.
type message struct {
	set    *Set
	offset int64
}

func (m message) state() context.Context {
	m.set.mu.Lock()
	defer m.set.mu.Unlock()
	return m.set.state(m.offset)
}

func (m message) Deadline() (time.Time, bool) { return time.Time{}, false }
func (m message) Err() error                  { return m.state().Err() }

// Value is how context.Cause finds the cause.
func (m message) Value(key any) any { return m.state().Value(key) }

// String keeps fmt from reading the Set without its lock.
func (m message) String() string { return "marshal.Message.Context" }

func (m message) Done() <-chan struct{} {
	s := m.set
	s.mu.Lock()
	defer s.mu.Unlock()
	if done := s.channels[m.offset].get(); done != nil {
		return done
	}
	if state := s.state(m.offset); state.Err() != nil {
		return state.Done()
	}
	if len(s.channels) >= s.pruneAt {
		open := map[int64]weakChannel{} // a new map, because a map never shrinks
		for offset, held := range s.channels {
			if held.get() != nil {
				open[offset] = held
			}
		}
		s.channels, s.pruneAt = open, max(2*len(open), minPrune)
	}
	done := make(chan struct{})
	s.channels[m.offset] = weakly(done)
	return done
}

// AfterFunc lets package context derive a context without a goroutine, and end it before the call that
// ends this one returns. A context.WithValue in between hides this method.
func (m message) AfterFunc(f func()) (stop func() bool) {
	s := m.set
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.state(m.offset).Err() != nil {
		go f() // the caller holds a lock that f needs
		return func() bool { return false }
	}
	if s.callbacks == nil {
		s.callbacks = map[*func()]int64{}
	}
	s.callbacks[&f] = m.offset
	return func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		_, waiting := s.callbacks[&f]
		delete(s.callbacks, &f)
		return waiting
	}
}

// weakChannel refers to a channel without keeping it in memory. A channel is a pointer to the runtime's
// record of it, but package weak accepts only pointer types.
type weakChannel struct{ record weak.Pointer[byte] }

func weakly(c chan struct{}) weakChannel {
	return weakChannel{weak.Make(*(**byte)(unsafe.Pointer(&c)))}
}

// get returns the channel, or nil if nothing else refers to it any longer.
func (w weakChannel) get() chan struct{} {
	record := w.record.Value()
	return *(*chan struct{})(unsafe.Pointer(&record))
}

// Package turns decides when the calls start that must wait for others. It has no clock, lock or goroutine.
//
// Slow limits the retries of calls that have failed slowly. Probes limits the calls that start ahead of older
// messages.
//
// Lines holds the retries that must run alone, or in a small group. "marshal forward" finds the message that crashes
// its service in that way. The rules are:
//   - A call that runs alone starts when no other is running, and none starts beside it.
//   - Such calls wait in a line. Others may still start until the next call ends, which lets the line fill.
//     After that, none does until the line is empty. So neither kind starves, and one wait for the running
//     calls serves many.
//   - The calls of the small group wait for each other in a second line. Ordinary calls run beside them.
package turns

import "slices"

// Company says which calls may run beside a message's next call.
type Company uint8

// The kinds of company.
const (
	Any   Company = iota // an ordinary call
	Few                  // any ordinary calls, but only a few of its own kind
	Alone                // no other call
)

// Lines holds the messages of type T that wait for their turn.
type Lines[T comparable] struct {
	mostFew int
	waiting [Alone + 1][]T // by Company
	running [Alone + 1]int
	closed  bool // a call has ended since the line for Alone began
}

// New returns empty Lines that let so many calls of the kind Few run at once.
func New[T comparable](few int) *Lines[T] { return &Lines[T]{mostFew: few} }

// Admits reports whether a call may start now. If one that is not ordinary may not, it should Join.
func (l *Lines[T]) Admits(c Company) bool {
	switch {
	case c == Alone:
		return l.running == [Alone + 1]int{}
	case l.closed, l.running[Alone] > 0:
		return false
	}
	return c == Any || l.running[Few] < l.mostFew
}

// Join adds a message to the end of its line.
func (l *Lines[T]) Join(m T, c Company) { l.waiting[c] = append(l.waiting[c], m) }

// Leave takes a message out of its line, if it is there.
func (l *Lines[T]) Leave(m T, c Company) {
	if i := slices.Index(l.waiting[c], m); i >= 0 {
		l.waiting[c] = slices.Delete(l.waiting[c], i, i+1)
	}
	l.closed = l.closed && len(l.waiting[Alone]) > 0
}

// Next returns a waiting message whose turn it is, if there is one. It stays in its line until Leave.
func (l *Lines[T]) Next() (m T, ok bool) {
	for _, c := range [...]Company{Alone, Few} {
		if len(l.waiting[c]) > 0 && l.Admits(c) {
			return l.waiting[c][0], true
		}
	}
	return m, false
}

// Started records a call that was admitted.
func (l *Lines[T]) Started(c Company) { l.running[c]++ }

// Ended records the end of a call.
func (l *Lines[T]) Ended(c Company) {
	l.running[c]--
	l.closed = len(l.waiting[Alone]) > 0
}

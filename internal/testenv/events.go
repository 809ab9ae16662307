package testenv

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"testing"
)

// EventSource is a Marshaler or a Consumer.
type EventSource[E any] interface {
	Events(context.Context) iter.Seq[E]
}

// EventRecorder records events. E is marshal.Event, and K is marshal.EventKind.
type EventRecorder[E any, K comparable] struct {
	Done chan struct{} // closed when the sequence of events has ended

	describe func(E) (K, string)
	mu       sync.Mutex
	all      []E
}

// Listen records a source's events until the test ends. describe returns an event's kind and text.
func Listen[E any, K comparable](t *testing.T, source EventSource[E], describe func(E) (K, string)) *EventRecorder[E, K] {
	ctx, cancel := context.WithCancel(context.Background())
	r := &EventRecorder[E, K]{Done: make(chan struct{}), describe: describe}
	events := source.Events(ctx)
	go func() {
		defer close(r.Done)
		for e := range events {
			r.mu.Lock()
			r.all = append(r.all, e)
			r.mu.Unlock()
		}
	}()
	t.Cleanup(func() { cancel(); <-r.Done })
	return r
}

// Of returns the recorded events of the given kinds, or all events if no kind is given.
func (r *EventRecorder[E, K]) Of(kinds ...K) (events []E) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range r.all {
		if kind, _ := r.describe(e); len(kinds) == 0 || slices.Contains(kinds, kind) {
			events = append(events, e)
		}
	}
	return events
}

// Wait waits for an event of the given kind and returns the first one.
func (r *EventRecorder[E, K]) Wait(t *testing.T, kind K) E {
	t.Helper()
	Eventually(t, fmt.Sprint(kind), func() bool { return len(r.Of(kind)) > 0 })
	return r.Of(kind)[0]
}

// WaitText waits for an event of the given kind whose text contains part.
func (r *EventRecorder[E, K]) WaitText(t *testing.T, kind K, part string) {
	t.Helper()
	Eventually(t, part, func() bool {
		return slices.ContainsFunc(r.Of(kind), func(e E) bool {
			_, text := r.describe(e)
			return strings.Contains(text, part)
		})
	})
}

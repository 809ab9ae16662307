// Package eventtest provides an [event.Reporter] for tests.
package eventtest

import (
	"slices"
	"sync"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/event"
)

// Recorder keeps every event and problem, without any delay or rate limit. The zero value is ready to use, and
// it is safe for concurrent use.
type Recorder struct {
	mu       sync.Mutex
	events   []event.Event
	problems map[string]error
}

var _ event.Reporter = (*Recorder)(nil)

// Emit records an event.
func (r *Recorder) Emit(_ logrus.Level, e event.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.events = append(r.events, e)
}

// Log discards a log line.
func (r *Recorder) Log(logrus.Level, string) {}

// Report records an event and its problem.
func (r *Recorder) Report(key string, _ time.Duration, e event.Event) { r.Remind(key, e) }

// Remind records an event and its problem.
func (r *Recorder) Remind(key string, e event.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.problems == nil {
		r.problems = map[string]error{}
	}
	r.problems[key] = e.Problem()
	r.events = append(r.events, e)
}

// Clear ends a problem.
func (r *Recorder) Clear(key string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.problems, key)
}

// Events returns the events so far, including those of problems.
func (r *Recorder) Events() []event.Event {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.events)
}

// Problem returns the problem with this key, or nil if there is none.
func (r *Recorder) Problem(key string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.problems[key]
}

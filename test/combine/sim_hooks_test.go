package combine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal"
)

const (
	onAssigned = "OnAssigned"
	onRevoked  = "OnRevoked"
	onLost     = "OnLost"
)

// snapshot is the application's state of one claim.
type snapshot struct {
	applied []*input // in the order of their calls
	next    int64    // the offset after the last one
}

// claimState is the state in a worker's memory.
type claimState struct {
	snapshot
	claim   *marshal.Claim
	unsaved int
	behind  bool // OnAssigned has called Seek, so the claim is about to end
}

// storedState is the state in the database. Only the claim that has loaded it last may write it.
type storedState struct {
	snapshot
	writer *claimState
}

func placeOf(c *marshal.Claim) place { return place{Topic: c.Topic, Partition: c.Partition} }

// load returns the stored state for a claim, and fences earlier claims.
func (s *simulation) load(c *marshal.Claim) *claimState {
	stored := s.store[placeOf(c)]
	if stored == nil {
		stored = new(storedState)
		s.store[placeOf(c)] = stored
	}
	state := &claimState{snapshot: stored.snapshot, claim: c}
	state.applied = slices.Clone(state.applied)
	if stored.writer == nil || stored.writer.claim.Token() <= c.Token() {
		stored.writer = state
	}
	return state
}

func (s *simulation) save(state *claimState) {
	if stored := s.store[placeOf(state.claim)]; stored.writer == state {
		stored.snapshot = state.snapshot
	}
	state.unsaved = 0
}

// apply adds a successful message to the state.
func (s *simulation) apply(state *claimState, in *input) {
	state.applied = append(state.applied, in)
	state.next = in.offset + 1
	state.unsaved++
	if s.Hooks == hooksWithOffset && state.unsaved >= s.SaveEvery {
		s.save(state)
	}
}

func (s *simulation) hooksOf(w *worker) *marshal.ClaimHooks {
	return &marshal.ClaimHooks{
		OnAssigned: func(ctx context.Context, c *marshal.Claim) error { return s.onAssigned(ctx, w, c) },
		OnRevoked:  func(ctx context.Context, c *marshal.Claim) error { return s.onRevoked(ctx, w, c) },
		OnLost:     func(c *marshal.Claim) { s.onLost(w, c) },
	}
}

// hookCall is a running hook.
type hookCall struct {
	worker *worker
	place  place
	state  *claimState // the claim's state before the hook
	takes  time.Duration
	fails  bool // only OnAssigned fails
}

func (s *simulation) enterHook(w *worker, name string, c *marshal.Claim) hookCall {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := placeOf(c)
	s.history.Printf("%v: %s of %v, token %d, start %d", w, name, p, c.Token(), c.Start)
	s.checkHook(w, name, c)
	w.hookCalls++
	r := s.rng(decideHook, w.number, w.hookCalls)
	h := hookCall{worker: w, place: p, state: w.claims[p], takes: r.N(s.HookTime + 1), fails: oneIn(r, 6)}
	w.inHook[p] = name
	delete(w.claims, p)
	return h
}

// leaveHook records that a hook returns. The caller holds the lock.
func (s *simulation) leaveHook(h hookCall, err error) {
	s.history.Printf("%v: %s of %v returns %v", h.worker, h.worker.inHook[h.place], h.place, err)
	delete(h.worker.inHook, h.place)
	h.worker.busyUntil = time.Now()
}

func (s *simulation) onAssigned(ctx context.Context, w *worker, c *marshal.Claim) error {
	h := s.enterHook(w, onAssigned, c)
	state, err := s.restore(ctx, h, c)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.leaveHook(h, err)
	if err == nil {
		w.claims[h.place] = state
	}
	return err
}

// restore loads the state. With a stored offset it then resumes there, as the godoc of OnAssigned says.
func (s *simulation) restore(ctx context.Context, h hookCall, c *marshal.Claim) (*claimState, error) {
	if err := sleep(ctx, h.takes); err != nil {
		return nil, err
	}
	s.mu.Lock()
	consumer := h.worker.c
	if h.fails || h.worker.dead || consumer == nil { // hooks can start before NewConsumer has returned
		s.mu.Unlock()
		return nil, errors.New("cannot load the state")
	}
	state := s.load(c)
	state.behind = s.Hooks == hooksWithOffset && state.next < c.Start
	if state.behind {
		s.happened[eventSeekInHook]++
	}
	s.mu.Unlock()

	switch {
	case state.behind:
		s.history.Printf("%v seeks %v back to %d", h.worker, h.place, state.next)
		return state, consumer.Seek(ctx, c.Topic, c.Partition, state.next)
	case s.Hooks == hooksWithOffset && state.next > c.Start:
		s.history.Printf("%v advances %v to %d", h.worker, h.place, state.next)
		return state, c.Progress(ctx, state.next)
	}
	return state, nil
}

func (s *simulation) onRevoked(ctx context.Context, w *worker, c *marshal.Claim) error {
	h := s.enterHook(w, onRevoked, c)
	err := sleep(ctx, h.takes)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.leaveHook(h, err)
	if err != nil && s.handoversClean() {
		s.violate("time for OnRevoked", fmt.Sprintf("%v on %v is cancelled: %v", h.place, w, context.Cause(ctx)))
	}
	if err == nil && h.state != nil && !w.dead {
		s.save(h.state)
	}
	return err
}

func (s *simulation) onLost(w *worker, c *marshal.Claim) {
	h := s.enterHook(w, onLost, c)
	time.Sleep(h.takes / 4)
	s.locked(func() { s.leaveHook(h, nil) })
}

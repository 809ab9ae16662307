package run

import (
	"context"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/withdraw"
)

// This file connects "marshal forward", which knows its service, with its member, which decides what to subscribe to.

type forwarderKey struct{}

// AsForwarder returns a context for NewMarshalerContext that makes the member tell its group that it is a forwarder.
// The member must have one consumer, which subscribes once Run has been called with a Steering.Service.
func AsForwarder(ctx context.Context) context.Context {
	return context.WithValue(ctx, forwarderKey{}, true)
}

// ForwarderOf returns the state for a new member if ctx has come from AsForwarder, and otherwise nil.
func ForwarderOf(ctx context.Context) *withdraw.Forwarder {
	if ctx.Value(forwarderKey{}) == nil {
		return nil
	}
	return new(withdraw.Forwarder)
}

// IsInherited reports whether the partition of a steered handler's context has come from a forwarder that had
// lost its service.
func IsInherited(ctx context.Context) bool {
	c, _ := ctx.Value(steeredCallKey{}).(steeredCall)
	return c.inherited
}

// SuspectNote is a Note that can keep its message's partition on this worker. See withdraw.Service.Suspects.
type SuspectNote interface {
	Note
	IsSuspect() bool
}

func (j *job[M]) isSuspect() bool {
	if j.failure == nil {
		return false
	}
	note, ok := j.failure.note.(SuspectNote)
	return ok && note.IsSuspect()
}

// Service calls Steering.Service, and adds the suspects. It returns false if there is no such function. r may be nil.
func (r *Runner[M]) Service(othersAreDown bool) (withdraw.Service, bool) {
	if r == nil {
		return withdraw.Service{}, false
	}
	r.lockAndStopSeries()
	defer r.unlock()
	if r.steering == nil || r.steering.service == nil {
		return withdraw.Service{}, false
	}
	s := r.steering.service(othersAreDown)
	s.Suspects = r.suspects()
	return s, true
}

// suspects returns the partitions that have an unfinished message whose note calls it a suspect.
func (r *Runner[M]) suspects() (keys []lease.Key) {
	isSuspect := func(t *task[M]) bool { return t.Value.isSuspect() }
	for k, l := range r.lanes {
		s := l.Value
		if s == nil || !s.maySuspect {
			continue
		}
		if s.maySuspect = slices.ContainsFunc(l.Running(), isSuspect) || slices.ContainsFunc(l.Waiting(), isSuspect); s.maySuspect {
			keys = append(keys, k)
		}
	}
	return keys
}

package diagnose

import (
	"cmp"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/forwarding"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Reports holds what owners and operators have published.
type Reports struct {
	Conditions  map[lease.Key]Condition   // the first of each partition
	Further     map[lease.Key][]Condition // its others
	Pauses      map[lease.Key]Request     // by partition or whole topic
	Resumed     map[lease.Key]bool        // the exceptions to pauses of whole topics
	Drains      map[string]Request        // by client ID
	Forwarders  map[lease.InstanceID]bool // the members that are known to be "marshal forward"
	Unconnected map[lease.InstanceID]bool // those of them that say that they cannot connect to their services
	Remarks     map[lease.InstanceID][]extension.Remark
	Notices     []string
	Crashes     CrashHistory // may be nil

	HasLetterTopic bool // the workers have published a dead-letter topic
}

// AddConditions adds what the owners have published.
func (r *Reports) AddConditions(w *lease.World, ext *extension.State) {
	r.Further, r.Forwarders = map[lease.Key][]Condition{}, map[lease.InstanceID]bool{}
	r.Unconnected, r.Remarks = map[lease.InstanceID]bool{}, map[lease.InstanceID][]extension.Remark{}
	for in := range w.Instances() {
		r.Remarks[in.ID] = ext.Remarks(in.ID)
		if ext.IsForwarder(in.ID) {
			r.Forwarders[in.ID], r.Unconnected[in.ID] = true, ext.CannotConnect(in)
		}
		conditions, _ := ext.AllConditions(w, in.ID)
		for _, c := range conditions {
			r.add(c.Key, Condition{
				Kind: c.Kind.String(), Reason: c.Reason, Offset: c.Offset, Since: time.UnixMilli(c.Since), Attempts: c.Attempts, Failing: c.Failing,
				Full: c.Full, Batch: c.Batch, Cause: c.Cause, PerHour: c.PerHour, Percent: c.Percent,
				Letters: c.Letters, LettersToCallback: c.LettersToCallback, Count: c.Count, Successes: c.Successes, Detail: c.Detail,
				Fault: c.Fault, Replayed: (c.Kind.NamesMessage() || c.Kind == extension.ConditionFailed) && ext.Replays().Pending(c.Key, c.Offset),
			})
		}
	}
}

func (r *Reports) add(k lease.Key, c Condition) {
	if _, exists := r.Conditions[k]; exists {
		r.Further[k] = append(r.Further[k], c)
	} else {
		r.Conditions[k] = c
	}
}

// all returns the conditions of a partition.
func (r *Reports) all(k lease.Key) []Condition {
	if first, exists := r.Conditions[k]; exists {
		return append([]Condition{first}, r.Further[k]...)
	}
	return nil
}

// AddControls adds the standing controls. It drops the condition of a message that is skipped,
// which its owner withdraws only a little later.
func (r *Reports) AddControls(standing []extension.Control) {
	for _, c := range standing {
		switch request := (Request{c.By, c.Reason, time.UnixMilli(c.Time)}); c.Kind {
		case extension.Pause:
			r.Pauses[c.Key] = request
		case extension.Resume:
			r.Resumed[c.Key] = true
		case extension.Drain:
			r.Drains[c.Client] = request
		case extension.Skip:
			conditions := r.all(c.Key)
			delete(r.Conditions, c.Key)
			delete(r.Further, c.Key)
			for _, condition := range conditions {
				if !condition.blamesMessage() || condition.Offset != c.Offset || condition.Replayed {
					r.add(c.Key, condition)
				}
			}
		}
	}
}

// Condition is an owner's report on a partition. See extension.Condition for the fields.
type Condition struct {
	Kind, Reason      string
	Offset            int64
	Since             time.Time
	Attempts, Failing int
	Full, Batch       bool
	Cause             extension.Cause
	PerHour, Percent  int
	Letters           int
	LettersToCallback bool
	Count             int
	Successes         extension.Successes
	Detail            extension.Detail
	Fault             forwarding.Fault
	Replayed          bool // its message is in a dead-letter replay, so it may be below the committed offset
}

func (c Condition) blamesMessage() bool {
	return c.Kind == "retrying" || c.Kind == "blocked" || c.Kind == "stalled"
}

// messages returns how many messages fail or hang in this way.
func (c Condition) messages() int { return cmp.Or(c.Count, c.Failing, 1) }

// isDelay reports whether the handler has asked for the wait, with Postpone or RetryAfter.
func (c Condition) isDelay() bool {
	return c.Cause == extension.CauseDelayed || c.Cause == extension.CausePostponed
}

// Request says who asked for a pause or a drain.
type Request struct {
	By, Reason string
	Since      time.Time
}

func (g *Group) attribution(r Request) string {
	return Attribution(r.By, r.Reason, seconds(g.now.Sub(r.Since)))
}

// Attribution says who asked for a pause or a drain, how long ago, and why.
func Attribution(by, reason string, ago time.Duration) string {
	text := fmt.Sprintf("by %s %v ago", by, ago)
	if reason != "" {
		text += " (" + reason + ")"
	}
	return text
}

// pauseOf returns the pause that applies to k, and the key that it was given for.
func (g *Group) pauseOf(k lease.Key) (request Request, scope lease.Key, paused bool) {
	if request, paused = g.reports.Pauses[k]; !paused && !g.reports.Resumed[k] {
		k.Partition = lease.WholeTopic
		request, paused = g.reports.Pauses[k]
	}
	return request, k, paused
}

// pause reports a group-wide pause of a partition.
func (g *Group) pause(k lease.Key) Problem {
	request, scope, paused := g.pauseOf(k)
	if !paused {
		return Problem{}
	}
	return Problem{
		Code: "paused", Severity: Info, Text: "paused " + g.attribution(request),
		Advice: "Resume it when the pause is no longer needed.", Command: Command("resume", g.name, scope),
	}
}

// drain reports the drain of a client ID, if there is one.
func (g *Group) drain(in *lease.Instance) Problem {
	request, drained := g.reports.Drains[in.Client]
	if !drained {
		return Problem{}
	}
	return Problem{
		Code: "drained", Severity: Info, Text: in.Client + " was drained " + g.attribution(request),
		Advice: "Undrain it when it should take partitions again.", Command: MemberCommand("undrain", g.name, in.Client),
	}
}

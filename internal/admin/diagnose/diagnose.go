// Package diagnose explains what keeps a partition or a member from making progress, and what an
// operator can do about it.
package diagnose

import (
	"cmp"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// Values of Problem.Severity.
const (
	Error   = "error"   // lasts until an operator acts
	Warning = "warning" // may resolve itself
	Info    = "info"    // intended or harmless
)

// Patience is how long a message may wait before its partition counts as behind or stuck.
const Patience = 15 * time.Second

// Problem is one finding. The root package documents the fields.
type Problem struct {
	Code, Severity        string
	Topic                 string
	Partition             int32
	Client                string
	Offset                int64
	Text, Advice, Command string
}

// Sort puts the most severe problems first.
func Sort(problems []Problem) {
	slices.SortStableFunc(problems, func(a, b Problem) int { return CompareSeverity(a.Severity, b.Severity) })
}

// CompareSeverity returns a negative number if a is more severe than b.
func CompareSeverity(a, b string) int {
	order := []string{Error, Warning, Info}
	return cmp.Compare(slices.Index(order, a), slices.Index(order, b))
}

// Group is a group's state at one time.
type Group struct {
	name    string
	w       *lease.World
	reports Reports
	plan    *policy.Plan
	now     time.Time

	topics    map[string]subscribers
	stalled   map[lease.InstanceID]*report // for each owner, a stalled message
	reported  map[lease.Key][]*report      // the conditions of running owners
	underused map[lease.InstanceID]policy.Underused
	slow      *lease.Instance // a running member that is too slow to be given work, if any
	workers   int             // running members with a subscription
	drained   *lease.Instance // a running member that is drained, if any
	manual    bool            // a running member has a manual claim

	unread       map[string]KafkaTopic
	keepsOffsets bool // see SetUnread
}

// subscribers summarizes the subscriptions to one topic.
type subscribers struct {
	running            int
	whole, partitioned string // the client ID of a member that claims it that way
	greedy             string
}

// NewGroup prepares a diagnosis. The state must not change while the result is in use.
func NewGroup(name string, w *lease.World, reports Reports, plan *policy.Plan, now time.Time) *Group {
	g := &Group{name: name, w: w, reports: reports, plan: plan, now: now, topics: map[string]subscribers{}}
	for in := range w.Instances() {
		if g.running(in) && len(in.Interests) > 0 {
			g.workers++
		}
		g.manual = g.manual || g.running(in) && len(in.Pinned) > 0
		if _, drained := reports.Drains[in.Client]; drained && g.running(in) {
			g.drained = in
		}
		for _, interest := range in.Interests {
			for _, t := range interest.Topics {
				s := g.topics[t.Topic]
				if g.running(in) {
					s.running++
				}
				if interest.Whole {
					s.whole = in.Client
				} else {
					s.partitioned = in.Client
				}
				if interest.Greedy {
					s.greedy = in.Client
				}
				g.topics[t.Topic] = s
			}
		}
	}
	g.underused = map[lease.InstanceID]policy.Underused{}
	for _, u := range plan.Underused() {
		if g.underused[u.ID] = u; u.Slowness > 0 && g.running(w.Instance(u.ID)) {
			g.slow = w.Instance(u.ID)
		}
	}
	g.readConditions()
	g.findShared()
	return g
}

func (g *Group) silence(in *lease.Instance) time.Duration {
	return g.now.Sub(time.UnixMilli(in.RenewedTime))
}

func (g *Group) running(in *lease.Instance) bool {
	return in.Status == lease.Alive && g.silence(in) <= in.TTL
}

// IsSilent reports whether a member has missed enough heartbeats that it may have stopped.
func IsSilent(silence, ttl time.Duration) bool { return silence > 2*ttl/5 }

func (g *Group) silent(in *lease.Instance) bool { return IsSilent(g.silence(in), in.TTL) }

// leaseLeft returns how long a member's lease lasts without another heartbeat.
func (g *Group) leaseLeft(in *lease.Instance) time.Duration { return seconds(in.TTL - g.silence(in)) }

// seconds rounds a duration for display.
func seconds(d time.Duration) time.Duration { return max(d, 0).Round(time.Second) }

// Package diagnose finds what keeps a partition or a member from making progress. Its rules see facts and no
// sentences: extension.State.AllConditions reads the owners' reasons, and package explain puts findings into words.
package diagnose

import (
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// Patience is how long a message may wait before its partition has a finding.
const Patience = 15 * time.Second

// Group is a group's state at one time.
type Group struct {
	w    *lease.World
	ext  *extension.State
	plan *policy.Plan
	now  time.Time

	members      map[lease.InstanceID]*Member
	topics       map[string]Topic // those with a subscriber
	conditions   map[lease.Key]Conditions
	slow         *Member // a running member that is too slow to be given work, if any
	drained      *Member // a running member that is drained, if any
	workers      int     // running members with a subscription
	manual       bool    // a running member has a manual claim
	hasForwarder bool
	letterTopic  bool // the workers have published a dead-letter topic

	unread       map[string]KafkaTopic
	keepsOffsets bool // see SetUnread
}

// Topic summarizes what is known of a topic and its subscribers.
type Topic struct {
	KafkaTopic
	Name               string
	Partitions         int32
	Running            int    // subscribers
	Whole, Partitioned string // the client ID of a member that claims it that way
	greedy             bool
}

// NewGroup prepares a diagnosis. The state must not change while the result is in use.
func NewGroup(w *lease.World, ext *extension.State, plan *policy.Plan, now time.Time) *Group {
	g := &Group{
		w: w, ext: ext, plan: plan, now: now, letterTopic: len(ext.Replays().LetterTopics()) > 0,
		members: map[lease.InstanceID]*Member{}, topics: map[string]Topic{}, conditions: map[lease.Key]Conditions{},
	}
	for in := range w.Instances() {
		m := g.addMember(in)
		g.addSubscriptions(m)
		g.addConditions(m)
	}
	for _, u := range plan.Underused() {
		m := g.members[u.ID]
		if m.underused, m.Slowness = true, u.Slowness; u.Slowness > 0 && m.running() {
			g.slow = m
		}
	}
	g.findCommon()
	return g
}

func (g *Group) addSubscriptions(m *Member) {
	for _, interest := range m.Interests {
		for _, subscribed := range interest.Topics {
			t := g.topics[subscribed.Topic]
			t.Name, t.Partitions, t.greedy = subscribed.Topic, g.w.Partitions(subscribed.Topic), t.greedy || interest.Greedy
			if m.running() {
				t.Running++
			}
			if interest.Whole {
				t.Whole = m.Client
			} else {
				t.Partitioned = m.Client
			}
			g.topics[t.Name] = t
		}
	}
}

// HasCondition reports whether a partition's owner has published a condition for it.
func (g *Group) HasCondition(k lease.Key) bool { return len(g.conditions[k]) > 0 }

// Owner returns the member that owns a partition, or nil.
func (g *Group) Owner(k lease.Key) *Member {
	if _, l, owned := g.w.Owner(k.Topic, k.Partition); owned {
		return g.members[l.Instance]
	}
	return nil
}

// All returns the findings of the members and of some partitions, the most severe first.
// notices are those of the group's state.
func (g *Group) All(partitions []Partition, notices []string) []*Finding {
	var found []*Finding
	for _, p := range partitions {
		found = append(found, g.partition(p, true)...)
	}
	shareBacklogs(found)
	return g.complete(append(g.ofMembers(notices), found...))
}

// One is like All for one partition and its owner, but names the partition's own message where it can.
func (g *Group) One(p Partition, client string, notices []string) []*Finding {
	ofOwner := slices.DeleteFunc(g.ofMembers(notices), func(f *Finding) bool { return f.Member != nil && f.Member.Client != client })
	return g.complete(append(g.partition(p, false), ofOwner...))
}

// complete lists each finding once, in the order of severity.
func (g *Group) complete(repeated []*Finding) (found []*Finding) {
	listed := map[*Finding]bool{}
	for _, f := range repeated {
		if !listed[f] {
			listed[f], found = true, append(found, f)
			g.considerForwarders(f)
		}
	}
	slices.SortStableFunc(found, func(a, b *Finding) int { return CompareSeverity(a.Severity, b.Severity) })
	return found
}

package diagnose

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Partition is what is known of a partition besides the group's state.
type Partition struct {
	Key       lease.Key
	Next, End int64         // -1 if unknown
	Unchanged time.Duration // how long its owner and committed offset have been the same, at least
	Late      bool          // its oldest uncommitted message is older than Patience
	Age       time.Duration // of that message by its timestamp; 0 if there is none, and -1 if unknown
	Finished  int64         // offsets between Next and End that need no delivery
}

// Lag returns the number of offsets left to commit, or -1 if it is unknown.
func (p Partition) Lag() int64 {
	if p.Next < 0 || p.End < 0 {
		return -1
	}
	return max(0, p.End-p.Next)
}

// Total returns the sums of the end offsets and of the lags. A sum with an unknown term is -1.
func Total(partitions []Partition) (end, lag int64) {
	add := func(a, b int64) int64 {
		if a < 0 || b < 0 {
			return -1
		}
		return a + b
	}
	for _, p := range partitions {
		end, lag = add(end, p.End), add(lag, p.Lag())
	}
	return end, lag
}

// MostBehindFirst orders partitions by how much their age is of interest.
func MostBehindFirst(a, b *Partition) int {
	switch {
	case a.Late == b.Late:
		return cmp.Compare(b.Lag(), a.Lag())
	case a.Late:
		return -1
	}
	return 1
}

// Backlog returns the number of unfinished messages in partitions, and the age of the oldest. The number
// is -1 if a term is unknown. So is the age, unless another partition is known to be behind.
func (g *Group) Backlog(partitions ...Partition) (unfinished int64, age time.Duration) {
	_, unfinished = Total(partitions)
	unknown := false
	for _, p := range partitions {
		if unfinished > 0 {
			unfinished -= p.Finished
		}
		// The message is older than its condition, even if its timestamp is missing or in the future.
		if c := g.reports.Conditions[p.Key]; c.blamesMessage() && c.Offset >= p.Next && p.Lag() > 0 {
			p.Age = max(p.Age, g.now.Sub(c.Since))
		}
		age, unknown = max(age, p.Age), unknown || p.Age < 0
	}
	if unknown && age == 0 {
		age = -1
	}
	return unfinished, age
}

// Partitions returns the problems of partitions. One that several of them share is listed once.
func (g *Group) Partitions(partitions []Partition) (problems []Problem) {
	listed := map[Problem]bool{}
	for _, p := range partitions {
		for _, problem := range g.Partition(p) {
			if merged, ok := g.outputs[p.Key]; ok && problem.Code == g.reports.Conditions[p.Key].Kind {
				problem = merged
			}
			if problem.Topic == "" {
				if listed[problem] {
					continue
				}
				listed[problem] = true
			}
			problems = append(problems, problem)
		}
	}
	return problems
}

// Partition returns what blocks a partition, or nothing if it is healthy.
func (g *Group) Partition(p Partition) []Problem {
	var problems []Problem
	client := ""
	if _, l, owned := g.w.Owner(p.Key.Topic, p.Key.Partition); owned {
		owner := g.w.Instance(l.Instance)
		problems, client = g.owned(p, owner), owner.Client
	} else {
		problems = []Problem{g.unowned(p.Key), g.pause(p.Key, nil)}
	}
	problems = slices.Insert(problems, 0, g.crashLoop(p))
	problems = slices.DeleteFunc(problems, func(p Problem) bool { return p.Code == "" })
	for i := range problems {
		q := &problems[i]
		if *q == g.shared[p.Key] {
			continue
		}
		q.Topic, q.Partition, q.Client = p.Key.Topic, p.Key.Partition, client
		// The offset of a hot key or of a message in a dead-letter replay may be below the
		// committed offset.
		if c := g.reports.Conditions[p.Key]; q.Code != "hot_key" && (!c.Replayed || q.Code != c.Kind) {
			q.Offset = max(q.Offset, p.Next)
		}
	}
	return problems
}

func (g *Group) owned(p Partition, owner *lease.Instance) []Problem {
	problems := []Problem{g.absence(p.Key, owner), g.pause(p.Key, owner)}
	if g.running(owner) { // a stopped owner's report is out of date
		problems = append(problems, cmp.Or(g.shared[p.Key], g.condition(p)))
	}
	if cmp.Or(problems...).Code == "" {
		problems = []Problem{cmp.Or(g.splitSet(p.Key), g.progress(p, owner))}
	}
	if g.running(owner) {
		problems = append(problems, g.passing(p.Key))
	}
	return problems
}

func (g *Group) unowned(k lease.Key) Problem {
	s, subscribed := g.topics[k.Topic]
	whole := lease.Key{Topic: k.Topic, Partition: lease.WholeTopic}
	claimant, claimable := g.plan.Claimant(k, 0)
	if !claimable && s.whole != "" {
		claimant, claimable = g.plan.Claimant(whole, 0)
	}
	switch count := g.w.Partitions(k.Topic); {
	case g.workers == 0 && g.drained != nil:
		return Problem{
			Code: "no_workers", Severity: Error, Text: "no owner: " + g.drained.Client + " is drained, and no other worker subscribes to the topic",
			Advice: "Start another worker, or end the drain.", Command: MemberCommand("undrain", g.name, g.drained.Client),
		}
	case g.workers == 0 || subscribed && s.running == 0:
		return Problem{
			Code: "no_workers", Severity: Error, Text: "no owner: no running worker subscribes to the topic",
			Advice: "Start a worker. If one is running, its log says what it waits for, such as a consumer group with the same ID.",
		}
	case !subscribed:
		return Problem{
			Code: "no_subscriber", Severity: Warning, Text: "no owner: no member subscribes to the topic",
			Advice: "If the group should still consume the topic, start a worker that subscribes to it.",
		}
	case count == 0:
		return Problem{
			Code: "topic_missing", Severity: Error, Text: "the topic does not exist, or the workers may not describe it",
			Advice: "Create the topic, or grant the workers Describe and Read on it.",
		}
	case k.Partition >= count:
		return Problem{
			Code: "partition_unknown", Severity: Info, Text: fmt.Sprintf("no owner: the workers see only %d partitions", count),
			Advice: "A new partition is claimed after the workers' next metadata refresh.",
		}
	case claimable:
		return Problem{
			Code: "claim_pending", Severity: Warning, Text: "no owner yet: " + g.w.Instance(claimant).Client + " is next to claim it",
			Advice: "Check again in a few seconds. If nothing changes, read that worker's log.",
		}
	case g.plan.Incomplete(k):
		return g.splitSet(k)
	case s.whole != "" && s.partitioned != "":
		return mixedClaims(k.Topic, s)
	case g.w.HasMark(k) || g.w.HasMark(whole):
		return Problem{
			Code: "released_after_stall", Severity: Error, Text: "no owner: it was released after a stall, and the other workers are at MaximumClaims",
			Advice: "Restart the worker that stalled, start another, or raise MaximumClaims.",
		}
	}
	if other, l, held := g.w.Conflict(whole); held && s.whole != "" {
		s.partitioned = g.w.Instance(l.Instance).Client
		return mixedClaims(other.Topic, s)
	}
	return Problem{
		Code: "maximum_claims", Severity: Error, Text: "no owner: every subscriber is at MaximumClaims",
		Advice: "Start another worker, or raise MaximumClaims.",
	}
}

// splitSet reports a partition that waits for the others of its CoPartition set.
func (g *Group) splitSet(k lease.Key) Problem {
	if !g.plan.Incomplete(k) {
		return Problem{}
	}
	return Problem{
		Code: "set_split", Severity: Warning, Text: "not delivered until one member owns all its co-partitioned partitions",
		Advice: "This is normal during a handover. If it lasts, check the same partition of the other topics.",
	}
}

// absence reports an owner that has stopped or sends no heartbeats.
func (g *Group) absence(k lease.Key, owner *lease.Instance) Problem {
	silence := g.silence(owner)
	const check = "If its process is running, it cannot reach the coordination topic: look for HandOutSuspended in its log."
	switch {
	case silence > owner.TTL:
		p := Problem{
			Code: "owner_dead", Severity: Error,
			Text:   fmt.Sprintf("the lease of %s has expired: its last heartbeat was %v ago", owner.Client, seconds(silence)),
			Advice: "Another member is about to evict it. " + check,
		}
		if g.topics[k.Topic].running == 0 {
			p.Advice = "Start a worker: none is running that could take over. " + check
		}
		return p
	case owner.Status == lease.IsParked:
		return Problem{
			Code: "owner_parked", Severity: Warning,
			Text:   fmt.Sprintf("reserved for a restart of %s, for another %v", owner.Client, seconds(owner.TTL-silence)),
			Advice: "Start a worker with that client ID, or wait until the reservation ends.",
		}
	case silence > 2*owner.TTL/5:
		return Problem{
			Code: "owner_silent", Severity: Warning,
			Text:   fmt.Sprintf("%s has sent no heartbeat for %v; its lease expires in %v", owner.Client, seconds(silence), seconds(owner.TTL-silence)),
			Advice: "Another member can take over then. " + check,
		}
	}
	return Problem{}
}

// backlog describes a partition that is late.
func (p Partition) backlog() string {
	if p.Age <= 0 {
		return fmt.Sprintf("lag is %d, and the oldest uncommitted message is over %v old", p.Lag(), Patience)
	}
	return fmt.Sprintf("lag is %d, and the oldest uncommitted message is %v old", p.Lag(), seconds(p.Age))
}

// progress judges a partition by its offsets alone, for owners that report no condition.
func (g *Group) progress(p Partition, owner *lease.Instance) Problem {
	if !p.Late {
		return Problem{}
	}
	stuck := fmt.Sprintf("the committed offset has been %d for at least %v", p.Next, seconds(p.Unchanged))
	// An owner that publishes conditions reports a wait that is unusual for its application.
	working := extension.Supports(g.w, owner.ID) && owner.Load.InFlight > 0 && p.Unchanged < extension.MaxStall+Patience
	switch {
	case working && p.Age >= 0 && p.Age < extension.MaxStall+Patience && (p.Age-p.Unchanged < Patience || p.Lag() <= owner.Load.InFlight):
		return Problem{} // it commits in batches
	case working, p.Unchanged < Patience:
		behind := Problem{
			Code: "behind", Severity: Warning, Text: p.backlog(),
			Advice: "If the lag keeps growing, add workers or make the handler faster.",
		}
		if k, _, _ := g.w.Owner(p.Key.Topic, p.Key.Partition); g.w.HeldCount(owner.ID) == 1 && k == p.Key {
			behind.Advice = "If the lag keeps growing, make the handler faster or add partitions. More workers cannot help, because its owner has no other partition."
		}
		if g.slow != nil && g.slow != owner {
			behind.Advice += " " + g.slow.Client + " takes little or none of the load, because BalanceByLoad has measured it as slow."
		}
		return behind
	case owner.Load.InFlight > 0:
		return Problem{
			Code: "stuck", Severity: Error, Text: stuck + ", and " + owner.Client + " has messages in flight",
			Advice: "The application has probably not committed that message. Look for a hung handler or a missing Commit.",
		}
	}
	return Problem{
		Code: "stuck", Severity: Error, Text: stuck + ", and " + owner.Client + " has no message in flight",
		Advice: "The application may have stopped reading, or an open transaction holds it back. " +
			"Look for PartitionPaused, PartitionFailed or HandOutSuspended in the owner's log.",
	}
}

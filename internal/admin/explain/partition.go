package explain

import (
	"cmp"
	"fmt"

	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
)

// partition describes a finding of a partition that no condition has led to.
func (t *teller) partition() (text, advice string) {
	owner := t.Member
	check := " If its process is running, it is frozen or cannot reach the coordination topic: look for " +
		t.say("HandOutSuspended", `"delivery is suspended"`) + " in its log. " +
		"If its silence does not grow when you ask again, compare the clocks: this machine's may be ahead of the broker's."
	switch t.Code {
	case diagnose.Behind:
		if t.Severity == diagnose.Info {
			return t.backlog() + t.highestLag(), "The messages have only just arrived, and carry old timestamps."
		}
		return t.backlog() + optional(t.Case == diagnose.Queued, "; besides the postponed messages, others wait "+t.say("for a free handler", "to be sent")) + t.highestLag(),
			t.say(t.newOwnerAdvice()+"If the lag keeps growing, "+t.speedAdvice(), t.serviceSpeedAdvice())
	case diagnose.Stalled:
		return t.backlog() + t.highestLag(), t.say(usualAdvice, "This is normal if the service takes this long, or a producer's transaction does. "+unanswered)
	case diagnose.Stuck:
		return t.stuck(t.Partition, owner)
	case diagnose.OwnerDead:
		return fmt.Sprintf("the lease of %s has expired: its last heartbeat was %v ago", owner.Client, seconds(owner.Silence)),
			choose(t.Topic.Running > 0, "Another member is about to evict it.", "Start a worker: none is running that could take over.") + check
	case diagnose.OwnerSilent:
		return fmt.Sprintf("%s has sent no heartbeat for %v; its lease expires in %v", owner.Client, seconds(owner.Silence), leaseLeft(owner)),
			choose(t.Topic.Running > 1, "Another member can take over then.", "No other worker is running that could take over then.") + check
	case diagnose.OwnerParked:
		return fmt.Sprintf("reserved for a restart of %s, for another %v", owner.Client, leaseLeft(owner)),
			"Start a worker with that client ID, or wait until the reservation ends."
	case diagnose.Paused:
		return "paused " + Attribution(t.Control, t.now), "Resume it when the pause is no longer needed."
	case diagnose.SetSplit:
		return "not delivered until one member owns all its co-partitioned partitions",
			"This is normal during a handover. If it lasts, check the same partition of the other topics."
	case diagnose.CrashLoop:
		return t.crashLoop()
	case diagnose.Expired:
		return fmt.Sprintf("Kafka has removed the offsets below %d, so only this worker, %s, has the unfinished messages from offset %d up to there",
				t.Partition.Start, owner.Client, t.Partition.Next),
			choose(t.LetterTopic,
				"They become dead letters when the worker hands the partition over, as in a deploy or after marshal drain. "+
					"They are lost if it crashes, cannot write to the dead-letter topic then, or runs release 0.16.0 or earlier.",
				"They are lost if the worker stops or hands the partition over, because the group has no dead-letter topic. "+
					"Repair the cause without a restart, if you can.")
	}
	return t.unowned()
}

func (t *teller) unowned() (text, advice string) {
	switch t.Code {
	case diagnose.NoSubscriber:
		return "no owner: no member subscribes to the topic" +
				optional(t.Topic.Failure != "", ", and it is unknown whether Kafka still has the group's offsets for it: "+t.Topic.Failure),
			"If the group should still consume the topic, start a worker that subscribes to it." + optional(t.Action.Verb == diagnose.DeleteOffsets,
				" Otherwise delete the group's offsets for it in Kafka. The topic then no longer counts in the lag and the problems.")
	case diagnose.NoWorkers:
		if t.Action.Verb == diagnose.Undrain {
			return "no owner: " + t.Control.Client + " is drained, and no other worker subscribes to the topic", "Start another worker, or end the drain."
		}
		return "no owner: no running worker subscribes to the topic",
			"Start a worker. If one is running, its log says what it waits for, such as a consumer group with the same ID."
	case diagnose.TopicMissing:
		return "the topic does not exist, or the workers may not describe it", "Create the topic, or grant the workers Describe and Read on it."
	case diagnose.PartitionUnknown:
		return fmt.Sprintf("no owner: the workers see only %d %s", t.Topic.Partitions, choose(t.Topic.Partitions == 1, "partition", "partitions")),
			"A new partition is claimed after the workers' next metadata refresh."
	case diagnose.ClaimPending:
		return "no owner yet: " + t.Peer.Client + " is next to claim it", "Check again in a few seconds. If nothing changes, read that worker's log."
	case diagnose.MixedClaims:
		return t.mixedClaims()
	}
	switch {
	case t.Forwarders:
		return "no owner: none of the forwarders can claim it", "Start another forwarder, or undrain one that is drained."
	case t.Code == diagnose.ReleasedAfterStall:
		return "no owner: it was released after a stall, and the other workers are at MaximumClaims", "Restart the worker that stalled, start another, or raise MaximumClaims."
	}
	return "no owner: every subscriber is at MaximumClaims", "Start another worker, or raise MaximumClaims."
}

func (t *teller) backlog() string {
	b := t.Backlog
	age := choose(b.Age > 0, seconds(b.Age).String(), "over "+diagnose.Patience.String())
	return optional(b.Partitions > 1, fmt.Sprintf("in %d partitions, ", b.Partitions)) +
		fmt.Sprintf("lag is %d, and the oldest uncommitted message is %s old", b.Lag, age)
}

// highestLag returns the end of the text for a backlog of several partitions.
func (t *teller) highestLag() string {
	if t.Backlog == nil || t.Backlog.Partitions == 1 {
		return ""
	}
	return fmt.Sprintf("; %s has the highest lag, %d", name(t.Backlog.Highest.Key), t.Backlog.Highest.Lag())
}

func (t *teller) newOwnerAdvice() string {
	p := t.Backlog.NewOwner
	if p == nil || t.Backlog.Partitions == 1 && t.Case != diagnose.Plain { // its owner's report shows that it works
		return ""
	}
	return fmt.Sprintf("The owner of %s is new, and is at offset %d. If workers keep exiting there, read their last output. ", name(p.Key), p.Next)
}

// speedAdvice says how to read a partition faster. It suggests more workers only if one would get work.
func (t *teller) speedAdvice() string {
	advice := "add workers or make the handler faster."
	switch t.Backlog.Limit {
	case diagnose.OnlyPartition:
		advice = "make the handler faster or add partitions. More workers cannot help, because its owner has no other partition."
	case diagnose.WholeTopics:
		advice = "make the handler faster. More workers cannot help, because ClaimEntireTopic gives the topic one owner."
	case diagnose.GreedyPeers:
		advice = "make the handler faster. More workers cannot help while members with GreedyClaims keep their partitions."
	}
	if t.Peer != nil {
		advice += " " + t.Peer.Client + " takes little or none of the load, because BalanceByLoad has measured it as slow."
	}
	return advice
}

func (t *teller) serviceSpeedAdvice() string {
	return "If the lag keeps growing, make the service answer faster. If the service has capacity to spare, " + choose(t.Backlog.Limit == diagnose.OnlyPartition,
		"add partitions, or raise -concurrency unless -order is partition. More forwarders cannot help, because its owner has no other partition.",
		"add forwarders, or raise -concurrency. With -order partition, add partitions instead.")
}

func (t *teller) stuck(p diagnose.Partition, owner *diagnose.Member) (text, advice string) {
	text = fmt.Sprintf("the committed offset has been %d for at least %v", p.Next, seconds(p.Unchanged))
	turn := optional(t.Backlog.Limit != diagnose.OnlyPartition,
		" If the owner's other partitions advance, this one may only be waiting for its turn. In that case, "+t.speedAdvice())
	switch {
	case p.Open: // that is known only for forwarders
		return fmt.Sprint(text, ", behind an open transaction that begins at offset ", p.OpenFrom),
			"Unless -read-committed is off, the forwarder waits until the producer commits or aborts it. " +
				"Kafka aborts it after the producer's transaction.timeout.ms. If it lasts longer, run kafka-transactions find-hanging."
	case owner.Load.InFlight > 0:
		return text + ", and " + owner.Client + " has messages in flight",
			t.say("The application has probably not committed that message. Look for a hung handler or a missing Commit."+turn,
				"Read the logs of the forwarder and of the service. "+unanswered)
	}
	return text + ", and " + owner.Client + " has no message in flight",
		t.say("The application may have stopped reading, or an open transaction holds it back. "+
			"Look for PartitionPaused, PartitionFailed or HandOutSuspended in the owner's log."+turn,
			"An open transaction in the topic may hold it back. Otherwise the forwarder's log says what it waits for.")
}

// workerAtFault is the advice for crashes that no message causes. A worker that restarts within its lease
// keeps its partitions, so no other shows whether they are harmless. replay says that MaxCrashes may have blamed
// good messages.
func workerAtFault(worker string, replay bool) string {
	return " The worker may be at fault too, as after a bad release. In that case stop " + worker + ", so that another tries its partitions" +
		choose(replay, ", and replay any dead letters.", ".")
}

func (t *teller) crashLoop() (text, advice string) {
	c, last := t.Crashes, t.Partition.Crashed
	advice = "If one message is the cause, Run finds it and gives up on it, and the crashes end. Otherwise read the workers' last output."
	switch {
	case len(c.Blames) > 0:
		text = fmt.Sprintf("its owners keep crashing, the last one while offset %d ran alone because of MaxCrashes", c.Blames[len(c.Blames)-1].Offset)
	case t.Severity != diagnose.Error:
		text = fmt.Sprintf("its owners have crashed repeatedly, so offsets %d to %d run one at a time because of MaxCrashes", c.Suspects.From, c.Suspects.To-1)
	default:
		text = fmt.Sprintf("its last %d owners crashed or were cut off, and none advanced the committed offset", c.Count)
		advice = "A message of this partition, or of another with the same owners, may be killing the process. " +
			"Read the workers' last output. In a loop of your own, the message may come after the committed offset: " +
			"log its offset when it panics, look at it with marshal peek, and use marshal skip if it may stay unprocessed. " +
			"Only with Run, set RunOptions.MaxCrashes instead, which finds such a message and gives up on it."
	}
	return text + optional(last != "", "; the last to crash was "+last), t.say(advice+workerAtFault(cmp.Or(last, "it"), t.Severity != diagnose.Error),
		"Read the forwarders' last output, and check their memory limit and their connection to Kafka. If they run out of memory, raise that limit or lower -concurrency.")
}

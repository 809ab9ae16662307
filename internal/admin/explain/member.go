package explain

import (
	"fmt"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/forwarding"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
)

// leaseLeft returns how long a member's lease lasts without another heartbeat.
func leaseLeft(m *diagnose.Member) time.Duration { return seconds(m.TTL - m.Silence) }

// member describes a finding of a member, or a notice.
func (t *teller) member() (text, advice string) {
	m, peer := t.Member, t.Peer
	switch t.Code {
	case diagnose.Notice:
		return t.say(t.Notice, forwarding.Reword(t.Notice)), ""
	case diagnose.Drained:
		return m.Client + " was drained " + Attribution(t.Control, t.now), "Undrain it when it should take partitions again."
	case diagnose.DuplicateClient:
		return fmt.Sprintf("two processes use the client ID %s, on %s and %s", m.Client, peer.Host, m.Host),
			t.say("Give each process its own client ID.", "Give each forwarder its own -id, or leave that flag out.")
	case diagnose.AwaitingLease:
		const stopGently = "Wait. Stopping a forwarder with SIGTERM, and letting it finish, avoids this delay."
		if t.Case == diagnose.Restarted {
			return fmt.Sprintf("%s has restarted, but the lease of its previous process lasts another %v", m.Client, leaseLeft(peer)),
				t.say("Wait. A clean shutdown avoids this delay. Without FastReclaim, it lasts until that lease expires.", stopGently)
		}
		return fmt.Sprintf("%s owns nothing yet: it waits for the lease of %s, which has been silent for %v; that lease expires in %v",
				m.Client, peer.Client, seconds(peer.Silence), leaseLeft(peer)),
			t.say("Wait. The partitions get a new owner when the lease has expired. A clean shutdown avoids this delay.", stopGently)
	case diagnose.HungMember:
		return t.hung(m)
	case diagnose.DependencyDown:
		fault := forwarding.Fault{Kind: forwarding.NoConnection}
		state := choose(m.Held > 0, " keeps its partitions for now", " owns nothing, and takes its share once its service answers")
		return fault.String() + ": " + m.Client + state,
			strings.TrimSpace(faultAdvice(fault) + " If the service answers only POST, make it answer other methods with any status. " + handoverAdvice(m))
	case diagnose.MixedClaims:
		return t.mixedClaims()
	}
	text, advice = t.idle(m, peer)
	if peer != nil && t.Case != diagnose.Reserved {
		advice += fmt.Sprintf(" If %s has stopped and stays silent, its lease expires in %v.", peer.Client, leaseLeft(peer))
	}
	return m.Client + " " + text, advice
}

func (t *teller) idle(m, peer *diagnose.Member) (text, advice string) {
	const spare = "It takes over when another member stops."
	switch t.Case {
	case diagnose.AwaitsHandover:
		return "owns nothing yet: it waits for " + peer.Client + " to hand partitions over", "Wait."
	case diagnose.AboutToClaim:
		return "owns nothing yet: it is about to claim free partitions", "Wait a few seconds."
	case diagnose.NoTopic:
		return "owns nothing: it has found no topic to consume", "Check the names or the pattern of its topics, and that it may describe them."
	case diagnose.Reserved:
		return "owns nothing: partitions are reserved for a restart of " + peer.Client, fmt.Sprintf("The reservation ends in %v.", leaseLeft(peer))
	case diagnose.Balanced:
		return "owns nothing: BalanceByLoad has found no move to it that would noticeably lower the load of the others",
			"It takes over when another member stops, or when the load changes."
	case diagnose.TooSlow:
		return fmt.Sprintf("%s: when BalanceByLoad last measured it, its handler took %.1f times as long as another member's",
				choose(m.Held > 0, "has little work", "owns nothing"), m.Slowness),
			"Find out what slowed that worker. It is given a partition from time to time, at growing intervals, and gets its share back once it has recovered."
	case diagnose.GreedyPeers:
		return "owns nothing: members with GreedyClaims keep the partitions of " + t.Topic.Name, "Turn GreedyClaims off if the members should share the topic."
	case diagnose.WholeTopics:
		return "owns nothing: ClaimEntireTopic gives each topic one owner", spare
	case diagnose.NoMove:
		return "owns nothing: no move to it is planned, for example because partitions are co-partitioned or stalled", spare
	}
	return "owns nothing: there are more members than partitions", spare + optional(peer == nil, " Add partitions to keep it busy.")
}

func (t *teller) hung(m *diagnose.Member) (text, advice string) {
	text = m.Client + " hangs: " + m.Hang.Text(t.now)
	advice = "While it hangs, it cannot take over from another member. Take a goroutine dump, and restart the worker if it is stuck, " +
		"as a liveness probe on LivenessHandler would."
	if m.Hang.Kind == extension.MayHang {
		text = m.Client + " may hang: " + m.Hang.Text(t.now)
		advice = "It may only be waiting on ConsumeChannel, which Marshal cannot see until it gives the worker partitions on trial. " +
			"If this lasts, take a goroutine dump, and restart the worker if it is stuck."
	}
	if m.LastTaken != nil {
		text += "; " + m.LastTaken.Text(t.now)
	}
	return text, advice + optional(m.Stalled != nil, " If one of its messages is bad, skip that first, or it will hang the next owner.")
}

func (t *teller) mixedClaims() (text, advice string) {
	return fmt.Sprintf("%s claims %s as a whole and %s by partition, so one blocks the other", t.Topic.Whole, t.Topic.Name, t.Topic.Partitioned),
		t.say("Use the same ClaimEntireTopic in the whole group.", "A forwarder claims single partitions, so make the other workers do the same.")
}

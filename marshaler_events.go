package marshal

import (
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/IBM/sarama"
	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/admin/control"
	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// membershipNotices tells the application about changes of the group's membership, this member's
// lease and its claims. It remembers what it has said, so that it reports only changes. The group
// lock guards it, and must be held to call its methods.
type membershipNotices struct {
	m                *Marshaler
	mixed            map[mixedTopic]bool       // what warnOfMix has reported
	suspended        bool                      // HandOutSuspended was emitted
	duplicateClients []lease.InstanceID        // other running instances with this client ID, oldest first
	parked           map[lease.InstanceID]bool // members whose claims are reserved for a restart
	holds            string                    // the claims as last logged
	claimsChanged    bool                      // the claims changed since then
}

func newMembershipNotices(m *Marshaler) membershipNotices {
	return membershipNotices{m: m, mixed: map[mixedTopic]bool{}, parked: map[lease.InstanceID]bool{}}
}

// noteParked notes the members that were parked before a new instance of this member began.
func (n *membershipNotices) noteParked(w *lease.World) {
	clear(n.parked)
	for i := range w.Instances() {
		if i.Status == lease.IsParked {
			n.parked[i.ID] = true
		}
	}
}

// emitMembership reports a change of membership.
func (n *membershipNotices) emitMembership(e *lease.Event) {
	m := n.m
	switch e.Kind {
	case lease.Joined:
		if e.Instance == m.instance {
			m.emitMember(logrus.InfoLevel, MemberJoined, e.Instance, "joined the group as "+m.nameOf(e.Instance))
			n.logEarlierRuns()
		} else {
			m.emitMember(logrus.InfoLevel, MemberJoined, e.Instance, "member "+m.nameOf(e.Instance)+" has joined")
			if i := m.group.Log().World().Instance(e.Instance); i != nil && i.Client == m.clientID {
				n.duplicateClient(e.Instance)
			}
		}
		n.warnOfMix(e.Instance)
	case lease.Interested:
		n.warnOfMix(e.Instance)
	case lease.Left:
		m.emitMember(logrus.InfoLevel, MemberLeft, e.Instance, "member "+m.nameOf(e.Instance)+" has left")
	case lease.Parked:
		n.parked[e.Instance] = true
		m.emitMember(logrus.InfoLevel, MemberParked, e.Instance, "member "+m.nameOf(e.Instance)+" has left; its claims are reserved for its restart")
	case lease.Evicted:
		n.emitEviction(e)
	}
}

// logEarlierRuns explains why a process that restarted after a crash has to wait for partitions
// (docs/contributing/protocol.md §6).
func (n *membershipNotices) logEarlierRuns() {
	m := n.m
	var names []string
	var longest time.Duration
	for i := range m.group.Log().World().Instances() {
		if i.Client == m.clientID && i.ID != m.instance && i.Status == lease.Alive {
			names = append(names, i.ID.String())
			longest = max(longest, i.TTL)
		}
	}
	if len(names) > 0 {
		slices.Sort(names)
		m.cluster.logger.Info(m.fields(), fmt.Sprintf("marshal: holds nothing yet: an earlier instance with this client ID (%s) still has a lease; "+
			"waiting up to %v for it to expire or be renewed "+
			"(FastReclaim takes over from a single crashed instance in about a second)", strings.Join(names[:min(len(names), 3)], ", "), longest))
	}
}

// emitEviction reports why a member was evicted.
func (n *membershipNotices) emitEviction(e *lease.Event) {
	m := n.m
	w := m.group.Log().World()
	who, by := w.Instance(e.Instance), w.Instance(e.By)
	switch {
	case e.Instance == m.instance: // reported when this instance ends
	case n.parked[e.Instance]:
		m.emitMember(logrus.InfoLevel, MemberEvicted, e.Instance, "parked member "+m.nameOf(e.Instance)+" was removed; its claims are no longer reserved")
	case who != nil && by != nil && who.Client == by.Client:
		m.emitMember(logrus.InfoLevel, MemberEvicted, e.Instance, "member "+m.nameOf(e.Instance)+" was replaced after a restart by "+m.nameOf(e.By))
	default:
		m.emitMember(logrus.WarnLevel, MemberEvicted, e.Instance, "member "+m.nameOf(e.Instance)+" did not renew its lease and was evicted by "+m.nameOf(e.By))
	}
	delete(n.parked, e.Instance)
}

// logClaims logs this member's claims if they have changed.
func (n *membershipNotices) logClaims() {
	m := n.m
	if !n.claimsChanged {
		return
	}
	n.claimsChanged = false
	byTopic := map[string][]int32{}
	for k, c := range m.claims {
		if c.consumer != nil {
			byTopic[k.Topic] = append(byTopic[k.Topic], k.Partition)
		}
	}
	if holds := problems.PartitionNames(byTopic); holds != n.holds {
		n.holds = holds
		m.cluster.logger.Info(m.fields(), "marshal: holds "+holds) // subscribers get an event per claim
	}
}

// emitLeaseState reports when delivery is suspended or resumes.
func (n *membershipNotices) emitLeaseState() {
	m := n.m
	if m.member == nil || !m.isJoined || m.hasLeft { // there is no lease to confirm
		return
	}
	suspended := !m.leaseValid()
	if suspended == n.suspended {
		return
	}
	n.suspended = suspended
	if !suspended {
		m.emit(logrus.InfoLevel, Event{Kind: HandOutResumed, Client: m.clientID, Text: "the lease is confirmed again; delivery resumed"})
		return
	}
	e := Event{Kind: HandOutSuspended, Client: m.clientID, Err: m.lastError(), Text: "delivery is suspended: the lease was not confirmed in time"}
	e.Text += explainSuspension(e.Err, m.cluster.settings.topic, m.groupID, m.cluster.settings.ttl) + starvation()
	m.emit(logrus.WarnLevel, e)
}

// mixedTopic is a topic on which an instance disagrees with this member on ClaimEntireTopic.
type mixedTopic struct {
	instance lease.InstanceID
	topic    string
}

// warnOfMix warns, once per instance and topic, if an instance that joined disagrees with this
// member on ClaimEntireTopic. If this member joined, one warning per topic stands for all instances.
func (n *membershipNotices) warnOfMix(joined lease.InstanceID) {
	m := n.m
	w := m.group.Log().World()
	others := []*lease.Instance{w.Instance(joined)}
	if joined == m.instance {
		others = slices.Collect(w.Instances())
	}
	maps.DeleteFunc(n.mixed, func(t mixedTopic, _ bool) bool {
		i := w.Instance(t.instance)
		return i == nil || i.Status != lease.Alive
	})
	warned := map[string]bool{}
	for _, i := range others {
		for _, c := range m.consumers {
			for _, topic := range c.mixedWith(i) {
				known := n.mixed[mixedTopic{i.ID, topic}]
				n.mixed[mixedTopic{i.ID, topic}] = true
				if known || warned[topic] {
					continue
				}
				warned[topic] = true
				m.emit(logrus.WarnLevel, Event{
					Kind: MixedClaims, Topic: topic, Partition: lease.WholeTopic, Client: i.Client, Instance: i.ID.String(), Text: mixture(topic, m.nameOf(i.ID)),
				})
			}
		}
	}
}

func mixture(topic, other string) string {
	return fmt.Sprintf("topic %s is claimed as a whole by some members and per partition by others (%s); "+
		"use the same ClaimEntireTopic on all members, or some may receive no messages", topic, other)
}

// clientIDInUse is the key of a problem that lasts while another process uses this client ID.
const clientIDInUse = "client id"

// duplicateClient records another running process with this client ID.
func (n *membershipNotices) duplicateClient(id lease.InstanceID) {
	m := n.m
	if !m.leaving && !slices.Contains(n.duplicateClients, id) {
		n.duplicateClients = append(n.duplicateClients, id)
		m.problems.Clear(clientIDInUse) // so that the warning about an earlier one does not delay this one
		n.warnOfDuplicateClients()
	}
}

// warnOfDuplicateClients warns every minute while another process uses this client ID.
func (n *membershipNotices) warnOfDuplicateClients() {
	m := n.m
	if len(n.duplicateClients) == 0 {
		return
	}
	w := m.group.Log().World()
	n.duplicateClients = slices.DeleteFunc(n.duplicateClients, func(id lease.InstanceID) bool {
		i := w.Instance(id)
		return i == nil || i.Status != lease.Alive
	})
	if len(n.duplicateClients) == 0 || m.leaving {
		m.problems.Clear(clientIDInUse)
		return
	}
	newest := n.duplicateClients[len(n.duplicateClients)-1]
	e := Event{
		Kind: ClientIDInUse, Client: m.clientID, Instance: newest.String(),
		Text: fmt.Sprintf("another running process, %s, uses this client ID; give each process its own", m.nameOf(newest)),
	}
	if m.problems.Remind(clientIDInUse, e.problem(), time.Now()) {
		m.emit(logrus.WarnLevel, e)
	}
}

// warnOfOldMember warns every minute while a member of an unsupported release runs.
func (n *membershipNotices) warnOfOldMember() {
	const key = "old member"
	m := n.m
	w := m.group.Log().World()
	self := w.Instance(m.instance)
	old := control.OldMembers(w, func(i *lease.Instance) bool { return self != nil && i.Renewed > self.FirstJoin })
	if len(old) == 0 {
		m.problems.Clear(key)
		return
	}
	e := Event{Kind: Trouble, Client: old[0].Client, Instance: old[0].ID.String(), Text: control.DescribeOldMember(old[0])}
	if len(old) > 1 {
		e.Text += fmt.Sprintf(" (`marshal why` lists all %d such members)", len(old))
	}
	if m.problems.Remind(key, e.problem(), time.Now()) {
		m.emit(logrus.WarnLevel, e)
	}
}

// nameOf returns an instance's name, for messages. The caller holds the group lock.
func (m *Marshaler) nameOf(id lease.InstanceID) string { return m.group.Log().World().NameOf(id) }

// emitMember reports an event about a member. The caller holds the group lock.
func (m *Marshaler) emitMember(level logrus.Level, kind EventKind, id lease.InstanceID, text string) {
	e := Event{Kind: kind, Instance: id.String(), Text: text}
	if i := m.group.Log().World().Instance(id); i != nil {
		e.Client = i.Client
	}
	m.emit(level, e)
}

// describeRelease says what became of a released claim. The caller holds the group lock.
func (m *Marshaler) describeRelease(k lease.Key) string {
	l, held := m.group.Log().World().Lease(k)
	switch {
	case !held:
		return "was released"
	case l.Instance == m.instance:
		return "stays with this process (reserved or claimed again)"
	}
	return "was handed over to " + m.nameOf(l.Instance)
}

// explainSuspension returns the end of the log line about an expired lease. err is the current error in
// writing or reading the group's coordination partition, if any. A worker cannot tell a dead follower
// from a slow leader or its own pause, so the text offers them as possibilities.
func explainSuspension(err error, topic, group string, ttl time.Duration) string {
	var text string
	if err != nil {
		text = ": " + err.Error()
	}
	if errors.Is(err, kafka.ErrAuthentication) || kafka.Unauthorized(err) {
		return text // the cause is known, and no lease outlasts it
	}
	if errors.Is(err, sarama.ErrNotEnoughReplicas) || errors.Is(err, sarama.ErrNotEnoughReplicasAfterAppend) {
		return text + fmt.Sprintf("; %s/%d has fewer replicas in sync than min.insync.replicas, so Kafka refuses the heartbeats "+
			"until another replica has caught up", topic, lease.ShardOf(group))
	}
	advice := fmt.Sprintf("A longer lease can outlast that (use WithLease, up to %v)", lease.MaxTTL)
	if ttl >= lease.MaxTTL {
		advice = "Marshal allows no longer lease"
	}
	return text + fmt.Sprintf("; no heartbeat came back from %s/%d to renew the %v lease. Unless this worker was paused or cut off, "+
		"a broker with a replica of that partition may be down or slow: even a dead follower holds up writes until Kafka notices. %s",
		topic, lease.ShardOf(group), ttl, advice)
}

// starvation returns a remark for a log line about a missed deadline if far more goroutines are
// runnable than there are CPUs, and otherwise "".
func starvation() string {
	if n, cpus := clock.Runnable(), runtime.GOMAXPROCS(0); n > 16*cpus {
		return fmt.Sprintf("; the cause may be CPU starvation: %d tasks are waiting in Go's run queues, and GOMAXPROCS is %d", n, cpus)
	}
	return ""
}

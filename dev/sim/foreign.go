package sim

import (
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// These are the kinds of record that the simulator injects, and that no member wrote. Those in the list
// named harmless must not change any world state (invariant S7).
const (
	injectedGarbage       = "garbage"
	injectedUnknownAuthor = "unknown author"
	injectedSeqJump       = "absurd seq"
	injectedInvalidJoin   = "absurd join"
	injectedEndedAuthor   = "ended author"
	injectedOtherTopic    = "join for another topic"
	injectedNewerUnknown  = "newer version from an unknown author"
	injectedNewerMember   = "newer version from a member"
	injectedWrongHash     = "wrong hash"
	injectedJunkSnapshot  = "junk snapshot"
	injectedStaleBase     = "stale base"
	injectedProbe         = "probe"
	injectedByTool        = "tool"
)

var harmless = map[string]bool{
	injectedGarbage: true, injectedUnknownAuthor: true, injectedSeqJump: true, injectedInvalidJoin: true, injectedEndedAuthor: true, injectedOtherTopic: true, injectedNewerUnknown: true,
	injectedJunkSnapshot: true, injectedStaleBase: true, injectedProbe: true,
}

// appendInjected appends an injected record to the coordination topic after d, unless there is an outage then.
func (s *simulation) appendInjected(kind string, d time.Duration, rec lease.Record) {
	s.uid++
	uid := s.uid
	if rec.Version == 0 {
		rec.Version = lease.WireVersion
	}
	s.after(d, func() {
		if !s.log.down {
			s.append(&rec, uidBytes(uid), uid, true, origin{injected: kind})
		}
	})
}

// injectRecord appends a record that no member decided to write.
func (s *simulation) injectRecord(k faultKind) bool {
	w := s.ref.world
	switch k {
	case probeFault:
		s.appendInjected(injectedProbe, 0, lease.Record{Kind: lease.KindProbe, Probe: lease.Probe{Nonce: s.rng.Uint64(), WantsBase: true}})
	case foreignFault:
		s.appendInjected(injectedGarbage, 0, lease.Record{Kind: lease.Foreign})
	case unknownAuthorFault:
		rec := s.someRecord(s.randomID(), uint64(1+s.rng.IntN(9)))
		if rec.Kind == lease.KindJoin && rec.Seq == 1 {
			rec.Seq = 2
		}
		s.appendInjected(injectedUnknownAuthor, 0, rec)
	case seqJumpFault:
		a := s.someAgent()
		if a == nil || w.Instance(a.id) == nil {
			return false
		}
		const laterRecords = 1 << 24 // more than a member writes in a run, so that the jump in the sequence number is still too large when a duplicate arrives late
		s.appendInjected(injectedSeqJump, 0, s.someRecord(a.id, w.Instance(a.id).Seq+lease.MaxSeqJump+laterRecords+s.rng.Uint64N(1000)))
	case absurdJoinFault:
		rec := s.someRecord(s.randomID(), 1)
		rec.Kind = lease.KindJoin
		rec.Join = lease.Join{Client: "absurd", TTL: s.ttl, TopicID: topicID, TokenBase: lease.MaxTokenBase + s.rng.Int64N(1000)}
		s.appendInjected(injectedInvalidJoin, 0, rec)
	case endedAuthorFault:
		return s.endedAuthor()
	case otherTopicFault:
		id := lease.InstanceID(s.randomID())
		s.appendInjected(injectedOtherTopic, 0, lease.Record{Kind: lease.KindJoin, Instance: id, Seq: 1, Join: lease.Join{Client: "other", TTL: s.ttl, TopicID: lease.TopicID{1}}})
	case newerUnknownFault:
		s.appendInjected(injectedNewerUnknown, 0, lease.Record{Kind: lease.KindNewer, Version: lease.WireVersion + 1, Instance: s.randomID(), Seq: 3})
	case newerJoinedFault:
		a := s.someAgent()
		if a == nil || w.Instance(a.id) == nil {
			return false
		}
		s.upgrade = true
		s.appendInjected(injectedNewerMember, 0, lease.Record{Kind: lease.KindNewer, Version: lease.WireVersion + 1, Instance: a.id, Seq: w.Instance(a.id).Seq + 1})
	case forgedHashFault:
		return s.injectWrongHash()
	case junkSnapshotFault:
		s.appendInjected(injectedJunkSnapshot, 0, lease.Record{Kind: lease.KindSnapshot, Snapshot: lease.Snapshot{
			Upto: max(0, s.log.end()-1-s.rng.Int64N(5)), Author: s.randomID(), TopicID: topicID, Count: 1, Chunk: uidBytes(s.rng.Uint64()),
		}})
	case staleBaseFault:
		if w.Last() < 0 {
			return false
		}
		d := s.between(0, s.ttl/2)
		base := lease.Record{Kind: lease.KindBase, Base: lease.Base{Seen: w.Last() - 1 - s.rng.Int64N(3), TokenBase: s.brokerMillis() << 20}}
		s.after(d, func() {
			if s.ref.world == w { // otherwise the topic has lost records meanwhile, so this outdated Base record could be valid again
				s.appendInjected(injectedStaleBase, 0, base)
			}
		})
	case lateCopyFault:
		return s.lateCopy()
	case toolFault:
		return s.useTool()
	}
	return true
}

// someRecord returns a record of a random kind that tries to change the world state.
func (s *simulation) someRecord(id lease.InstanceID, seq uint64) lease.Record {
	t := s.pick(s.topics)
	key := lease.Key{Topic: t.name, Partition: s.rng.Int32N(t.count)}
	rec := lease.Record{Instance: id, Seq: seq}
	epoch := s.ref.lastEpoch[key]
	switch s.rng.IntN(6) {
	case 0:
		rec.Kind = lease.KindHeartbeat
		rec.Heartbeat = lease.Heartbeat{P: -1, Topics: []lease.TopicProgress{{
			Topic: t.name, TopicID: t.id, Partitions: []int32{key.Partition}, Epochs: []int64{epoch}, Next: []int64{1 << 30},
		}}}
	case 1:
		rec.Kind = lease.KindClaim
		for i := range t.count {
			rec.Claim.Keys = append(rec.Claim.Keys, lease.Key{Topic: t.name, Partition: i})
		}
	case 2:
		rec.Kind = lease.KindRelease
		rec.Release.Keys = []lease.ReleasedKey{{Key: key, Epoch: epoch, TopicID: t.id}}
	case 3:
		rec.Kind = lease.KindEvict
		for i := range s.ref.world.Instances() {
			rec.Evict.Targets = append(rec.Evict.Targets, lease.Target{Instance: i.ID, Renewed: i.Renewed})
		}
	case 4:
		rec.Kind = lease.KindDirective
		rec.Directive = lease.Directive{Kind: lease.Seek, Key: key, TopicID: t.id, Next: 7, Epoch: lease.NoEpoch}
	case 5:
		rec.Kind = lease.KindJoin
		rec.Join = lease.Join{Client: "raw", TTL: s.ttl, TopicID: topicID, MaxVersion: lease.WireVersion}
	}
	return rec
}

// endedAuthor writes a record in the name of a member that has left or was evicted, even if its
// partitions are still reserved.
func (s *simulation) endedAuthor() bool {
	var ended []lease.InstanceID
	for _, e := range slices.Backward(s.log.entries) {
		if len(ended) == 8 {
			break
		}
		if !e.group || e.rec.Instance.IsZero() || s.byID[e.rec.Instance] == nil {
			continue
		}
		if i := s.ref.world.Instance(e.rec.Instance); i != nil && i.Status != lease.Alive {
			ended = append(ended, i.ID)
		}
	}
	if len(ended) == 0 {
		return false
	}
	id := s.pick(ended)
	s.appendInjected(injectedEndedAuthor, 0, s.someRecord(id, s.ref.world.Instance(id).Seq+1))
	return true
}

// lateCopy appends a duplicate of a recent record, as a long-delayed retry would.
func (s *simulation) lateCopy() bool {
	n := len(s.log.entries)
	if n == 0 {
		return false
	}
	e := s.log.entries[n-1-s.rng.IntN(min(n, 60))]
	if !e.group || s.log.down {
		return false
	}
	s.append(&e.rec, e.value, e.uid, true, e.origin)
	return true
}

// injectWrongHash appends a heartbeat with a wrong hash of the group's history, in the name of a new
// member. Each process that reads the heartbeat rereads the coordination topic, and finds that its own
// hash is correct.
func (s *simulation) injectWrongHash() bool {
	if s.ref.world.Last() < 0 {
		return false
	}
	s.forgedHash = true
	id := s.newTool("forger")
	s.appendInjected(injectedWrongHash, s.ttl/10, lease.Record{Kind: lease.KindHeartbeat, Instance: id, Seq: 2, Heartbeat: lease.Heartbeat{P: s.ref.world.Last(), Hash: s.rng.Uint64()}})
	return true
}

// newTool writes the Join of a "tool": an instance that has no process and no subscriptions. A tool
// never renews on its own, so it is eventually evicted.
func (s *simulation) newTool(client string) lease.InstanceID {
	id := lease.InstanceID(s.randomID())
	s.tools++
	s.names[id] = "tool." + id.String()[:4]
	s.appendInjected(injectedByTool, 0, lease.Record{Kind: lease.KindJoin, Instance: id, Seq: 1, Join: lease.Join{
		Client: client, Host: "tool", TTL: min(s.ttl, 2*time.Second), TopicID: topicID, MaxVersion: lease.WireVersion,
		TokenBase: (s.brokerMillis() + 1) << 20,
	}})
	return id
}

// useTool adds an instance without a process (see newTool), which writes what an outdated or
// misbehaving member might write. Most of those records must be rejected, but some are valid, such as
// Claims of free partitions.
func (s *simulation) useTool() bool {
	w := s.ref.world
	t := s.pick(s.topics)
	key := lease.Key{Topic: t.name, Partition: s.rng.Int32N(t.count)}
	if s.whole && s.chance(0.8) {
		key.Partition = lease.WholeTopic
	}
	other := s.someAgent()
	if other == nil || w.Instance(other.id) == nil {
		return false
	}
	client := "tool"
	toolCase := s.rng.IntN(8)
	if s.toolCase >= 0 && s.chance(0.8) {
		toolCase = s.toolCase
	}
	if toolCase == 0 {
		client = other.config.client
	}
	id := s.newTool(client)
	soon := s.between(0, s.ttl/2)
	switch toolCase {
	case 0: // try to take over the partitions of a member with the same client ID, although that member has since renewed its lease
		s.after(soon, func() {
			i, me := w.Instance(other.id), w.Instance(id)
			if i != nil && me != nil && i.Renewed > me.FirstJoin && s.ref.world == w {
				s.appendInjected(injectedByTool, 0, lease.Record{Kind: lease.KindEvict, Instance: id, Seq: 2, Evict: lease.Evict{
					Takeover: true, Targets: []lease.Target{{Instance: other.id, Renewed: i.Renewed}},
				}})
			}
		})
	case 1: // an atomic Claim of all partitions of a topic
		rec := lease.Record{Kind: lease.KindClaim, Instance: id, Seq: 2, Claim: lease.Claim{Atomic: true}}
		for i := range t.count {
			rec.Claim.Keys = append(rec.Claim.Keys, lease.Key{Topic: t.name, Partition: i})
		}
		s.appendInjected(injectedByTool, soon, rec)
	case 2: // an Evict of the tool itself, and of an instance that never joined
		s.appendInjected(injectedByTool, soon, lease.Record{Kind: lease.KindEvict, Instance: id, Seq: 2, Evict: lease.Evict{
			Targets: []lease.Target{{Instance: id, Renewed: w.Last() + 1}, {Instance: s.randomID(), Renewed: 1}},
		}})
	case 3: // an Evict that names an outdated renewal
		renewed := w.Instance(other.id).Renewed
		s.appendInjected(injectedByTool, s.ttl/2, lease.Record{Kind: lease.KindEvict, Instance: id, Seq: 2, Evict: lease.Evict{
			Targets: []lease.Target{{Instance: other.id, Renewed: renewed - 1}},
		}})
	case 4: // a Claim of a partition and, if that succeeds, a handover to an instance that has ended
		s.appendInjected(injectedByTool, soon, lease.Record{Kind: lease.KindClaim, Instance: id, Seq: 2, Claim: lease.Claim{Keys: []lease.Key{key}}})
		s.after(soon+time.Millisecond, func() {
			if l, ok := w.Lease(key); ok && l.Instance == id {
				s.appendInjected(injectedByTool, 0, lease.Record{Kind: lease.KindRelease, Instance: id, Seq: 3, Release: lease.Release{
					Keys: []lease.ReleasedKey{{Key: key, Epoch: l.Epoch}}, Successor: s.someEndedInstance(),
				}})
			}
		})
	case 5: // a Claim of all owned and reserved partitions, then a Release and an offset for one that the author does not own
		rec := lease.Record{Kind: lease.KindClaim, Instance: id, Seq: 2}
		for k := range w.Leases() {
			rec.Claim.Keys = append(rec.Claim.Keys, k)
		}
		s.appendInjected(injectedByTool, soon, rec)
		s.appendInjected(injectedByTool, soon+time.Millisecond, s.someRelease(id, key))
		s.appendInjected(injectedByTool, soon+2*time.Millisecond, s.offsetReportByNonOwner(id, key, t.id))
	case 6: // a Seek by a non-owner
		s.appendInjected(injectedByTool, soon, lease.Record{Kind: lease.KindDirective, Instance: id, Seq: 2, Directive: lease.Directive{
			Kind: lease.Seek, Key: key, TopicID: t.id, Next: s.rng.Int64N(20), Epoch: lease.NoEpoch,
		}})
	case 7: // outdated offsets for a re-created topic that no real member uses
		s.reportStaleOffsets(id, soon)
	}
	return true
}

// reportStaleOffsets claims a partition that no member subscribes to, and reports four offsets for it.
// The first is for the original topic ID, and the second for a new one. The third is for the original
// ID again, and the fourth is a lower offset for the new ID.
func (s *simulation) reportStaleOffsets(id lease.InstanceID, soon time.Duration) {
	key := lease.Key{Topic: "tools"}
	s.appendInjected(injectedByTool, soon, lease.Record{Kind: lease.KindClaim, Instance: id, Seq: 2, Claim: lease.Claim{Keys: []lease.Key{key}}})
	s.after(soon+time.Millisecond, func() {
		l, ok := s.ref.world.Lease(key)
		if !ok || l.Instance != id {
			return
		}
		next := []int64{1, 2, 3, 1} // the last offset is below the one stored for its topic ID
		for i, topic := range []byte{1, 2, 1, 2} {
			s.appendInjected(injectedByTool, 0, lease.Record{Kind: lease.KindHeartbeat, Instance: id, Seq: uint64(3 + i), Heartbeat: lease.Heartbeat{
				P: -1, Topics: []lease.TopicProgress{{
					Topic: key.Topic, TopicID: lease.TopicID{topic}, Partitions: []int32{0}, Epochs: []int64{l.Epoch}, Next: next[i : i+1],
				}},
			}})
		}
	})
}

func (s *simulation) someRelease(id lease.InstanceID, key lease.Key) lease.Record {
	return lease.Record{Kind: lease.KindRelease, Instance: id, Seq: 3, Release: lease.Release{Keys: []lease.ReleasedKey{{Key: key, Epoch: s.ref.lastEpoch[key]}}}}
}

// offsetReportByNonOwner returns a heartbeat from an instance that does not hold the partition, with an
// offset far ahead of the owner's.
func (s *simulation) offsetReportByNonOwner(id lease.InstanceID, key lease.Key, topic lease.TopicID) lease.Record {
	return lease.Record{Kind: lease.KindHeartbeat, Instance: id, Seq: 4, Heartbeat: lease.Heartbeat{P: -1, Topics: []lease.TopicProgress{{
		Topic: key.Topic, TopicID: topic, Partitions: []int32{max(0, key.Partition)}, Epochs: []int64{s.ref.lastEpoch[key]}, Next: []int64{1 << 30},
	}}}}
}

// someEndedInstance returns the ID of a former member that the world state still remembers, or else a random ID.
func (s *simulation) someEndedInstance() lease.InstanceID {
	for _, e := range slices.Backward(s.log.entries) {
		if e.group && !e.rec.Instance.IsZero() {
			if i := s.ref.world.Instance(e.rec.Instance); i != nil && i.Status == lease.Ended {
				return i.ID
			}
		}
	}
	return s.randomID()
}

package lease

import "encoding/binary"

// The digest is a sum of one hash per fact, so changing a fact costs one subtraction and one
// addition, however large the world state is. It detects bugs and foreign writers, but does not
// resist deliberate collisions.
//
// It has two parts: planSum covers what the assignment depends on, and restSum covers everything
// else, which every heartbeat changes. A third sum, silentSum, is used only by Version.

const (
	tagPresent uint64 = iota + 1
	tagEnded
	tagLease
	tagLastOwner
	tagMark
	tagProgress
	tagRenewal
	tagSilent
)

const golden = 0x9E3779B97F4A7C15

// mix adds one word to a hash.
func mix(h, v uint64) uint64 {
	h = (h ^ v) * golden
	return h ^ h>>32
}

// finish spreads the high bits that the last multiplication produced over the whole word, so that
// sums of hashes have no structure.
func finish(h uint64) uint64 {
	h *= 0xBF58476D1CE4E5B9
	h ^= h >> 29
	return h * 0x94D049BB133111EB
}

func hashString(s string) uint64 {
	h := mix(golden, uint64(len(s)))
	for ; len(s) >= 8; s = s[8:] {
		h = mix(h, uint64(s[0])|uint64(s[1])<<8|uint64(s[2])<<16|uint64(s[3])<<24|
			uint64(s[4])<<32|uint64(s[5])<<40|uint64(s[6])<<48|uint64(s[7])<<56)
	}
	var rest uint64
	for i := range len(s) {
		rest |= uint64(s[i]) << (8 * i)
	}
	return mix(h, rest)
}

// hashID hashes an ID without converting it to a string, because it is called for progress entries.
func hashID(id [16]byte) uint64 {
	return mix(mix(golden, binary.LittleEndian.Uint64(id[:8])), binary.LittleEndian.Uint64(id[8:]))
}

// Digest returns an incrementally maintained hash of the world state. Equal world states have equal
// digests. The coordination topic's ID is left out, because one process may know it while another
// does not.
func (w *World) Digest() uint64 {
	return finish(mix(mix(mix(golden, w.planSum+w.restSum), uint64(w.last)), uint64(w.tokenBase)))
}

// Version returns a hash of what the assignment depends on: membership, subscriptions, leases,
// unfit marks, and which instances have been silent since another instance with their client ID
// joined. Two world states with the same version have the same assignment, whatever their
// histories.
func (w *World) Version() uint64 { return finish(mix(golden, w.planSum+w.silentSum)) }

func replaceSum(total, part *uint64, now uint64) {
	*total += now - *part
	*part = now
}

// sumInstance updates the contribution of an alive or parked instance to planSum.
func (w *World) sumInstance(in *instance) {
	h := mix(mix(mix(tagPresent, in.hash), hashString(in.Client)), hashString(in.Host))
	h = mix(mix(mix(mix(h, uint64(in.TTL)), uint64(in.MaxVersion)), uint64(in.Status)), uint64(in.FirstJoin))
	h = mix(h, hashInterests(in.Interests))
	for _, k := range in.Pinned {
		h = mix(mix(h, hashString(k.Topic)), uint64(uint32(k.Partition)))
	}
	replaceSum(&w.planSum, &in.planSum, finish(h))
}

func hashInterests(interests []Interest) uint64 {
	h := mix(golden, uint64(len(interests)))
	for i := range interests {
		it := &interests[i]
		h = mix(mix(mix(mix(h, flags(it.Whole, it.Greedy)), uint64(it.Max)), uint64(it.Weight)), uint64(len(it.Topics)))
		for _, t := range it.Topics {
			h = mix(mix(mix(h, hashString(t.Topic)), uint64(t.Partitions)), uint64(t.New))
		}
	}
	return h
}

// sumRenewal updates the contribution of an instance's latest renewal to restSum.
func (w *World) sumRenewal(in *instance) {
	h := mix(mix(mix(tagRenewal, in.hash), in.Seq), uint64(in.Renewed))
	replaceSum(&w.restSum, &in.restSum, finish(mix(mix(h, uint64(in.Load.InFlight)), uint64(in.Load.Lag))))
}

// sumSilent updates silentSum for the alive instances of one client ID. An instance contributes if
// it has written nothing since the newest of them joined. The newer instance is assigned nothing
// until the older one writes again (docs/contributing/protocol.md §6, "Assignment").
func (w *World) sumSilent(client string) {
	sameClient := w.clients[client]
	for _, in := range sameClient {
		var sum uint64
		if sameClient[len(sameClient)-1].FirstJoin > in.Renewed {
			sum = finish(mix(mix(tagSilent, in.hash), uint64(in.Renewed))) | 1
		}
		replaceSum(&w.silentSum, &in.silentSum, sum)
	}
}

// sumEnded replaces an instance's contributions with the fact that it has ended, which does not
// affect the assignment.
func (w *World) sumEnded(in *instance) {
	replaceSum(&w.planSum, &in.planSum, 0)
	h := mix(mix(mix(mix(tagEnded, in.hash), hashString(in.Client)), uint64(in.FirstJoin)), uint64(in.EndedAt))
	replaceSum(&w.restSum, &in.restSum, finish(h))
}

// hash returns the hash of the slot's key.
func (s *slot) hash() uint64 { return mix(hashString(s.topic.name), uint64(uint32(s.partition))) }

// leaseSums returns the contribution of a held key to planSum, or that of a free key's last owner
// to restSum. It is recomputed for subtraction, which saves storing it in every slot.
func (s *slot) leaseSums() (plan, rest uint64) {
	switch {
	case s.held():
		return finish(mix(mix(mix(tagLease, s.hash()), s.owner.hash), uint64(s.epoch))), 0
	case s.epoch != NoEpoch:
		return 0, finish(mix(mix(mix(tagLastOwner, s.hash()), hashString(s.owner.Client)), uint64(s.epoch)))
	}
	return 0, 0
}

// subtractLeaseSums removes a key's lease from the sums. Call it before changing the lease.
func (w *World) subtractLeaseSums(s *slot) {
	plan, rest := s.leaseSums()
	w.planSum -= plan
	w.restSum -= rest
}

// addLeaseSums adds a key's lease to the sums. Call it after changing the lease.
func (w *World) addLeaseSums(s *slot) {
	plan, rest := s.leaseSums()
	w.planSum += plan
	w.restSum += rest
}

func markSum(s *slot, in *instance) uint64 { return finish(mix(mix(tagMark, s.hash()), in.hash)) }

// hashOf hashes a topic's name and its chain of IDs. l may be nil.
func (l *idChain) hashOf(topic string) uint32 {
	h := mix(tagProgress, hashString(topic))
	for ; l != nil; l = l.before {
		h = mix(h, hashID(l.id))
	}
	return uint32(finish(h) >> 32)
}

// progressSum returns the contribution of a partition's progress to restSum.
func (s *slot) progressSum() uint64 {
	if s.next == NoProgress {
		return 0
	}
	chainHash := s.topic.chainHash
	if s.idChain != s.topic.idChain {
		chainHash = s.idChain.hashOf(s.topic.name)
	}
	return finish(mix(mix(tagProgress, uint64(chainHash)<<32|uint64(uint32(s.partition))), uint64(s.next)))
}

package lease

// These limits bound the size of the world state, so that no writer to the coordination topic can
// make readers' memory grow without bound. A normal group stays far below them. They are part of
// the protocol, because all readers must reject the same records; changing one requires a new wire
// version. A record over a limit is ignored like a malformed one, and an entry over a limit is
// skipped. The reason is TooMany in both cases.
const (
	MaxTopicName  = 249       // bytes in a topic name, which is Kafka's own limit
	MaxLabel      = 1024      // bytes in a client ID or host
	MaxJoinSize   = 1 << 20   // joinSize of one Join
	MaxJoinsSize  = 256 << 20 // total joinSize of the latest Joins of all alive instances
	MaxInstances  = 10_000    // alive and parked instances
	MaxKeys       = 1 << 20   // keys with a lease, a last owner or progress; this also bounds one instance's leases
	MaxPartitions = 1 << 20   // sum of the partition counts of all topics
	MaxMarks      = 1 << 16   // unfit marks
	MaxReplaced   = 4         // replaced topic IDs remembered per partition
)

// perName is the overhead of each name in a Join.
const perName = 32

// joinSize estimates the memory that a Join takes in the world state: its names, plus a fixed
// overhead for each.
func joinSize(client, host string, interests []Interest, pinned []Key) int {
	size := len(client) + len(host) + 2*perName
	for i := range interests {
		size += perName
		for _, t := range interests[i].Topics {
			size += len(t.Topic) + perName
		}
	}
	return size + PinnedSize(pinned)
}

// PinnedSize returns how much pinned keys count towards MaxJoinSize.
func PinnedSize(pinned []Key) (size int) {
	for _, k := range pinned {
		size += len(k.Topic) + perName
	}
	return size
}

func validTopic(name string) bool { return name != "" && len(name) <= MaxTopicName }

func (k Key) valid() bool { return validTopic(k.Topic) && k.Partition >= WholeTopic }

// malformed reports whether a record has values that Marshal never writes and that invalidate the
// whole record. Individual entries are checked when they are applied.
func malformed(rec *Record) bool {
	switch rec.Kind {
	case KindJoin:
		return malformedJoin(&rec.Join)
	case KindHeartbeat:
		for i := range rec.Heartbeat.Topics {
			t := &rec.Heartbeat.Topics[i]
			if len(t.Epochs) != len(t.Partitions) || len(t.Next) != len(t.Partitions) {
				return true
			}
		}
	case KindRelease, KindLeave:
		for i := range rec.Release.Keys {
			if k := &rec.Release.Keys[i]; len(k.Next) != len(k.Partitions) {
				return true
			}
		}
	}
	return false
}

func malformedJoin(j *Join) bool {
	if !validTokenBase(j.TokenBase) {
		return true
	}
	for i := range j.Interests {
		in := &j.Interests[i]
		if in.Max < 0 || in.Weight < 0 {
			return true
		}
		for _, t := range in.Topics {
			if !validTopic(t.Topic) || t.Partitions < 0 {
				return true
			}
		}
	}
	for _, k := range j.Pinned {
		if !k.valid() {
			return true
		}
	}
	return false
}

func validTokenBase(base int64) bool { return 0 <= base && base < MaxTokenBase }

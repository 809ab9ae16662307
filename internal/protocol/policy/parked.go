package policy

import "github.com/kafka-marshal/marshal/internal/protocol/lease"

// parkedTopic lists the keys of one topic that are parked for one client ID.
type parkedTopic struct {
	keys []lease.Key
	all  bool // the topic has no other leases
}

// park records a lease of a parked instance.
func (r *planReader) park(k lease.Key, client string) {
	if r.parked == nil {
		r.parked = make(map[string][]parkedTopic)
	}
	of := r.parked[client]
	if n := len(of); n == 0 || of[n-1].keys[0].Topic != k.Topic {
		of = append(of, parkedTopic{})
		r.parked[client] = of
	}
	t := &of[len(of)-1]
	t.keys = append(t.keys, k)
	r.client = client
}

// parkAll records whether all the leases of a topic that has just been read are parked for one
// client ID.
func (r *planReader) parkAll(topic string, leases int) {
	if of := r.parked[r.client]; len(of) > 0 {
		if t := &of[len(of)-1]; t.keys[0].Topic == topic {
			t.all = len(t.keys) == leases
		}
	}
}

// markReclaiming assigns nothing new to a member that is about to claim keys parked for its client
// ID. It would otherwise be given a share of the other keys first, and then hand them back.
func (r *planReader) markReclaiming() {
	if len(r.parked) == 0 {
		return
	}
	for i := range r.members {
		m := &r.members[i]
		r.getsNothing[i] = r.getsNothing[i] || r.parked[m.client] != nil && len(r.Parked(m.id)) > 0
	}
}

// Parked returns the keys that are parked for id's client ID and that id subscribes to or has
// pinned, sorted and limited to as many as it has room for.
func (p *Plan) Parked(id lease.InstanceID) []lease.Key {
	m, ok := p.index[id]
	if !ok {
		return nil
	}
	var keys []lease.Key
	room := make(map[int32]int32)
	take := func(k lease.Key) {
		if p.isPinned(m, k) {
			keys = append(keys, k)
			return
		}
		u, ok := p.subscriberOf(m, k)
		if !ok {
			return
		}
		if _, known := room[u]; !known {
			room[u] = p.room(u)
		}
		if room[u] > 0 {
			room[u]--
			keys = append(keys, k)
		}
	}
	for _, t := range p.parked[p.members[m].client] {
		whole := lease.Key{Topic: t.keys[0].Topic, Partition: lease.WholeTopic}
		_, wants := p.subscriberOf(m, whole)
		switch {
		case t.all && (wants || p.isPinned(m, whole)):
			take(whole)
		case t.keys[0] == whole:
			if j, wanted := p.poolNamed(poolName{whole.Topic, false}); wanted {
				for part := range p.parts[j] {
					take(lease.Key{Topic: whole.Topic, Partition: part})
				}
			}
		default:
			for _, k := range t.keys {
				take(k)
			}
		}
	}
	return keys
}

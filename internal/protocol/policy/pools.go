package policy

import "github.com/kafka-marshal/marshal/internal/protocol/lease"

// cursor is the position in the scan of the leases, which are sorted by topic and partition.
type cursor struct {
	topic  string
	whole  bool  // the topic is held as a whole
	leases int   // how many of the topic's leases have been read
	pool   int32 // the topic's pool in the mode in which it is held; -1 if that has no subscriber
	part   int32 // all partitions below this one have been read
	next   int32 // the first pool that has not been opened
}

// readPools reads all leases into their pools, and finds the free keys.
func (r *planReader) readPools() {
	c := &r.at
	*c = cursor{pool: -1}
	if r.sets != nil {
		r.readSetHoldings()
	} else {
		for k, l := range r.w.Holdings() {
			r.readHolding(k, l)
		}
	}
	r.closeTopic()
	for int(c.next) < len(r.names) {
		r.readUnheld(true)
	}
}

// readHolding reads the next lease.
func (r *planReader) readHolding(k lease.Key, l lease.Holding) {
	c := &r.at
	if c.leases == 0 || c.topic != k.Topic {
		r.closeTopic()
		r.openTopic(k)
	}
	c.leases++
	from := r.places[l.Place]
	h := heldKey{key: k, epoch: l.Epoch, member: from.member}
	if h.member < 0 {
		r.park(k, from.client)
	}
	r.readHeld(&h)
}

// openTopic starts reading the leases of a topic, whose first key is k. The unread pools before it
// have no leases.
func (r *planReader) openTopic(k lease.Key) {
	c := &r.at
	c.topic, c.whole, c.leases, c.pool = k.Topic, k.Partition == lease.WholeTopic, 0, -1
	for int(c.next) < len(r.names) && r.names[c.next].compare(poolOf(k)) < 0 {
		r.readUnheld(r.names[c.next].topic != k.Topic)
	}
	if int(c.next) < len(r.names) && r.names[c.next] == poolOf(k) {
		c.pool = c.next
		c.next++
		c.part = 0 // not earlier, because readUnheld uses it
		r.openPool(c.pool)
	}
}

// closeTopic finishes reading a topic's leases. If the topic is held as a whole, none of its
// partitions is free. If any partition is held, the whole topic is not free.
func (r *planReader) closeTopic() {
	c := &r.at
	if c.pool >= 0 {
		if !c.whole {
			r.freeBefore(c.pool, r.parts[c.pool])
		}
		r.closePool(c.pool)
	}
	for int(c.next) < len(r.names) && r.names[c.next].topic == c.topic {
		r.readUnheld(false)
	}
	r.parkAll(c.topic, c.leases)
}

// readHeld reads a lease of the current topic.
func (r *planReader) readHeld(h *heldKey) {
	c, e := &r.at, &r.even
	if c.pool < 0 || !r.exists(c.pool, h.key) {
		r.readLease(h, -1)
		return
	}
	if !c.whole {
		r.freeBefore(c.pool, h.key.Partition)
		c.part = h.key.Partition + 1
	}
	r.readLease(h, c.pool)
	if h.state == shared {
		if r.count[h.subscriber] == 0 {
			e.holds = append(e.holds, holding{subscriber: h.subscriber})
		}
		r.count[h.subscriber]++
	}
}

// readUnheld reads the next pool, which has no leases. Its keys are free unless a lease in the
// topic's other mode conflicts with them.
func (r *planReader) readUnheld(free bool) {
	j := r.at.next
	r.at.next++
	r.openPool(j)
	switch {
	case !free:
	case !r.names[j].whole:
		r.at.part = 0
		r.freeBefore(j, r.parts[j])
	case r.parts[j] > 0:
		r.addFree(j, lease.WholeTopic)
	}
	r.closePool(j)
}

// freeBefore adds the unread partitions below the given one to the free keys.
func (r *planReader) freeBefore(j, partition int32) {
	for ; r.at.part < partition; r.at.part++ {
		r.addFree(j, r.at.part)
	}
}

// openPool starts reading a pool.
func (r *planReader) openPool(j int32) {
	pl := &r.even.pools[j]
	pl.cohorts = r.wanted[j]
	pl.holds.from = int32(len(r.even.holds))
	r.selectPool(j)
}

// closePool records how many units of a pool each subscriber holds.
func (r *planReader) closePool(j int32) {
	r.even.pools[j].holds.to = int32(len(r.even.holds))
	holds := r.even.holdingsOf(j)
	for i := range holds {
		holds[i].held = r.count[holds[i].subscriber]
		r.count[holds[i].subscriber] = 0
	}
}

// selectPool makes j the pool whose subscribers classify looks up.
func (r *planReader) selectPool(j int32) {
	for _, k := range r.wanted[j] {
		r.wants[k] = j
	}
}

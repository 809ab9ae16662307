package lease

import (
	"cmp"
	"slices"
)

// leave stores the final offsets, and then ends the author or parks it with its keys.
func (a *applier) leave() {
	for i := range a.rec.Release.Keys {
		k := &a.rec.Release.Keys[i]
		if s := a.ownSlot(k.Key, k.Epoch); s != nil {
			a.finalOffsets(s, k)
		}
	}
	in := a.author
	if !a.rec.Leave.Keep {
		a.event(Left, in.ID)
		a.end(in)
		return
	}
	a.w.removeAlive(in)
	in.Status = IsParked
	in.TTL = max(in.TTL, min(a.rec.Leave.Grace, MaxGrace))
	a.w.sumInstance(in)
	a.w.sumRenewal(in)
	a.event(Parked, in.ID)
}

// removeAlive removes an instance from the counts and indexes that cover only alive instances.
func (w *World) removeAlive(in *instance) {
	if in.Status != Alive {
		return
	}
	w.countPartitions(in.Interests, -1)
	w.releaseInterests(in.Interests)
	w.joins -= in.size
	w.versions[in.MaxVersion]--
	in.Interests, in.Pinned, in.Load, in.size = nil, nil, Load{}, 0
	sameClient := slices.DeleteFunc(w.clients[in.Client], func(o *instance) bool { return o == in })
	if w.clients[in.Client] = sameClient; len(sameClient) == 0 {
		delete(w.clients, in.Client)
	}
	replaceSum(&w.silentSum, &in.silentSum, 0)
	w.sumSilent(in.Client)
}

// end frees the keys that an instance still holds and marks it as ended. Only its identity is kept.
func (a *applier) end(in *instance) {
	w := a.w
	for _, s := range in.held.ordered() {
		e := a.keyEvent(Released, in.ID, s.key(), s.epoch)
		if in != a.author {
			e.By = a.author.ID
		}
	}
	w.freeAll(in)
	in.held = heldList{}
	a.unmark(in)
	w.removeAlive(in)
	i, _ := slices.BinarySearchFunc(w.present, in.FirstJoin, func(o *instance, at int64) int { return cmp.Compare(o.FirstJoin, at) })
	w.present = slices.Delete(w.present, i, i+1)
	in.Instance = Instance{ID: in.ID, Client: in.Client, Status: Ended, FirstJoin: in.FirstJoin, EndedAt: a.rec.Offset}
	w.sumEnded(in)
	w.ended = append(w.ended, in)
}

// forget drops the instances that ended more than EndedMemory offsets ago.
func (w *World) forget() {
	n := 0
	for n < len(w.ended) && w.last-w.ended[n].EndedAt > EndedMemory {
		in := w.ended[n]
		replaceSum(&w.restSum, &in.restSum, 0)
		delete(w.instances, in.ID)
		w.ended[n] = nil
		n++
	}
	w.ended = w.ended[n:]
}

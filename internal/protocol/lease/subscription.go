package lease

import "slices"

// subscription is an immutable list of interests that alive instances share. Most members of a
// group subscribe to the same topics, so the list is stored once.
type subscription struct {
	interests []Interest
	times     int // reference count
}

// internInterests returns the world state's copy of a Join's interests, which shares its topic
// names with the topic table. The caller must later pass the result to releaseInterests.
func (w *World) internInterests(interests []Interest) []Interest {
	if len(interests) == 0 {
		return nil
	}
	h := hashInterests(interests)
	known := w.subscriptions[h]
	if known != nil && slices.EqualFunc(known.interests, interests, Interest.equal) {
		known.times++
		return known.interests
	}
	copied := w.copyInterests(interests)
	if known == nil { // otherwise the hashes collide, and the later list is not shared
		w.subscriptions[h] = &subscription{copied, 1}
	}
	return copied
}

// releaseInterests drops one reference to a result of internInterests.
func (w *World) releaseInterests(owned []Interest) {
	if len(owned) == 0 {
		return
	}
	h := hashInterests(owned)
	if known := w.subscriptions[h]; known != nil && &known.interests[0] == &owned[0] {
		known.times--
		if known.times == 0 {
			delete(w.subscriptions, h)
		}
	}
}

func (i Interest) equal(o Interest) bool {
	return i.Whole == o.Whole && i.Max == o.Max && i.Weight == o.Weight && i.Greedy == o.Greedy && slices.Equal(i.Topics, o.Topics)
}

func (w *World) copyInterests(from []Interest) []Interest {
	to := slices.Clone(from)
	for i := range to {
		to[i].Topics, to[i].Options = slices.Clone(to[i].Topics), 0
		for n := range to[i].Topics {
			to[i].Topics[n].Topic = w.topics.find(to[i].Topics[n].Topic).name
		}
	}
	return to
}

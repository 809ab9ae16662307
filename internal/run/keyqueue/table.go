package keyqueue

// keyTable holds one task per key. Keys are hashes already and the tasks are their own nodes, which
// makes it several times faster than a map.
type keyTable[T any] struct {
	buckets []*Task[T] // a power of two, or none
	len     int
}

// find returns the link that points to the key's task, or the nil link at the end of its bucket.
func (k *keyTable[T]) find(key Key) **Task[T] {
	link := &k.buckets[key&Key(len(k.buckets)-1)]
	for *link != nil && (*link).Key != key {
		link = &(*link).collision
	}
	return link
}

// swap stores t and returns the task that it replaces, or nil.
func (k *keyTable[T]) swap(t *Task[T]) *Task[T] {
	if k.len >= len(k.buckets)/4 {
		k.grow()
	}
	link := k.find(t.Key)
	old := *link
	*link = t
	if old != nil {
		t.collision = old.collision
	} else {
		t.collision = nil
		k.len++
	}
	return old
}

// remove deletes a task that is in the table.
func (k *keyTable[T]) remove(t *Task[T]) {
	*k.find(t.Key) = t.collision
	k.len--
}

func (k *keyTable[T]) grow() {
	old := k.buckets
	k.buckets = make([]*Task[T], max(2*len(old), 8))
	for _, t := range old {
		for t != nil {
			*k.find(t.Key) = t
			t.collision, t = nil, t.collision
		}
	}
}

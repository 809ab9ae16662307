package keyqueue

// rank orders the entries of a heap: by major, then by minor.
type rank struct{ major, minor int64 }

func (a rank) less(b rank) bool { return a.major < b.major || a.major == b.major && a.minor < b.minor }

// slot is a value's index in its heap plus one, or 0 if it is in none.
type slot int

type entry[V any] struct {
	rank  rank
	slot  *slot
	value V
}

// heap is a binary min-heap. Unlike container/heap it makes no indirect calls.
type heap[V any] []entry[V]

// set inserts a value or changes its rank.
func (h *heap[V]) set(s *slot, value V, r rank) {
	if *s == 0 {
		*h = append(*h, entry[V]{})
		*s = slot(len(*h))
	}
	h.place(int(*s-1), entry[V]{r, s, value})
}

// remove deletes a value, if it is present.
func (h *heap[V]) remove(s *slot) {
	if *s == 0 {
		return
	}
	i, n := int(*s-1), len(*h)-1
	last := (*h)[n]
	(*h)[n] = entry[V]{}
	*h, *s = (*h)[:n], 0
	if i < n {
		h.place(i, last)
	}
}

// place moves the hole at i to where e belongs, and fills it.
func (h heap[V]) place(i int, e entry[V]) {
	for i > 0 && e.rank.less(h[(i-1)/2].rank) {
		h.put(i, h[(i-1)/2])
		i = (i - 1) / 2
	}
	for child := 2*i + 1; child < len(h); child = 2*i + 1 {
		if child+1 < len(h) && h[child+1].rank.less(h[child].rank) {
			child++
		}
		if !h[child].rank.less(e.rank) {
			break
		}
		h.put(i, h[child])
		i = child
	}
	h.put(i, e)
}

func (h heap[V]) put(i int, e entry[V]) { h[i], *e.slot = e, slot(i+1) }

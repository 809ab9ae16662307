package audit

// boundedMap is a map that drops its oldest entry to make room for a new one.
type boundedMap[K comparable, V any] struct {
	limit  int
	values map[K]V
	order  []K // in insertion order; a ring once the map is full
	next   int // index of the oldest key, once the map is full
}

func newBoundedMap[K comparable, V any](limit int) boundedMap[K, V] {
	return boundedMap[K, V]{limit: limit, values: map[K]V{}}
}

func (m *boundedMap[K, V]) add(k K, v V) {
	if _, ok := m.values[k]; ok {
		m.values[k] = v
		return
	}
	m.values[k] = v
	if !m.full() {
		m.order = append(m.order, k)
		return
	}
	delete(m.values, m.order[m.next])
	m.order[m.next] = k
	m.next = (m.next + 1) % m.limit
}

func (m *boundedMap[K, V]) find(k K) (V, bool) {
	v, ok := m.values[k]
	return v, ok
}

// full reports whether the map has reached its limit, so that entries may have been dropped.
func (m *boundedMap[K, V]) full() bool { return len(m.order) == m.limit }

// oldest returns the key that was inserted first among those present. The map must be full.
func (m *boundedMap[K, V]) oldest() K { return m.order[m.next] }

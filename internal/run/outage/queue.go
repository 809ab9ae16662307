package outage

import "container/heap"

// queue is a priority queue of messages. Message.slots[slot] is a message's index in it plus one, or 0.
type queue[T any] struct {
	messages []*Message[T]
	slot     int
	less     func(a, b *Message[T]) bool
}

func (q *queue[T]) add(m *Message[T]) { heap.Push(q, m) }

func (q *queue[T]) remove(m *Message[T]) {
	if at := m.slots[q.slot]; at > 0 {
		heap.Remove(q, at-1)
	}
}

func (q *queue[T]) first() *Message[T] {
	if len(q.messages) == 0 {
		return nil
	}
	return q.messages[0]
}

// The remaining methods implement heap.Interface.

func (q *queue[T]) Len() int           { return len(q.messages) }
func (q *queue[T]) Less(i, j int) bool { return q.less(q.messages[i], q.messages[j]) }

func (q *queue[T]) Swap(i, j int) {
	a, b := q.messages[j], q.messages[i]
	q.messages[i], q.messages[j], a.slots[q.slot], b.slots[q.slot] = a, b, i+1, j+1
}

func (q *queue[T]) Push(x any) {
	m := x.(*Message[T])
	q.messages = append(q.messages, m)
	m.slots[q.slot] = len(q.messages)
}

func (q *queue[T]) Pop() any {
	n := len(q.messages) - 1
	m := q.messages[n]
	q.messages[n], m.slots[q.slot] = nil, 0
	q.messages = q.messages[:n]
	return m
}

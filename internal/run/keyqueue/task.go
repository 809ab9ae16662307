package keyqueue

// Key identifies the tasks of a partition that must run in order. It should be a hash.
type Key uint64

// Unordered is the key of tasks that wait for no other task.
const Unordered Key = 0

// Task is one unit of work. The caller allocates it, and may zero and reuse it once it has left the
// queue.
type Task[T any] struct {
	Value T
	Key   Key // after Add, only Rekey may change it

	seq       int64    // the order of Add
	successor *Task[T] // the next task with the same key
	collision *Task[T] // the next in a bucket of keyTable
	next      *Task[T] // in a fifo
	slot      slot     // in Partition.unblocked or Queue.delayed
	index     int      // in a taskSet
	detached  bool
	behind    bool // see Behind
	leaving   bool // only during Remove
}

type fifo[T any] struct{ head, tail *Task[T] }

func (f *fifo[T]) push(t *Task[T]) {
	if f.head == nil {
		f.head = t
	} else {
		f.tail.next = t
	}
	f.tail = t
}

func (f *fifo[T]) pop() *Task[T] {
	t := f.head
	f.head, t.next = t.next, nil
	return t
}

// taskSet is an unordered set. A task is in at most one.
type taskSet[T any] []*Task[T]

func (s taskSet[T]) has(t *Task[T]) bool { return t.index < len(s) && s[t.index] == t }

func (s *taskSet[T]) add(t *Task[T]) {
	t.index = len(*s)
	*s = append(*s, t)
}

func (s *taskSet[T]) remove(t *Task[T]) {
	n := len(*s) - 1
	last := (*s)[n]
	(*s)[t.index], last.index = last, t.index
	(*s)[n] = nil
	*s = (*s)[:n]
}

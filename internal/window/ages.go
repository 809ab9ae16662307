package window

import (
	"cmp"
	"sort"
	"time"
)

// Ages records when offsets were delivered, so that the caller can tell the age of the oldest
// unfinished one. Offsets share one 24-byte entry if they are delivered within 10 ms, with no delivery
// of another partition between them. The zero value is empty. Ages is not safe for concurrent use.
type Ages struct {
	marks []mark // ascending in offset and time; entries before head are obsolete
	head  int
}

// mark covers the offsets above the previous mark, up to last. at is when the first of them was
// delivered, and number counts the deliveries before the last of them.
type mark struct {
	last   int64
	at     time.Duration
	number int64
}

// Delivery says when an offset was delivered.
type Delivery struct {
	Offset int64
	At     time.Duration // to within 10 ms
	number int64
}

// Compare orders the deliveries of different partitions, even if the clock cannot tell them apart.
func (d Delivery) Compare(other Delivery) int {
	return cmp.Or(cmp.Compare(d.At, other.At), cmp.Compare(d.number, other.number))
}

const sameAge = 10 * time.Millisecond

// Note records that the offsets from first to last were delivered at now. They are normally above
// all earlier ones. If first was noted before, it and all higher offsets have since been withdrawn,
// and their age restarts. number counts the earlier deliveries from all partitions.
func (a *Ages) Note(first, last int64, now time.Duration, number int64) {
	n := len(a.marks)
	for n > a.head && a.marks[n-1].last >= first {
		if n-1 == a.head || a.marks[n-2].last < first-1 {
			a.marks[n-1].last = first - 1
		} else {
			n--
		}
	}
	a.marks = a.marks[:n]
	if n > a.head && now-a.marks[n-1].at < sameAge && a.marks[n-1].number == number-1 {
		a.marks[n-1].last, a.marks[n-1].number = last, number
		return
	}
	a.marks = append(a.marks, mark{last, now, number})
}

// Since returns when the offset at position was delivered, to within 10 ms, and forgets lower
// offsets. It returns false if no offset at or above position was delivered.
func (a *Ages) Since(position int64) (time.Duration, bool) {
	for a.head < len(a.marks) && a.marks[a.head].last < position {
		a.head++
	}
	found := a.head < len(a.marks)
	var at time.Duration
	if found {
		at = a.marks[a.head].at
	}
	if a.head > len(a.marks)/2 {
		a.marks = a.marks[:copy(a.marks, a.marks[a.head:])]
		a.head = 0
	}
	return at, found
}

// Len returns the number of entries.
func (a *Ages) Len() int { return len(a.marks) - a.head }

// Forget removes the entries, other than the oldest, whose offsets are all finished.
func (a *Ages) Forget(finished Ranges) {
	var kept []mark
	for _, m := range a.marks[a.head:] {
		if len(kept) == 0 || finished.Next(kept[len(kept)-1].last+1) <= m.last {
			kept = append(kept, m)
		}
	}
	*a = Ages{marks: kept}
}

// Of returns the delivery of an offset that is not forgotten. It is zero if there was none.
func (a *Ages) Of(offset int64) Delivery {
	marks := a.marks[a.head:]
	if i := sort.Search(len(marks), func(i int) bool { return marks[i].last >= offset }); i < len(marks) {
		return Delivery{offset, marks[i].at, marks[i].number}
	}
	return Delivery{}
}

// LastBy returns the highest offset that is not forgotten and was delivered by the time t, or -1.
func (a *Ages) LastBy(t time.Duration) int64 {
	marks := a.marks[a.head:]
	if i := sort.Search(len(marks), func(i int) bool { return marks[i].at > t }); i > 0 {
		return marks[i-1].last
	}
	return -1
}

// Newest returns the time of the latest delivery that is not forgotten, to within 10 ms, or 0.
func (a *Ages) Newest() time.Duration {
	if a.Len() == 0 {
		return 0
	}
	return a.marks[len(a.marks)-1].at
}

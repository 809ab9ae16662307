package window

import "testing"

// BenchmarkAddDone finishes each message before the next is delivered.
func BenchmarkAddDone(b *testing.B) {
	b.ReportAllocs()
	w, o := New(0, 10_000), int64(0)
	for b.Loop() {
		w.Add(o)
		w.Done(o)
		o++
	}
	if w.Position() != o {
		b.Fatal("a message is missing")
	}
}

// BenchmarkReverse delivers 1,000 messages at a time and finishes them in reverse order. One operation
// is one message.
func BenchmarkReverse(b *testing.B) {
	b.ReportAllocs()
	w := New(0, 10_000)
	for o := int64(0); o < int64(b.N); o += 1000 {
		for i := range int64(1000) {
			w.Add(o + i)
		}
		for i := int64(999); i >= 0; i-- {
			w.Done(o + i)
		}
	}
	if w.Pending() != 0 {
		b.Fatal("a message is missing")
	}
}

// BenchmarkSparse is like BenchmarkReverse, but every seventh offset is missing.
func BenchmarkSparse(b *testing.B) {
	b.ReportAllocs()
	w := New(0, 10_000)
	offset := func(i int64) int64 { return i + i/6 }
	for o := int64(0); o < int64(b.N); o += 1000 {
		for i := range int64(1000) {
			w.Add(offset(o + i))
		}
		for i := int64(999); i >= 0; i-- {
			w.Done(offset(o + i))
		}
	}
	if w.Pending() != 0 {
		b.Fatal("a message is missing")
	}
}

// BenchmarkStuck keeps one message in flight until the window is full, while up to 9,999 later ones
// finish. One operation is one message.
func BenchmarkStuck(b *testing.B) {
	b.ReportAllocs()
	w, o := New(0, 10_000), int64(0)
	for b.Loop() {
		if w.Full() {
			w.Done(w.Position())
		}
		w.Add(o)
		if w.Position() != o {
			w.Done(o)
		}
		o++
	}
}

// BenchmarkAdd measures Add alone. It resets the window whenever that is full.
func BenchmarkAdd(b *testing.B) {
	b.ReportAllocs()
	w, o := New(0, 1<<14), int64(0)
	for b.Loop() {
		if !w.Add(o) {
			*w = Window{ring: w.ring, limit: w.limit, next: o}
			w.Add(o)
		}
		o++
	}
}

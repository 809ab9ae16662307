package main

import (
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"
)

// Each process records the messages that it receives in a journal, which is a memory-mapped file. An
// entry costs about 50 ns. The measuring program reads the file as it grows, and the entries of a
// killed process survive.

// event is one entry of a journal.
type event struct {
	at        int64 // Unix ns; written last, so 0 means that the entry is incomplete
	offset    int64
	partition int32 // or a mark
	_         int32
}

// Marks record what a process does. They take the place of a partition in an event.
const (
	begun   = -1 - iota // the process is about to create its client
	leaving             // it is about to close the client
	left                // it has closed the client
)

const (
	eventSize   = int64(unsafe.Sizeof(event{}))
	journalSize = 6 << 20 // in events; the file is sparse
)

// journal is the writing side of the file.
type journal struct {
	events []event
	next   atomic.Int64
}

func openJournal(path string) (*journal, error) {
	events, err := mapEvents(path, syscall.PROT_READ|syscall.PROT_WRITE)
	return &journal{events: events}, err
}

func mapEvents(path string, protection int) ([]event, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if err := f.Truncate(journalSize * eventSize); err != nil {
		return nil, err
	}
	b, err := syscall.Mmap(int(f.Fd()), 0, int(journalSize*eventSize), protection, syscall.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("mapping %s: %w", path, err)
	}
	return unsafe.Slice((*event)(unsafe.Pointer(unsafe.SliceData(b))), journalSize), nil
}

// note appends one event, or drops it if the journal is full. It is safe for concurrent use.
func (j *journal) note(partition int32, offset int64) {
	n := j.next.Add(1) - 1
	if n >= journalSize {
		return
	}
	e := &j.events[n]
	e.partition, e.offset = partition, offset
	atomic.StoreInt64(&e.at, time.Now().UnixNano())
}

// reader reads the journal of another process as it grows.
type reader struct {
	events []event
	next   int64
}

func newReader(dir, name string) (*reader, string, error) {
	path := filepath.Join(dir, name)
	events, err := mapEvents(path, syscall.PROT_READ)
	return &reader{events: events}, path, err
}

// read calls each for every new event.
func (r *reader) read(each func(at time.Time, partition int32, offset int64)) {
	for r.next < journalSize {
		e := &r.events[r.next]
		at := atomic.LoadInt64(&e.at)
		if at == 0 {
			return
		}
		each(time.Unix(0, at), e.partition, e.offset)
		r.next++
	}
}

func (r *reader) close() {
	b := unsafe.Slice((*byte)(unsafe.Pointer(unsafe.SliceData(r.events))), journalSize*eventSize)
	_ = syscall.Munmap(b) // cannot fail, because b is mapped
}

package main

import "slices"

// offsets is a set of offsets, stored as the sorted bounds of half-open ranges. For example,
// {0, 7, 8, 20} holds 0 to 19 without 7.
type offsets []int64

// add adds an offset, and reports whether it is new.
func (s *offsets) add(offset int64) bool {
	bounds, _ := slices.BinarySearch(*s, offset+1) // how many are at or below offset
	if bounds%2 == 1 {
		return false
	}
	s.toggle(offset)
	s.toggle(offset + 1)
	return true
}

// toggle inserts a bound, or removes it where two ranges meet.
func (s *offsets) toggle(bound int64) {
	i, found := slices.BinarySearch(*s, bound)
	if found {
		*s = slices.Delete(*s, i, i+1)
	} else {
		*s = slices.Insert(*s, i, bound)
	}
}

// Package progress owns the record of a partition's finished work: how much of it can be recorded, and
// when it is kept or dropped. It does no I/O.
//
// Finished work is stored in several places, each a [Kind]. rules.go says what a seek, an election and a
// re-created topic do to each of them; read it first. A [Record] applies those rules for the owner of a
// partition, to its window of unfinished offsets and to what earlier owners have finished. capacity.go has
// the limits of the places that store ranges, and horizon.go keeps an owner within them.
package progress

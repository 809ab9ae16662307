// Package instant defines a reading of the clocks. It reads none itself, so that packages without
// I/O can share the type with package clock.
package instant

import "time"

// Reading is one reading of a machine's three clocks. Mono is the monotonic clock, with any origin.
// Wall is the time since the Unix epoch. Boot has any origin and keeps running while the machine is
// suspended. It is read only by Clock.Tick; otherwise it is zero, which means that it was not read.
type Reading struct{ Mono, Wall, Boot time.Duration }

// Before reports whether n is before t on every clock that both have.
func (n Reading) Before(t Reading) bool {
	return n.Mono < t.Mono && n.Wall < t.Wall && (n.Boot == 0 || t.Boot == 0 || n.Boot < t.Boot)
}

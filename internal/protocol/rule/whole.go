//go:build !marshalbreak

package rule

// Breakable reports whether this build can break rules.
const Breakable = false

// Broken always returns false in a normal build.
func Broken(Rule) bool { return false }

// Break does nothing in a normal build.
func Break(Rule) {}

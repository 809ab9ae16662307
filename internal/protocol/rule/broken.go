//go:build marshalbreak

package rule

// Breakable reports whether this build can break rules.
const Breakable = true

var broken Rule

// Broken reports whether r is the rule that was passed to Break.
func Broken(r Rule) bool { return r == broken }

// Break makes r the broken rule for the whole process.
func Break(r Rule) { broken = r }

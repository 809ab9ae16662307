// Package marshal has good links to [Worker], [*Worker], [Worker.Run], [Worker.ID], [sub.Limit],
// [context.Context] and [io.Reader.Read], and [words] in brackets. See docs/page.md#scaling,
// "Scaling" in docs/page.md, and docs/page.md §1.2.
//
// BROKEN [Gone]
// BROKEN [Worker.Stop]
// BROKEN [sub.Missing]
// BROKEN [context.Lost]
// BROKEN [unimported.Name]
//
//   - BROKEN [InAList]
package marshal

import "github.com/kafka-marshal/marshal/sub"

// Worker has links in its comments and messages.
type Worker struct {
	ID [sub.Limit]byte // BROKEN [OnAField]
}

// Run returns advice.
//
// BROKEN docs/gone.md
// BROKEN docs/page.md §1, §2
// BROKEN docs/page.md §1.3
// BROKEN docs/page.md §1, "Gone"
func (*Worker) Run() string {
	return "see docs/page.md#gone" // BROKEN
}

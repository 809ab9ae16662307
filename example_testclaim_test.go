package marshal_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/kafka-marshal/marshal"
)

// ledger stands for a database that keeps each partition's next offset and highest fencing token.
type ledger struct {
	next, token map[int32]int64
}

// assigned is an OnAssigned hook. It fences earlier owners, and continues at the stored offset.
func (l *ledger) assigned(ctx context.Context, c *marshal.Claim) error {
	if c.Token() < l.token[c.Partition] {
		return fmt.Errorf("token %d is stale", c.Token())
	}
	l.token[c.Partition] = c.Token()
	if next := l.next[c.Partition]; next > c.Start {
		return c.Progress(ctx, next)
	}
	return nil
}

func TestAssignedFencesAndSkipsAhead(t *testing.T) {
	l := &ledger{next: map[int32]int64{3: 120}, token: map[int32]int64{}}
	claim := marshal.NewTestClaim("orders", 3, 100, 7) // partition 3, offset 100, token 7
	if err := l.assigned(t.Context(), claim); err != nil {
		t.Fatal(err)
	}
	// Progress refuses to go back, which shows where the hook has left the offset.
	if claim.Progress(t.Context(), 119) == nil {
		t.Error("the hook did not skip to offset 120")
	}
	if l.assigned(t.Context(), marshal.NewTestClaim("orders", 3, 100, 6)) == nil {
		t.Error("the hook accepted an older token")
	}
}

// A test calls a hook directly, with a claim that needs no broker.
func ExampleNewTestClaim() {
	ctx := context.Background()
	l := &ledger{next: map[int32]int64{3: 120}, token: map[int32]int64{}}
	hooks := marshal.ClaimHooks{OnAssigned: l.assigned}

	claim := marshal.NewTestClaim("orders", 3, 100, 7)
	fmt.Println("new owner:", hooks.OnAssigned(ctx, claim))
	fmt.Println("former owner:", hooks.OnAssigned(ctx, marshal.NewTestClaim("orders", 3, 100, 6)))

	// Release ends the claim, and with it any work that a hook has tied to its context.
	fmt.Println("release:", claim.Release(ctx, -1))
	<-claim.Draining()
	fmt.Println(context.Cause(claim.Context()))
	// Output:
	// new owner: <nil>
	// former owner: token 6 is stale
	// release: <nil>
	// marshal: claim lost: released
}

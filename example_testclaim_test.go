package marshal_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/kafka-marshal/marshal"
)

// fence is what a highest fencing token is kept for. Tokens compare only within one group.
type fence struct {
	group, topic string
	partition    int32
}

// ledger stands for a group's connection to a database.
type ledger struct {
	group   string
	highest map[fence]int64
}

// assigned is an OnAssigned hook. It fences the partition's earlier owners.
func (l *ledger) assigned(_ context.Context, c *marshal.Claim) error {
	key := fence{l.group, c.Topic, c.Partition}
	if c.Token() < l.highest[key] {
		return fmt.Errorf("token %d is stale", c.Token())
	}
	l.highest[key] = c.Token()
	return nil
}

func TestAssignedFencesEarlierOwnersOfItsGroup(t *testing.T) {
	l := &ledger{group: "billing", highest: map[fence]int64{{"billing-v2", "orders", 3}: 900}}
	claim := marshal.NewTestClaim("orders", 3, 100, 7) // partition 3, offset 100, token 7
	if err := l.assigned(t.Context(), claim); err != nil {
		t.Fatal(err)
	}
	if l.assigned(t.Context(), marshal.NewTestClaim("orders", 3, 100, 6)) == nil {
		t.Error("the hook accepted an older token")
	}
}

// A test calls a hook directly, with a claim that needs no broker.
func ExampleNewTestClaim() {
	ctx := context.Background()
	l := &ledger{group: "billing", highest: map[fence]int64{}}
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

package problems

import (
	"fmt"
	"time"
)

// Drain describes a drain that has timed out, for an application that commits its own messages.
type Drain struct {
	Timeout  time.Duration // the consumer's DrainTimeout
	CutShort bool          // the time limit of Terminate or Close came first
	Manual   bool          // the claim is manual, so the application cannot set its DrainTimeout
	HasClaim bool          // the application has the Claim, so it can see a drain begin
	HasHooks bool          // it has ClaimHooks, so it can get the Claim
}

// Advice says what the application can do about the timeout.
func (d Drain) Advice() string {
	const commitEarly = "commit buffered messages when Claim.Draining is closed"
	if d.Manual {
		return "to avoid the wait, " + commitEarly
	}
	longer := fmt.Sprintf("raise DrainTimeout (now %v)", d.Timeout)
	if d.CutShort {
		longer = fmt.Sprintf("call Close with enough time for DrainTimeout (%v)", d.Timeout)
	}
	otherwise := "look for a read loop that has stopped, or a late or missing Commit"
	if d.HasClaim {
		otherwise = commitEarly
	} else if d.HasHooks {
		otherwise = "keep the Claim that OnAssigned gets, and " + commitEarly
	}
	return "if they were still being processed, " + longer + "; otherwise " + otherwise
}

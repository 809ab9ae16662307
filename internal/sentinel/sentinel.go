// Package sentinel holds the errors that the root package shares with internal packages, which
// cannot import it.
package sentinel

import (
	"errors"
	"fmt"
)

// The root package exports these under the same names, and documents them.
var (
	ErrClaimLost     = errors.New("marshal: claim lost")
	ErrHandlerFailed = errors.New("handler failed")
	ErrMemberTooOld  = errors.New("too old to obey")
	ErrSkipped       = errors.New("marshal: an operator skipped the message")
	ErrStalled       = errors.New("marshal: message processing has stalled")
	ErrSuspended     = errors.New("marshal: delivery is suspended")
	ErrTerminated    = errors.New("marshal: terminated")
	ErrUpgradeNeeded = errors.New("marshal: the group uses a newer version of the protocol; upgrade this process")
)

// Applications can match these only as ErrClaimLost.
var (
	// ErrReleased ends a claim that was released on purpose.
	ErrReleased = fmt.Errorf("%w: released", ErrClaimLost)
	// ErrDrainTimeout ends a claim that was released with messages in flight.
	ErrDrainTimeout = fmt.Errorf("%w after DrainTimeout expired", ErrReleased)
)

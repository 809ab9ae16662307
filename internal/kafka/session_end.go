package kafka

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// endSessionTimeout limits the attempt to end a fetch session, and so how long it can delay Close.
const endSessionTimeout = time.Second

// endSession asks a broker, in the background, to drop a fetch session. An ID of 0 means none.
//
// A session outlives its connection, and takes one of the broker's 1,000 slots until another client
// evicts it. The request may use any connection, which matters because the session's own is usually
// in a long poll. A failure is ignored, and a broker that is unreachable is not asked.
func (p *pool) endSession(id int32) {
	if id == 0 || p.reachability() == unreachable {
		return
	}
	c := p.client
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closing {
		return
	}
	c.endingSessions.Go(func() {
		ctx, cancel := context.WithTimeout(p.stay.ctx, endSessionTimeout)
		defer cancel()
		n, err := p.acquire(ctx, need{})
		if err != nil {
			return
		}
		req := kmsg.NewPtrFetchRequest()
		req.SessionID, req.SessionEpoch = id, -1
		_, _ = (&request{msg: req, lo: firstFetchWithSessions, hi: lastFetchByName}).attempt(ctx, n, endSessionTimeout)
	})
}

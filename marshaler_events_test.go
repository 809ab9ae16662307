package marshal

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestLeaseExpiryMessageSuspectsABrokerOnlyIfTheCauseIsUnknown(t *testing.T) {
	explain := func(err error, ttl time.Duration) string { return explainSuspension(err, "log", "g", ttl) }
	assert.Regexp(t, fmt.Sprintf(`^; no heartbeat .* log/%d .* 10s lease.* may be down.*follower.*WithLease, up to 30s`, lease.ShardOf("g")), explain(nil, 10*time.Second))
	assert.Regexp(t, `^: context deadline exceeded; no heartbeat`, explain(context.DeadlineExceeded, 10*time.Second))
	assert.Contains(t, explain(nil, lease.MaxTTL), "allows no longer lease")
	for _, known := range []error{kafka.ErrAuthentication, kafka.ErrAuthorization} {
		assert.Equal(t, ": write: "+known.Error(), explain(fmt.Errorf("write: %w", known), 10*time.Second))
	}
}

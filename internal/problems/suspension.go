package problems

import (
	"errors"
	"fmt"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// ExplainSuspension returns the end of the log line about an expired lease. err is the current error in
// writing or reading the group's coordination partition, if any. A worker cannot tell a dead follower
// from a slow leader or its own pause, so the text offers them as possibilities.
func ExplainSuspension(err error, topic, group string, ttl time.Duration) string {
	var text string
	if err != nil {
		text = ": " + err.Error()
	}
	if errors.Is(err, kafka.ErrAuthentication) || kafka.Unauthorized(err) {
		return text // the cause is known, and no lease outlasts it
	}
	if errors.Is(err, sarama.ErrNotEnoughReplicas) || errors.Is(err, sarama.ErrNotEnoughReplicasAfterAppend) {
		return text + fmt.Sprintf("; %s/%d has fewer replicas in sync than min.insync.replicas, so Kafka refuses the heartbeats "+
			"until another replica has caught up", topic, lease.ShardOf(group))
	}
	advice := fmt.Sprintf("A longer lease (WithLease, up to %v) can outlast that", lease.MaxTTL)
	if ttl >= lease.MaxTTL {
		advice = "WithLease allows no longer lease"
	}
	return text + fmt.Sprintf("; no heartbeat came back from %s/%d to renew the %v lease. Unless this worker was paused or cut off, "+
		"a broker with a replica of that partition may be down or slow: even a dead follower holds up writes until Kafka notices. %s",
		topic, lease.ShardOf(group), ttl, advice)
}

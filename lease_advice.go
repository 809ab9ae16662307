package marshal

import (
	"errors"
	"fmt"
	"runtime"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// explainSuspension returns the end of the log line about an expired lease. err is the current error in
// writing or reading the group's coordination partition, if any. A worker cannot tell a dead follower
// from a slow leader or its own pause, so the text offers them as possibilities.
func explainSuspension(err error, topic, group string, ttl time.Duration) string {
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
	advice := fmt.Sprintf("A longer lease can outlast that (use WithLease, up to %v)", lease.MaxTTL)
	if ttl >= lease.MaxTTL {
		advice = "Marshal allows no longer lease"
	}
	return text + fmt.Sprintf("; no heartbeat came back from %s/%d to renew the %v lease. Unless this worker was paused or cut off, "+
		"a broker with a replica of that partition may be down or slow: even a dead follower holds up writes until Kafka notices. %s",
		topic, lease.ShardOf(group), ttl, advice)
}

// starvation returns a remark for a log line about a missed deadline if far more goroutines are
// runnable than there are CPUs, and otherwise "".
func starvation() string {
	if n, cpus := clock.Runnable(), runtime.GOMAXPROCS(0); n > 16*cpus {
		return fmt.Sprintf("; the cause may be CPU starvation: %d tasks are waiting in Go's run queues, and GOMAXPROCS is %d", n, cpus)
	}
	return ""
}

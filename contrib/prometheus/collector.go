// Package marshalprom exports a Marshal consumer's metrics to Prometheus:
//
//	func registerMetrics(c *marshal.Consumer) {
//		prometheus.MustRegister(marshalprom.NewCollector(c))
//	}
//
// A scrape makes no request to Kafka. alerts.yml in this directory has example alert rules.
package marshalprom

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kafka-marshal/marshal"
	shared "github.com/kafka-marshal/marshal/internal/collector"
)

// An Option configures [NewCollector].
type Option func(*collector)

// WithMaxPartitions limits each marshal_partition_* metric to its first n series, in topic and
// partition order; 0 or less turns them off. The other metrics always cover every partition.
// Defaults to 256.
func WithMaxPartitions(n int) Option { return func(c *collector) { c.maxPartitions = max(n, 0) } }

// collector wraps the collector that "marshal forward" also uses.
type collector struct {
	prometheus.Collector
	maxPartitions int
}

// NewCollector returns a collector for one consumer. Its series have the labels group, client and
// consumer (the topics or the TopicPattern), so several consumers can share a registry. If those
// are all equal, as they may be on two clusters, add a label with [prometheus.WrapRegistererWith].
//
// In a group with more than 1,000 partitions, the values can be one second old.
//
// The collector counts events until the consumer is terminated. Unregister it before registering
// one for a replacement.
func NewCollector(consumer *marshal.Consumer, options ...Option) prometheus.Collector {
	c := &collector{maxPartitions: shared.DefaultMaxPartitions}
	for _, option := range options {
		option(c)
	}
	c.Collector = shared.New(consumer, c.maxPartitions)
	return c
}

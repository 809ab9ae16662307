package testutil

import (
	"fmt"
)

// CreateTopic creates a topic. configs holds topic settings such as "retention.ms", and may be nil.
// Like a real broker, CreateTopic rejects unknown settings and invalid values.
func (c *Cluster) CreateTopic(name string, partitions int32, configs map[string]string) error {
	c.mustBeReal()
	if c.closed.Load() {
		return ErrClosed
	}
	for _, k := range sortedKeys(configs) {
		if err := checkConfig(k, configs[k]); err != nil {
			return fmt.Errorf("create topic %s: %w", name, err)
		}
	}
	if err := c.k.CreateTopic(name, partitions, configs); err != nil {
		return fmt.Errorf("create topic %s: %w", name, err)
	}
	return nil
}

// DeleteTopic deletes a topic with its records and committed offsets.
func (c *Cluster) DeleteTopic(name string) error {
	c.mustBeReal()
	if c.closed.Load() {
		return ErrClosed
	}
	if err := c.k.DeleteTopic(name); err != nil {
		return fmt.Errorf("delete topic %s: %w", name, err)
	}
	return nil
}

// RecreateTopic deletes a topic and creates it again. The new topic has a new topic ID, and its
// offsets start at 0.
func (c *Cluster) RecreateTopic(name string, partitions int32, configs map[string]string) error {
	if err := c.DeleteTopic(name); err != nil {
		return err
	}
	return c.CreateTopic(name, partitions, configs)
}

// DeleteRecords deletes a partition's records below offset, which becomes its log start offset. An
// offset of -1 deletes all of the partition's records.
func (c *Cluster) DeleteRecords(topic string, partition int32, offset int64) error {
	c.mustBeReal()
	if c.closed.Load() {
		return ErrClosed
	}
	if err := c.k.DeleteRecords(topic, partition, offset); err != nil {
		return fmt.Errorf("delete records of %s/%d below %d: %w", topic, partition, offset, err)
	}
	return nil
}

// Offsets returns a partition's log start offset and the offset that its next record will get.
func (c *Cluster) Offsets(topic string, partition int32) (first, next int64, err error) {
	c.mustBeReal()
	if c.closed.Load() {
		return 0, 0, ErrClosed
	}
	p := c.k.PartitionInfo(topic, partition)
	if p == nil {
		return 0, 0, fmt.Errorf("offsets of %s/%d: no such partition", topic, partition)
	}
	return p.LogStartOffset, p.HighWatermark, nil
}

// Committed returns the offset and metadata that a group has committed to Kafka. The offset is -1
// if there is none.
func (c *Cluster) Committed(group, topic string, partition int32) (offset int64, metadata string, err error) {
	c.mustBeReal()
	if c.closed.Load() {
		return -1, "", ErrClosed
	}
	if g := c.k.GroupInfo(group); g != nil {
		if k, ok := g.Commits[topic][partition]; ok {
			return k.Offset, k.Metadata, nil
		}
	}
	return -1, "", nil
}

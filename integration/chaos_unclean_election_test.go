//go:build integration && chaos

package integration

import (
	"fmt"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/testutil"
)

const coordinationTopic = "__marshal"

// loseCoordinationRecords makes the brokers lose acknowledged records of the coordination topic. It
// moves the topic to two brokers and kills the second, so that the first takes writes alone. It then
// kills the first, and forces an unclean election of the second. The topic's own settings still forbid
// unclean elections.
func (c *chaos) loseCoordinationRecords() {
	order := c.rng.Perm(3)
	first, second := int32(order[0]+1), int32(order[1]+1)
	n := c.partitions(coordinationTopic)
	c.setConfig("min.insync.replicas", "1")
	c.replicas(first, second)
	c.inSync(first, second)
	from := testutil.Now()
	kafkaScript(c.t, "kill", fmt.Sprint(second))
	c.inSync(first)
	kept := c.written() // the most records that can survive the election; counted now, because workers append more right after it
	c.replace(c.kill)   // the coordination records that reassign the killed worker's partitions will be lost
	c.sleep(c.between(time.Second, 4*time.Second))
	lost := c.written() - kept
	kafkaScript(c.t, "kill", fmt.Sprint(first))
	kafkaScript(c.t, "up", fmt.Sprint(second))
	elected := testutil.Now() // the topic has no leader until the election
	c.electUnclean(coordinationTopic, n, second)
	c.t.Logf("broker %d leads the coordination topic after %d: at least %d records are lost", second, first, lost)
	assert.Positive(c.t, lost, "the election should lose some records")
	c.losses = append(c.losses, testutil.Loss{From: from, Elected: elected}) // injectRandomFault sets To after the recovery
	kafkaScript(c.t, "up", fmt.Sprint(first))
	c.replicas(first, second, int32(order[2]+1))
	c.inSync(1, 2, 3)
	c.setConfig("min.insync.replicas", "2")
}

// written counts the records of the coordination topic.
func (c *chaos) written() (n int64) {
	c.retryAdmin("the end offsets of the coordination topic", func(client sarama.Client, _ sarama.ClusterAdmin) error {
		partitions, err := client.Partitions(coordinationTopic)
		n = 0
		for _, p := range partitions {
			var end int64
			if end, err = client.GetOffset(coordinationTopic, p, sarama.OffsetNewest); err != nil {
				break
			}
			n += end
		}
		return err
	})
	return n
}

// replicas reassigns all partitions of the coordination topic to the given brokers.
func (c *chaos) replicas(brokers ...int32) {
	assignment := make([][]int32, c.partitions(coordinationTopic))
	for p := range assignment {
		assignment[p] = brokers
	}
	c.retryAdmin("the reassignment of the coordination topic", func(_ sarama.Client, admin sarama.ClusterAdmin) error {
		return admin.AlterPartitionReassignments(coordinationTopic, assignment)
	})
}

// inSync waits until exactly these brokers are the in-sync replicas of the coordination topic.
func (c *chaos) inSync(brokers ...int32) { c.awaitInSync(coordinationTopic, brokers...) }

func (c *chaos) setConfig(name, value string) {
	entry := map[string]sarama.IncrementalAlterConfigsEntry{name: {Operation: sarama.IncrementalAlterConfigsOperationSet, Value: &value}}
	c.retryAdmin("the change of "+name, func(_ sarama.Client, admin sarama.ClusterAdmin) error {
		return admin.IncrementalAlterConfig(sarama.TopicResource, coordinationTopic, entry, false)
	})
}

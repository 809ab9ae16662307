package kafka

import (
	"reflect"
	"slices"

	"github.com/IBM/sarama"
)

// IgnoredSettings lists the consumer and producer settings of c that differ from sarama's defaults and
// have no effect in Marshal, each with its replacement. c may be nil.
func IgnoredSettings(c *sarama.Config) []string {
	if c == nil {
		return nil
	}
	var ignored []string
	in := func(section string) settingCheck {
		return func(changed bool, name, advice string) {
			if changed {
				ignored = append(ignored, section+"."+name+" ("+advice+")")
			}
		}
	}
	checkConsumerSettings(c, in("Consumer"))
	checkProducerSettings(c, in("Producer"))
	return ignored
}

// settingCheck notes a setting if it was changed.
type settingCheck func(changed bool, name, advice string)

func checkConsumerSettings(c *sarama.Config, check settingCheck) {
	got, std := &c.Consumer, &sarama.NewConfig().Consumer
	const use = "use ConsumerOptions."
	check(got.Offsets.Initial != std.Offsets.Initial, "Offsets.Initial", use+"StartOffset")
	check(got.Offsets.AutoCommit != std.Offsets.AutoCommit, "Offsets.AutoCommit", use+"CommitInterval")
	check(got.Offsets.Retention != std.Offsets.Retention, "Offsets.Retention", "the broker's retention applies")
	check(got.Offsets.Retry != std.Offsets.Retry, "Offsets.Retry", "commits are always retried")
	check(got.Fetch != std.Fetch, "Fetch", use+"MinBytes, MaxBytes and MaxBatchBytes")
	check(got.MaxWaitTime != std.MaxWaitTime, "MaxWaitTime", use+"MaxWait")
	check(got.MaxProcessingTime != std.MaxProcessingTime, "MaxProcessingTime", "see ConsumerOptions.StallTimeout")
	check(got.Retry.Backoff != std.Retry.Backoff || got.Retry.BackoffFunc != nil || got.Retry.Max != std.Retry.Max,
		"Retry", use+"RetryBackoffMin and RetryBackoffMax")
	check(len(slices.DeleteFunc(slices.Clone(got.Interceptors), IsFileSettings)) > 0, "Interceptors", "call them from the handler")
	check(got.Group.Session != std.Group.Session, "Group.Session.Timeout", "use WithLease")
	check(got.Group.Heartbeat != std.Group.Heartbeat, "Group.Heartbeat.Interval", "use WithLease")
	check(got.Group.Rebalance.Timeout != std.Group.Rebalance.Timeout, "Group.Rebalance.Timeout", use+"DrainTimeout")
	strategies := got.Group.Rebalance.GroupStrategies
	check(len(strategies) != 1 || strategies[0] == nil || strategies[0].Name() != sarama.RangeBalanceStrategyName,
		"Group.Rebalance.GroupStrategies", "see ConsumerOptions.Weight and MaximumClaims")
	check(got.Group.InstanceId != "", "Group.InstanceId", "use a stable client ID and RunOptions.KeepPartitions")
	check(got.Group.ResetInvalidOffsets != std.Group.ResetInvalidOffsets, "Group.ResetInvalidOffsets", use+"OnOutOfRange")
}

// checkProducerSettings passes over values that ask for what Marshal does anyway, and over Return, which
// the application's own producer needs if it shares the configuration.
func checkProducerSettings(c *sarama.Config, check settingCheck) {
	got, std := &c.Producer, &sarama.NewConfig().Producer
	check(got.Partitioner != nil && !samePartitioner(got.Partitioner, std.Partitioner) && !samePartitioner(got.Partitioner, sarama.NewMurmur2Partitioner),
		"Partitioner", "set RunOptions.Partitioner, or outputs are partitioned as in Java")
	check(got.RequiredAcks != std.RequiredAcks && got.RequiredAcks != sarama.WaitForAll, "RequiredAcks", "writes always wait for all in-sync replicas")
	check(got.MaxMessageBytes != std.MaxMessageBytes, "MaxMessageBytes", "the topic's max.message.bytes applies")
	check(len(got.TopicMaxMessageBytes) > 0, "TopicMaxMessageBytes", "the topic's max.message.bytes applies")
	check(got.Timeout != std.Timeout, "Timeout", "writes are retried until they succeed")
	check(got.Flush != std.Flush, "Flush", "outputs are batched automatically")
	retry := &got.Retry
	check(retry.Max != std.Retry.Max || retry.Backoff != std.Retry.Backoff || retry.BackoffFunc != nil, "Retry", "writes are retried until they succeed")
	check(retry.MaxBufferLength != 0, "Retry.MaxBufferLength", "use ConsumerOptions.MaxInFlight")
	check(retry.MaxBufferBytes != 0, "Retry.MaxBufferBytes", "use ConsumerOptions.MaxBufferedBytes")
	txn, stdTxn := &got.Transaction, &std.Transaction
	check(txn.ID != "", "Transaction.ID", "use ConsumerOptions.ExactlyOnce, which chooses its own IDs")
	check(txn.Timeout != stdTxn.Timeout, "Transaction.Timeout", "ConsumerOptions.ExactlyOnce chooses its own timeouts")
	check(txn.Retry.Max != stdTxn.Retry.Max || txn.Retry.Backoff != stdTxn.Retry.Backoff || txn.Retry.BackoffFunc != nil,
		"Transaction.Retry", "transactions are retried until they succeed")
	check(len(got.Interceptors) > 0, "Interceptors", "call them before Emit")
}

// samePartitioner compares the code of two constructors, which identifies those that are not closures.
func samePartitioner(a, b sarama.PartitionerConstructor) bool {
	return reflect.ValueOf(a).Pointer() == reflect.ValueOf(b).Pointer()
}

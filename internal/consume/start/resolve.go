package start

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/IBM/sarama"
	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/consume/groupoffsets"
	"github.com/kafka-marshal/marshal/internal/consume/offsetrules"
	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// startAll starts the claimed partitions that have not started.
func (c *Starter) startAll(ctx context.Context) error {
	starts, unknown := c.pendingStarts()
	var err error
	if unknown {
		err = errors.New("a claimed partition is missing from the topic metadata")
		c.config.Host.RefreshMetadata()
	}
	c.consultWorld(starts)
	if c.config.ExactlyOnce {
		var unloaded error
		starts, unloaded = c.loadCheckpoints(ctx, starts)
		err = errors.Join(err, unloaded)
	}
	var rest []*start
	asked := map[string]error{}
	for _, s := range starts {
		switch {
		case s.certain:
			c.begin(s) // unless the starter was faster
		case s.recreated && c.confirm(ctx, s, asked) != nil:
			c.config.Host.RefreshMetadata()
		default:
			rest = append(rest, s)
		}
	}
	for _, unserved := range asked {
		err = errors.Join(err, unserved)
	}
	if len(rest) == 0 {
		c.setStandby(nil)
		return err
	}
	return errors.Join(err, c.startFromKafka(ctx, rest))
}

// startFromKafka asks the group's coordinator about partitions, and does what offsetrules.Decide
// says.
func (c *Starter) startFromKafka(ctx context.Context, starts []*start) error {
	partitions := make([]kafka.Committed, len(starts))
	for i, s := range starts {
		partitions[i] = kafka.Committed{Topic: s.Key.Topic, Partition: s.Key.Partition}
		if s.next == lease.NoProgress { // startFresh will probably ask its leader
			c.config.Client.PrepareLeader(s.Key.Topic, s.Key.Partition, 1)
		}
	}
	g, err := c.config.Store.DescribeStableGroup(ctx, partitions)
	if err != nil {
		c.reportUnauthorized(starts, err)
		return fmt.Errorf("committed offsets: %w", err)
	}
	c.overlookPending(ctx, starts, g)
	var failed problems.PartitionErrors
	var resumed, fresh, rejected []*start
	standby := map[string]string{}
	restarting := map[Claim]bool{} // by a Seek; none of their partitions starts before that
	for i, s := range starts {
		stored := &g.Committed[i]
		members, name := g.ConsumersOf(stored.Topic)
		facts := c.factsOf(s, stored, members)
		// A pending offset is no problem while the consumer group that commits it is still running.
		if stored.Err != nil && !(errors.Is(stored.Err, kafka.ErrUnstable) && facts.StandsBy()) {
			c.reportUnauthorized(starts[i:i+1], stored.Err)
			failed.Add(stored.Topic, stored.Partition, stored.Err)
			continue
		}
		if s.rejected && !facts.StandsBy() {
			rejected = append(rejected, s)
			continue
		}
		decision := offsetrules.Decide(facts)
		if s.checkpoint != nil && decision.Action == offsetrules.UsePolicy {
			decision.Action, decision.Offset = offsetrules.Resume, s.checkpoint.Next
		}
		s.stray, s.warning = groupoffsets.StrayOf(stored, facts.Origin, members), startWarning(facts, decision)
		if s.displaced && s.warning == "" {
			s.warning = "a late record for a deleted topic of the same name had replaced the group's offset"
		}
		switch decision.Action {
		case offsetrules.StandBy:
			standby[stored.Topic] = name
		case offsetrules.Adopt:
			restarting[s.Claim] = true
			c.adopt(s, decision.Offset)
		case offsetrules.UsePolicy:
			fresh = append(fresh, s)
		case offsetrules.Resume:
			if s.withoutID && stored.Reached == 0 { // Kafka deletes its copy with the topic, so ours may be a deleted topic's epoch
				s.reached = 0
			}
			s.next, s.reached = decision.Offset, max(s.reached, decision.LeaderEpoch+1)
			resumed = append(resumed, s)
		}
	}
	c.setStandby(standby)
	restarts := func(s *start) bool { return restarting[s.Claim] }
	return errors.Join(failed.Wrap("committed offset of"),
		c.resumeAll(ctx, slices.DeleteFunc(resumed, restarts)), c.startFresh(ctx, slices.DeleteFunc(fresh, restarts)),
		c.reinstate(ctx, slices.DeleteFunc(rejected, restarts)))
}

func (c *Starter) factsOf(s *start, stored *kafka.Committed, members offsetrules.Members) offsetrules.Facts {
	facts := offsetrules.Facts{
		Progress: s.next, Sought: s.Sought, Incumbent: s.incumbent || c.consumed[stored.Topic], Orphaned: s.orphaned, Stray: s.stray,
		Origin: c.originOf(s, stored), Committed: stored.Offset, LeaderEpoch: stored.Reached - 1,
		Members: members, HasRanges: s.hasRanges, AtEnd: c.startTime(s) == sarama.OffsetNewest,
	}
	if s.checkpoint != nil {
		facts.CheckpointEnd = s.checkpoint.End()
	}
	return facts
}

// overlookPending puts the last committed offset into g for each partition whose pending offset would be
// ignored anyway. A stray client's open transaction thus delays no takeover and no seek.
func (c *Starter) overlookPending(ctx context.Context, starts []*start, g groupoffsets.KafkaGroup) {
	var indexes []int
	var last []kafka.Committed
	for i, s := range starts {
		stored := &g.Committed[i]
		if !errors.Is(stored.Err, kafka.ErrUnstable) {
			continue
		}
		if members, _ := g.ConsumersOf(stored.Topic); c.factsOf(s, stored, members).KeepsProgress() {
			indexes, last = append(indexes, i), append(last, kafka.Committed{Topic: stored.Topic, Partition: stored.Partition})
		}
	}
	if len(last) == 0 {
		return
	}
	_ = c.config.Store.Fetch(ctx, last) // each offset has its own error
	for n, i := range indexes {
		g.Committed[i] = last[n]
	}
}

// startWarning explains a start that an operator may not expect, or returns "".
func startWarning(f offsetrules.Facts, decision offsetrules.Start) string {
	switch {
	case decision.Ignored && f.Members == offsetrules.NoMembers && f.Stray != nil && !f.Stray.Member && f.Stray.Offset == f.Committed:
		// No other client was seen. A broker that refuses Marshal's commits keeps any offset for ever.
		return fmt.Sprintf("ignoring Kafka's offset %d, which an earlier owner could not overwrite; "+
			"use `marshal seek` if the group should start there", f.Committed)
	case decision.Ignored:
		return fmt.Sprintf("ignoring offset %d, which another client committed under this group id; "+
			"use `marshal seek` if the group should start there", f.Committed)
	case f.Origin == offsetrules.DeletedTopic && decision.Action == offsetrules.UsePolicy:
		return fmt.Sprintf("ignoring offset %d, which was committed for another topic ID: the topic was re-created", f.Committed)
	case f.Origin == offsetrules.Mirrored && f.Progress == lease.NoProgress:
		return "this offset was mirrored from another cluster; its fencing tokens are unrelated to this cluster's"
	}
	return ""
}

// reportUnauthorized passes a missing ACL on to the partitions' readers. Other errors are only
// retried.
func (c *Starter) reportUnauthorized(starts []*start, err error) {
	if !kafka.Unauthorized(err) {
		return
	}
	for _, s := range starts {
		s.Claim.Fail(s.Key.Partition, s.next, err)
	}
}

// adopt applies an offset that was reset in Kafka. The Seek restarts the claim under a new epoch.
func (c *Starter) adopt(s *start, offset int64) {
	if s.checkpoint != nil {
		s.next = max(s.next, s.checkpoint.Next)
	}
	effect := fmt.Sprintf("%d messages are skipped", offset-s.next)
	if offset < s.next {
		effect = fmt.Sprintf("%d messages are repeated", s.next-offset)
	} else if offset == s.next {
		effect = "finished messages after it are redelivered"
	}
	if s.Claim.Seek(s.Key.Partition, s.TopicID, offset) {
		c.offsetChanged(s, offset,
			fmt.Sprintf("the Kafka offset of %s/%d was set from outside to %d, and the group was at %d: %s", s.Key.Topic, s.Key.Partition, offset, s.next, effect))
	}
}

// resumeAll starts partitions at known offsets. Another client's commit is first overwritten, or
// recorded if Kafka refuses that, so that the next owner does not take it for a reset.
func (c *Starter) resumeAll(ctx context.Context, starts []*start) error {
	var contested []*start
	var commits []groupoffsets.Offset
	for _, s := range starts {
		if s.stray == nil {
			c.beginResolved(s)
			continue
		}
		contested = append(contested, s)
		commits = append(commits, groupoffsets.Offset{Stray: s.stray, Committed: kafka.Committed{
			Topic: s.Key.Topic, Partition: s.Key.Partition, Offset: s.next, Reached: s.reached, Metadata: c.config.Store.Metadata(s.TopicID, s.commitToken),
		}})
	}
	_ = c.config.Store.Commit(ctx, commits) // each commit has its own error
	var failed problems.PartitionErrors
	for i, s := range contested {
		if err := commits[i].Err; err != nil && !errors.Is(err, kafka.ErrUnknownMember) {
			c.reportUnauthorized(contested[i:i+1], err)
			failed.Add(s.Key.Topic, s.Key.Partition, err)
		} else {
			c.beginResolved(s)
		}
	}
	return failed.Wrap("overwriting the Kafka offset of")
}

// beginResolved starts a partition for the resolver. From then on this consumer does not stand by
// for a consumer group on the topic, and neither do the other members.
func (c *Starter) beginResolved(s *start) {
	topic := s.Key.Topic
	if s.warning != "" {
		c.offsetChanged(s, s.next, fmt.Sprintf("starting %s/%d at offset %d: %s", topic, s.Key.Partition, s.next, s.warning))
	}
	if !c.consumed[topic] && !s.incumbent {
		c.config.Store.Group.Update(func(*lease.World, *extension.State, bool) []lease.Directive {
			return []lease.Directive{extension.StartConsuming(topic)}
		})
	}
	c.consumed[topic] = true
	c.begin(s)
}

// startFresh starts partitions that have no committed offset where StartOffset says.
func (c *Starter) startFresh(ctx context.Context, starts []*start) error {
	if len(starts) == 0 {
		return nil
	}
	queries := make([]kafka.OffsetQuery, len(starts))
	for i, s := range starts {
		queries[i] = kafka.OffsetQuery{Topic: s.Key.Topic, Partition: s.Key.Partition, At: c.startTime(s), ReadCommitted: c.config.ReadCommitted}
	}
	var failed problems.PartitionErrors
	usual, recreated, added := map[string][]int32{}, map[string][]int32{}, map[string][]int32{}
	for i, result := range c.config.Client.OffsetsOrEnd(ctx, queries) {
		s := starts[i]
		if result.Err != nil {
			c.reportUnauthorized(starts[i:i+1], result.Err)
			failed.Add(s.Key.Topic, s.Key.Partition, result.Err)
			continue
		}
		s.next, s.unrecorded = result.Offset, true
		c.beginResolved(s)
		switch topic := s.Key.Topic; {
		case c.config.StartEarliest || queries[i].At != sarama.OffsetOldest:
			usual[topic] = append(usual[topic], s.Key.Partition)
		case s.recreated:
			recreated[topic] = append(recreated[topic], s.Key.Partition)
		default:
			added[topic] = append(added[topic], s.Key.Partition)
		}
	}
	const oldest = "starting at the oldest record and not at StartOffset, because "
	c.logFreshStarts(logrus.InfoLevel, usual, "starting at StartOffset")
	c.logFreshStarts(logrus.InfoLevel, added, oldest+"these partitions are newer than the group")
	c.logFreshStarts(logrus.WarnLevel, recreated, oldest+"the topic was re-created; use `marshal seek` to start later")
	return failed.Wrap("offset of")
}

// logFreshStarts logs where partitions without an offset start. A group whose offsets have all
// expired looks the same as a new one.
func (c *Starter) logFreshStarts(level logrus.Level, byTopic map[string][]int32, where string) {
	if len(byTopic) > 0 {
		c.config.Reporter.Log(level, "no committed offset for "+problems.PartitionNames(byTopic)+"; "+where)
	}
}

func (c *Starter) offsetChanged(s *start, offset int64, text string) {
	c.config.Reporter.Emit(logrus.WarnLevel, event.Event{
		Kind: event.OffsetChanged, Topic: s.Key.Topic, Partition: s.Key.Partition, Offset: offset, Token: s.Token, Text: text,
	})
}

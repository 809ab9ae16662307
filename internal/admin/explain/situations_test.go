package explain

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// published makes the owner of both partitions report conditions that have lasted a minute.
func published(conditions ...extension.Condition) func(*groupBuilder) {
	return func(s *groupBuilder) { s.Publish(s.Owner(), conditions...) }
}

// reporting is like published, for a partition that is late.
func reporting(kind extension.ConditionKind, reason string, others ...extension.Condition) func(*groupBuilder) {
	return func(s *groupBuilder) {
		s.Late = true
		published(append([]extension.Condition{{Kind: kind, Reason: reason, Attempts: 3}}, others...)...)(s)
	}
}

// remarking is like published, and adds what the owner says about its application.
func remarking(kind extension.RemarkKind, conditions ...extension.Condition) func(*groupBuilder) {
	return func(s *groupBuilder) {
		remark := extension.Remark{Kind: kind, Key: second, Offset: 18, Uncommitted: 5, Since: s.Now.Add(-40 * time.Second)}
		published(append(conditions, remark.Condition())...)(s)
	}
}

func inSecond(c extension.Condition) extension.Condition { c.Key = second; return c }

func ofBatch(c extension.Condition) extension.Condition { c.Batch = true; return c }

const anError = "the handler failed with an error"

func failing(n int, cause extension.Cause, others extension.Successes) extension.Condition {
	return extension.Condition{Kind: extension.ConditionRetrying, Attempts: 3, Failing: n, Cause: cause, Successes: others, Reason: anError}
}

func hanging(n int, cause extension.Cause, d extension.Detail) extension.Condition {
	return extension.Condition{Kind: extension.ConditionStalled, Count: n, Cause: cause, Detail: d, Reason: extension.ReasonHandlerRunning}
}

func givenUp(n int, d extension.Detail) extension.Condition {
	return extension.Condition{Kind: extension.ConditionBlocked, Failing: n, Detail: d, Reason: anError + "; neither DeadLetterTopic nor OnDeadLetter is set"}
}

func deadLettering(percent int, d extension.Detail) extension.Condition {
	return extension.Condition{Kind: extension.ConditionDeadLettering, Percent: percent, PerHour: 1200, Detail: d, Reason: anError}
}

func waiting(cause extension.Cause, d extension.Detail, reason string) extension.Condition {
	return extension.Condition{Kind: extension.ConditionThrottled, Cause: cause, Detail: d, Reason: reason}
}

// situation is a state of a group, with the problems that an operator must see for it. Those problems
// cover the members, the first partition, and the second partition if it has a condition.
type situation struct {
	name  string
	build func(*groupBuilder)
	want  string // for each problem, a line with "severity code: text", and one each for its advice and command
}

func situations() []situation {
	const none, unproven, among = extension.CauseNone, extension.CauseUnproven, extension.SuccessesAmong
	plain, entire := lease.Interest{}, lease.Interest{Whole: true}
	uncommitted := extension.Condition{Kind: extension.ConditionStalled, Cause: extension.CauseOutage, Reason: extension.ReasonUncommitted}
	unwritten := extension.Condition{
		Kind: extension.ConditionBlocked, Cause: extension.CauseOutput, Failing: 1, Reason: "the topic of an output is missing (topic bills)",
	}
	return []situation{
		{"healthy", func(s *groupBuilder) { s.Owner() }, ``},
		{"restart after a crash", func(s *groupBuilder) { s.Owner(); s.Wait(3); s.Join("a", plain) }, `
			warning awaiting_lease: a has restarted, but the lease of its previous process lasts another 7s
			Wait. A clean shutdown avoids this delay. Without FastReclaim, it lasts until that lease expires.`},
		{"duplicate client ID", func(s *groupBuilder) { a := s.Owner(); s.Join("a", plain); s.Heartbeat(a, 0) }, `
			error duplicate_client: two processes use the client ID a, on host and host
			Give each process its own client ID.`},
		{"member blocked by mixed claims", func(s *groupBuilder) { s.Owner(); s.Join("b", lease.Interest{Whole: true}) }, `
			error mixed_claims: b claims orders as a whole and a by partition, so one blocks the other
			Use the same ClaimEntireTopic in the whole group.`},
		{"partition blocked by mixed claims", func(s *groupBuilder) { s.Join("a", lease.Interest{Whole: true}, second) }, `
			error mixed_claims: a claims orders as a whole and a by partition, so one blocks the other
			Use the same ClaimEntireTopic in the whole group.`},
		{"spare member", func(s *groupBuilder) { s.Join("a", plain, first); s.Join("b", plain, second); s.Join("c", plain) }, `
			info idle_member: c owns nothing: there are more members than partitions
			It takes over when another member stops. If a has stopped and stays silent, its lease expires in 10s.`},
		{"greedy peer", func(s *groupBuilder) { s.Join("a", lease.Interest{Greedy: true}, first, second); s.Join("b", plain) }, `
			info idle_member: b owns nothing: members with GreedyClaims keep the partitions of orders
			Turn GreedyClaims off if the members should share the topic.`},
		{"maximum", func(s *groupBuilder) { s.Join("a", lease.Interest{Max: 1}, second) }, `
			error maximum_claims: no owner: every subscriber is at MaximumClaims
			Start another worker, or raise MaximumClaims.`},
		{"released after a stall", func(s *groupBuilder) {
			a := s.Join("a", lease.Interest{Max: 1}, first, second)
			s.Write(a, lease.Record{Kind: lease.KindRelease, Release: lease.Release{Unfit: true, Keys: []lease.ReleasedKey{{Key: first, Epoch: 1}}}})
		}, `
			error released_after_stall: no owner: it was released after a stall, and the other workers are at MaximumClaims
			Restart the worker that stalled, start another, or raise MaximumClaims.`},
		{"empty group", func(*groupBuilder) {}, `
			error no_workers: no owner: no running worker subscribes to the topic
			Start a worker. If one is running, its log says what it waits for, such as a consumer group with the same ID.`},
		{"only a dead subscriber", func(s *groupBuilder) { s.Join("a", plain); s.Wait(11) }, `
			error no_workers: no owner: no running worker subscribes to the topic
			Start a worker. If one is running, its log says what it waits for, such as a consumer group with the same ID.`},
		{"no subscriber", func(s *groupBuilder) { s.Join("a", subscription("other", 1), lease.Key{Topic: "other"}) }, `
			warning no_subscriber: no owner: no member subscribes to the topic
			If the group should still consume the topic, start a worker that subscribes to it.`},
		{"missing topic", func(s *groupBuilder) { s.Join("a", subscription("orders", 0), lease.Key{Topic: "other"}) }, `
			error topic_missing: the topic does not exist, or the workers may not describe it
			Create the topic, or grant the workers Describe and Read on it.`},
		{"new partition", func(s *groupBuilder) { s.Owner(); s.Key.Partition = 2 }, `
			info partition_unknown: no owner: the workers see only 2 partitions
			A new partition is claimed after the workers' next metadata refresh.`},
		{"about to be claimed", func(s *groupBuilder) { s.Join("a", plain, second) }, `
			warning claim_pending: no owner yet: a is next to claim it
			Check again in a few seconds. If nothing changes, read that worker's log.`},
		{"parked", func(s *groupBuilder) {
			s.Write(s.Owner(), lease.Record{Kind: lease.KindLeave, Leave: lease.Leave{Keep: true, Grace: time.Minute}})
			s.Wait(20)
		}, `
			warning owner_parked: reserved for a restart of a, for another 40s
			Start a worker with that client ID, or wait until the reservation ends.`},
		{"silent or suspended", func(s *groupBuilder) { s.Owner(); s.Wait(6) }, `
			warning owner_silent: a has sent no heartbeat for 6s; its lease expires in 4s
			No other worker is running that could take over then. If its process is running, it is frozen or cannot reach the coordination topic: look for HandOutSuspended in its log. If its silence does not grow when you ask again, compare the clocks: this machine's may be ahead of the broker's.`},
		{"dead and alone, with an old report", func(s *groupBuilder) { reporting(extension.ConditionStalled, "")(s); s.Wait(11) }, `
			error owner_dead: the lease of a has expired: its last heartbeat was 11s ago
			Start a worker: none is running that could take over. If its process is running, it is frozen or cannot reach the coordination topic: look for HandOutSuspended in its log. If its silence does not grow when you ask again, compare the clocks: this machine's may be ahead of the broker's.`},
		{"dead with a peer", func(s *groupBuilder) { s.Join("a", plain, first); s.Wait(11); s.Join("b", plain, second) }, `
			error owner_dead: the lease of a has expired: its last heartbeat was 11s ago
			Another member is about to evict it. If its process is running, it is frozen or cannot reach the coordination topic: look for HandOutSuspended in its log. If its silence does not grow when you ask again, compare the clocks: this machine's may be ahead of the broker's.`},
		{"split set", func(s *groupBuilder) {
			set := lease.Interest{Options: lease.CoPartition, Topics: []lease.TopicInterest{{Topic: "orders", Partitions: 2}, {Topic: "paid", Partitions: 2}}}
			s.Join("a", set, first)
		}, `
			warning set_split: not delivered until one member owns all its co-partitioned partitions
			This is normal during a handover. If it lasts, check the same partition of the other topics.`},
		{"slow", func(s *groupBuilder) { s.Owner(); s.Late = true }, `
			warning behind: lag is 95, and the oldest uncommitted message is over 15s old
			If the lag keeps growing, add workers or make the handler faster.`},
		{"slow with a new owner", func(s *groupBuilder) { s.Owner(); s.Late, s.NewOwner = true, true }, `
			warning behind: lag is 95, and the oldest uncommitted message is over 15s old
			The owner of orders/0 is new, and is at offset 5. If workers keep exiting there, read their last output. If the lag keeps growing, add workers or make the handler faster.`},
		{"quiet partition with a new message", func(s *groupBuilder) { s.Owner(); s.Unchanged = time.Hour }, ``},
		{"a long wait that the owner takes for usual", func(s *groupBuilder) {
			s.Heartbeat(s.Owner(), 1)
			s.Late, s.Age, s.Unchanged = true, 53*time.Second, 53*time.Second
		}, `
			info stalled: lag is 95, and the oldest uncommitted message is 53s old
			This is normal if the application commits in batches or has slow handlers. It becomes an error after StallTimeout or, without that option, once it is unusually long and over a minute.`},
		{"new messages with old timestamps", func(s *groupBuilder) {
			s.Heartbeat(s.Owner(), 95)
			s.Late, s.JustArrived, s.Age = true, true, 30*time.Second
		}, `
			info behind: lag is 95, and the oldest uncommitted message is 30s old
			The messages have only just arrived, and carry old timestamps.`},
		{"stuck with messages in flight", func(s *groupBuilder) { s.Heartbeat(s.Owner(), 1); s.Late, s.Unchanged = true, 2*time.Minute }, `
			error stuck: the committed offset has been 5 for at least 2m0s, and a has messages in flight
			The application has probably not committed that message. Look for a hung handler or a missing Commit. If the owner's other partitions advance, this one may only be waiting for its turn. In that case, add workers or make the handler faster.`},
		{"stuck with one partition", func(s *groupBuilder) {
			s.Heartbeat(s.Join("a", plain, first), 1)
			s.Join("b", plain, second)
			s.Late, s.Unchanged = true, 2*time.Minute
		}, `
			error stuck: the committed offset has been 5 for at least 2m0s, and a has messages in flight
			The application has probably not committed that message. Look for a hung handler or a missing Commit.`},
		{"stuck with no message in flight", func(s *groupBuilder) { s.Owner(); s.Late, s.Unchanged = true, diagnose.Patience }, `
			error stuck: the committed offset has been 5 for at least 15s, and a has no message in flight
			The application may have stopped reading, or an open transaction holds it back. Look for PartitionPaused, PartitionFailed or HandOutSuspended in the owner's log. If the owner's other partitions advance, this one may only be waiting for its turn. In that case, add workers or make the handler faster.`},
		{"stalled", reporting(extension.ConditionStalled, extension.ReasonUncommitted), `
			error stalled: offset 7 was delivered and has been unfinished for 1m0s: the message was delivered and is not committed
			Look for a missing Commit, or take a goroutine dump to see what the application waits for. If the message may stay unprocessed, skip it.
			marshal skip -group 'my group' -topic orders -partition 0 -offset 7`},
		{"one of several uncommitted messages", remarking(extension.LastTaken, ofBatch(uncommitted)), `
			error stalled: offset 7 was delivered and has been unfinished for 1m0s: the message was delivered and is not committed; the application last took offset 18 of orders/1, 40s ago, and has 5 uncommitted messages
			Nothing shows yet that this message is at fault. It may only be waiting for a flush, and the application may hang on another message, or in that flush. Look for a missing Commit, or take a goroutine dump to see what the application waits for.
			marshal peek -topic orders -partition 1 -offset 18`},
		{"hung member", remarking(extension.Hung), `
			warning hung_member: a hangs: offset 18 of orders/1, delivered 40s ago, timed out, and the application has not polled since
			While it hangs, it cannot take over from another member. Take a goroutine dump, and restart the worker if it is stuck, as a liveness probe on LivenessHandler would.`},
		{"retrying", reporting(extension.ConditionRetrying, ""), `
			error retrying: offset 7 has been retried for 1m0s (attempt 3)
			The owner's log has the error. If the message may stay unprocessed, skip it.
			marshal skip -group 'my group' -topic orders -partition 0 -offset 7`},
		{"blocked", reporting(extension.ConditionBlocked, ""), `
			error blocked: Run gave up on offset 7, which has been unfinished for 1m0s
			The owner's log has the error. To set such a message aside, repair the cause that keeps it from becoming a dead letter. If the message may stay unprocessed, skip it.
			marshal skip -group 'my group' -topic orders -partition 0 -offset 7`},
		{"unread", reporting(extension.ConditionUnread, ""), `
			error unread: messages are ready, but the application has taken none for 1m0s
			Its read loop has stopped, or all its handlers are busy. Take a goroutine dump, and restart the worker if it hangs.`},
		{"unread behind a stall", reporting(extension.ConditionUnread, "", extension.Condition{Key: second, Kind: extension.ConditionStalled, Offset: 9}), `
			error stalled: offset 9 was delivered and has been unfinished for 1m0s
			Take a goroutine dump to see what the handler waits for. If the message may stay unprocessed, skip it.
			marshal skip -group 'my group' -topic orders -partition 1 -offset 9
			warning unread: messages are ready, but the application has taken none for 1m0s
			It is probably busy with a stalled message of orders/1.
			marshal why -group 'my group' -topic orders -partition 1`},
		{"unread during a flush", reporting(extension.ConditionUnread, "", extension.Condition{Key: second, Kind: extension.ConditionStalled, Offset: 9, Cause: extension.CauseUsual}), `
			info unread: messages are ready, but the application has taken none for 1m0s
			This is normal if the application commits in batches or has slow handlers. It becomes an error after StallTimeout or, without that option, once it is unusually long and over a minute.
			info stalled: offset 9 was delivered and has been unfinished for 1m0s
			This is normal if the application commits in batches or has slow handlers. It becomes an error after StallTimeout or, without that option, once it is unusually long and over a minute.`},
		{"not started", reporting(extension.ConditionNotStarted, "no coordinator"), `
			warning not_started: reading has not started after 1m0s: no coordinator
			The owner's log says what it waits for.`},
		{"nothing fetched", reporting(extension.ConditionFailed, "no data"), `
			error failed: the owner has been unable to read it for 1m0s: no data
			Check the partition's leader and the workers' ACLs. Raise MaxBatchBytes for an oversized batch. For a corrupt batch or an offset that is out of range, use marshal seek; the messages that it passes stay unprocessed.`},
		{"corrupt batch", reporting(extension.ConditionFailed, "bad checksum"), `
			error failed: the owner has been unable to read it for 1m0s: bad checksum
			Check the partition's leader and the workers' ACLs. Raise MaxBatchBytes for an oversized batch. For a corrupt batch or an offset that is out of range, use marshal seek; the messages that it passes stay unprocessed.`},
		{"paused by the application", reporting(extension.ConditionPaused, ""), `
			info paused_locally: the owner's application called Pause 1m0s ago
			Only that application can resume it; marshal resume does not.`},
		{"passed back", func(s *groupBuilder) {
			reporting(extension.ConditionPassedBack, "it came back once")(s)
			s.Late = false
		}, `
			warning passed_back: the workers disagree about who should own it: it came back once
			Its owner reads it meanwhile. If this lasts, run the same release with the same options on all workers; a worker that joins or leaves also makes the group plan again.`},
		{"paused topic", func(s *groupBuilder) { s.Owner(); s.Late = true; s.Pause(whole) }, `
			info paused: paused by ops 0s ago (outage)
			Resume it when the pause is no longer needed.
			marshal resume -group 'my group' -topic orders`},
		{"resumed partition of a paused topic", func(s *groupBuilder) {
			s.Owner()
			s.Pause(whole)
			s.Direct(extension.Control{Kind: extension.Resume, Key: first, By: "ops"}.Directive())
		}, ``},
		{"report about a committed message", func(s *groupBuilder) { reporting(extension.ConditionStalled, "")(s); s.Next, s.Late = 8, false }, ``},
		{"paused partition", func(s *groupBuilder) { s.Owner(); s.Pause(first) }, `
			info paused: paused by ops 0s ago (outage)
			Resume it when the pause is no longer needed.
			marshal resume -group 'my group' -topic orders -partition 0`},
		{"drained", func(s *groupBuilder) { s.Owner(); s.Drain() }, `
			info drained: a was drained by ops 0s ago
			Undrain it when it should take partitions again.
			marshal undrain -group 'my group' -client a`},
		{"a successor just after a kill", func(s *groupBuilder) { s.Owner(); s.Wait(1); s.Join("b", plain) }, `
			info idle_member: b owns nothing yet: it waits for a to hand partitions over
			Wait. If a has stopped and stays silent, its lease expires in 9s.`},
		{"a successor of a silent member", func(s *groupBuilder) { s.Owner(); s.Wait(6); s.Join("b", plain) }, `
			warning awaiting_lease: b owns nothing yet: it waits for the lease of a, which has been silent for 6s; that lease expires in 4s
			Wait. The partitions get a new owner when the lease has expired. A clean shutdown avoids this delay.
			warning owner_silent: a has sent no heartbeat for 6s; its lease expires in 4s
			Another member can take over then. If its process is running, it is frozen or cannot reach the coordination topic: look for HandOutSuspended in its log. If its silence does not grow when you ask again, compare the clocks: this machine's may be ahead of the broker's.`},
		{"a spare member whose peers have all sent a heartbeat", func(s *groupBuilder) {
			a, b := s.Join("a", plain, first), s.Join("b", plain, second)
			s.Join("c", plain)
			s.Heartbeat(a, 0)
			s.Heartbeat(b, 0)
		}, `
			info idle_member: c owns nothing: there are more members than partitions
			It takes over when another member stops. Add partitions to keep it busy.`},
		{"a spare member of a whole topic", func(s *groupBuilder) { a := s.Join("a", entire, whole); s.Join("b", entire); s.Heartbeat(a, 0) }, `
			info idle_member: b owns nothing: ClaimEntireTopic gives each topic one owner
			It takes over when another member stops.`},
		{"a member without topics", func(s *groupBuilder) { s.Owner(); s.Join("b", subscription("other", 0)) }, `
			info idle_member: b owns nothing: it has found no topic to consume
			Check the names or the pattern of its topics, and that it may describe them.`},
		{"slow with one partition", func(s *groupBuilder) { s.Join("a", plain, first); s.Join("b", plain, second); s.Late = true }, `
			warning behind: lag is 95, and the oldest uncommitted message is over 15s old
			If the lag keeps growing, make the handler faster or add partitions. More workers cannot help, because its owner has no other partition.`},
		{"slow with a whole topic", func(s *groupBuilder) { s.Join("a", entire, whole); s.Late = true }, `
			warning behind: lag is 95, and the oldest uncommitted message is over 15s old
			If the lag keeps growing, make the handler faster. More workers cannot help, because ClaimEntireTopic gives the topic one owner.`},
		{"slow and greedy", func(s *groupBuilder) { s.Join("a", lease.Interest{Greedy: true}, first, second); s.Late = true }, `
			warning behind: lag is 95, and the oldest uncommitted message is over 15s old
			If the lag keeps growing, make the handler faster. More workers cannot help while members with GreedyClaims keep their partitions.`},
		{"crashes", func(s *groupBuilder) { s.Crash(); s.Crash(); s.Crash(); s.Owner() }, `
			error crash_loop: its last 3 owners crashed or were cut off, and none advanced the committed offset
			A message of this partition, or of another with the same owners, may be killing the process. Read the workers' last output. In a loop of your own, the message may come after the committed offset: log its offset when it panics, look at it with marshal peek, and use marshal skip if it may stay unprocessed. Only with Run, set RunOptions.MaxCrashes instead, which finds such a message and gives up on it. The worker may be at fault too, as after a bad release. In that case stop it, so that another tries its partitions.`},
		{"two messages fail", published(failing(2, none, among)), `
			error retrying: offset 7 has been retried for 1m0s (attempt 3): the handler failed with an error; 2 messages are failing
			The owner's log has the error. If the message may stay unprocessed, skip it.
			marshal skip -group 'my group' -topic orders -partition 0 -offset 7`},
		{"three messages of a partition fail", published(failing(3, none, among)), `
			error retrying: a dependency may be partly down, or some messages are bad: 3 messages fail, the oldest for 1m0s, in orders/0 on a, but others have succeeded: the handler failed with an error
			Check each shard or service that the handler calls, and the latest deploy. The workers' logs have the errors. The messages are retried meanwhile. Look at one: if it is bad, the handler should return Permanent for it.
			marshal peek -topic orders -partition 0 -offset 7`},
		{"a fifth of the keys fail", published(failing(50, none, among), inSecond(failing(50, unproven, among))), `
			error retrying: a dependency may be partly down, or some messages are bad: 100 messages fail, the oldest for 1m0s, in 2 partitions on a, but others have succeeded: the handler failed with an error
			Check each shard or service that the handler calls, and the latest deploy. The workers' logs have the errors. The messages are retried meanwhile. Look at one: if it is bad, the handler should return Permanent for it.
			marshal peek -topic orders -partition 0 -offset 7`},
		{"a fifth of the keys fail under an older release", published(failing(50, none, 0), inSecond(failing(50, none, 0))), `
			error retrying: a dependency may be partly down, or some messages are bad: 100 messages fail, the oldest for 1m0s, in 2 partitions on a: the handler failed with an error
			Check each shard or service that the handler calls, and the latest deploy. The workers' logs have the errors. The messages are retried meanwhile. Look at one: if it is bad, the handler should return Permanent for it.
			marshal peek -topic orders -partition 0 -offset 7`},
		{"two fail and one hangs", published(failing(2, none, among), hanging(1, extension.CausePassed, extension.DetailWithinTimeout)), `
			error retrying: a dependency may be partly down, or some messages are bad: 3 messages fail or hang, the oldest for 1m0s, in orders/0 on a, but others have succeeded: the handler failed with an error
			Check each shard or service that the handler calls, and the latest deploy. The workers' logs have the errors. Take a goroutine dump to see what the handler waits for. A call that reaches its Timeout is cancelled and retried. The messages are retried meanwhile. Look at one: if it is bad, the handler should return Permanent for it.
			marshal peek -topic orders -partition 0 -offset 7`},
		{"hung calls keep another partition unread", published(
			hanging(8, extension.CausePassed, extension.DetailNoTimeout), inSecond(extension.Condition{Kind: extension.ConditionUnread}),
		), `
			warning stalled: a dependency may be partly down, or some messages are bad: 8 messages hang, the oldest for 1m0s, in orders/0 on a, but others have succeeded: the handler has not returned
			Check each shard or service that the handler calls, and the latest deploy. Take a goroutine dump to see what the handler waits for. Set RunOptions.Timeout, so that a call that hangs fails and is retried.
			marshal peek -topic orders -partition 0 -offset 7`},
		{"two calls hang, and a third is slow", published(hanging(2, extension.CausePassed, 0), inSecond(hanging(1, extension.CauseUsual, 0))), `
			warning stalled: a dependency may be partly down, or some messages are bad: 3 messages hang, the oldest for 1m0s, in 2 partitions on a, but others have succeeded: the handler has not returned
			Check each shard or service that the handler calls, and the latest deploy. Take a goroutine dump to see what the handler waits for.
			marshal peek -topic orders -partition 0 -offset 7`},
		{"a call ignores its Timeout", published(hanging(1, none, extension.DetailPastTimeout)), `
			error stalled: offset 7 was delivered and has been unfinished for 1m0s: the handler has not returned
			Take a goroutine dump to see what the handler waits for. It has outlasted its Timeout, so it ignores its context: make it return when that ends. A restart also ends the call. If the message may stay unprocessed, skip it.
			marshal skip -group 'my group' -topic orders -partition 0 -offset 7`},
		{"a batch hangs within its Timeout", published(ofBatch(hanging(1, none, extension.DetailWithinTimeout))), `
			error stalled: offset 7 was delivered and has been unfinished for 1m0s: it is one of a batch, for which the handler has not returned
			Any message of the batch may be at fault, so do not skip this one. Take a goroutine dump to see what the handler waits for. A call that reaches its Timeout is cancelled and retried.`},
		{"a batch hangs under an older release", published(ofBatch(hanging(1, none, extension.DetailUnknown))), `
			error stalled: offset 7 was delivered and has been unfinished for 1m0s: it is one of a batch, for which the handler has not returned
			Any message of the batch may be at fault, so do not skip this one. Take a goroutine dump to see what the handler waits for.`},
		{"a batch fails", published(ofBatch(failing(1, none, among))), `
			error retrying: offset 7 has been retried for 1m0s (attempt 3): it is one of a batch, for which the handler failed with an error
			Any message of the batch may be at fault, so do not skip this one. The owner's log has the error. A batch that fails is split until the bad message is alone.`},
		{"every call hangs", published(hanging(64, extension.CauseOutage, extension.DetailNoTimeout)), `
			error dependency_down: a dependency is probably down: no message has been finished for 1m0s in orders/0 on a: the handler has not returned
			Take a goroutine dump to see what the handler waits for. Set RunOptions.Timeout, so that a call that hangs fails and is retried. If a message may take this long, StallTimeout must be longer still.`},
		{"an application commits nothing", published(uncommitted, inSecond(uncommitted)), `
			error dependency_down: the application hangs, or does not commit: no message has been finished for 1m0s in 2 partitions on a: the message was delivered and is not committed
			Look for a missing Commit, or take a goroutine dump to see what the application waits for. If a message may take this long, StallTimeout must be longer still.`},
		{"the end of a backlog fails", published(failing(20, extension.CauseOutage, extension.SuccessesBefore)), `
			error dependency_down: the messages are bad, or a dependency is down: 20 messages have been failing for 1m0s in orders/0 on a: the handler failed with an error; others succeeded before that, but hardly any since
			The messages may not be at fault, but only 20 are failing, and bad ones with no other traffic look the same. Read the error in the workers' logs, and check what the handler calls and the latest deploy.`},
		{"the end of one partition's backlog fails, and earlier messages of another", published(
			failing(5, extension.CauseOutage, extension.SuccessesBefore), inSecond(failing(15, none, among)),
		), `
			error retrying: a dependency may be partly down, or some messages are bad: 20 messages fail, the oldest for 1m0s, in 2 partitions on a, but others have succeeded: the handler failed with an error
			Check each shard or service that the handler calls, and the latest deploy. The workers' logs have the errors. The messages are retried meanwhile. Look at one: if it is bad, the handler should return Permanent for it.
			marshal peek -topic orders -partition 1 -offset 8`},
		{"a few fail, and none has ever succeeded", published(failing(4, extension.CauseOutage, extension.SuccessesNone)), `
			error dependency_down: a dependency is probably down: nearly every call has failed for 1m0s in orders/0 on a: the handler failed with an error
			The messages may not be at fault, but only 4 are failing, and bad ones with no other traffic look the same. Read the error in the workers' logs, and check what the handler calls and the latest deploy.`},
		{"a few fail on an idle topic under an older release", published(failing(20, extension.CauseOutage, 0)), `
			error dependency_down: the messages are bad, or a dependency is down: 20 messages have been failing for 1m0s in orders/0 on a: the handler failed with an error
			The messages may not be at fault, but only 20 are failing, and bad ones with no other traffic look the same. Read the error in the workers' logs, and check what the handler calls and the latest deploy.`},
		{"everything fails under MaxOutage", published(failing(500, unproven, extension.SuccessesBefore)), `
			error dependency_down: a dependency is probably down: nearly every call has failed for 1m0s in orders/0 on a: the handler failed with an error
			The messages are probably not at fault. Read the error in the workers' logs, and check what the handler calls and the latest deploy. Until MaxOutage has passed, these failures do not count as attempts.`},
		{"one fails under MaxOutage", published(failing(1, unproven, extension.SuccessesBefore)), `
			warning retrying: offset 7 has been retried for 1m0s (attempt 3): the handler failed with an error
			The owner's log has the error. The message may be bad, or this may be an outage. It is retried meanwhile, and its attempts are not counted until other calls succeed or MaxOutage has passed. A bad message can block its key for good, unless the handler returns Permanent for it.
			marshal peek -topic orders -partition 0 -offset 7`},
		{"an outage has ended", published(failing(500, extension.CauseOutage, extension.SuccessesAgain)), `
			warning dependency_down: a dependency was probably down, and some calls succeed again: 500 messages have been unfinished for 1m0s in orders/0 on a: the handler failed with an error
			If the cause has been repaired, wait for those messages to be retried. Otherwise, the workers' logs have the errors.`},
		{"Unavailable", published(failing(1, extension.CauseUnavailable, 0)), `
			error dependency_down: a dependency is probably down: the handler has returned Unavailable for 1m0s in orders/0 on a
			The workers' logs have the error. They try again after the delay that the handler asked for, and count no attempts.`},
		{"no attempt is left, and there is no dead-letter topic", published(givenUp(1, extension.DetailAttempts)), `
			error blocked: Run gave up on offset 7, which has been unfinished for 1m0s: the handler failed with an error; neither DeadLetterTopic nor OnDeadLetter is set
			The owner's log has the error. It has used up RunOptions.MaxAttempts; a restart of the worker tries it again. To set such a message aside, set RunOptions.DeadLetterTopic. If the message may stay unprocessed, skip it.
			marshal skip -group 'my group' -topic orders -partition 0 -offset 7`},
		{"many bad messages, and no dead-letter topic", published(givenUp(9, extension.DetailPermanent)), `
			error blocked: Run gave up on offset 7, which has been unfinished for 1m0s: the handler failed with an error; neither DeadLetterTopic nor OnDeadLetter is set; 9 messages are failing
			The owner's log has the error. To set such a message aside, set RunOptions.DeadLetterTopic.
			marshal peek -topic orders -partition 0 -offset 7`},
		{"RetryAfter", published(failing(1, extension.CausePostponed, among)), `
			warning postponed: offset 7 has been postponed for 1m0s: the handler failed with an error
			The owner's log has the error. The message is retried when the handler asked, and no attempt is counted.
			marshal peek -topic orders -partition 0 -offset 7`},
		{"RetryAfter for a fifth of the keys", published(failing(9, extension.CausePostponed, among), inSecond(failing(9, extension.CausePostponed, among))), `
			warning postponed: a dependency may be partly down: 18 messages are postponed, the oldest for 1m0s, in 2 partitions on a, but others have succeeded: the handler failed with an error
			The workers' logs have the errors. Each message is retried when the handler asked, and no attempt is counted.
			marshal peek -topic orders -partition 0 -offset 7`},
		{"RetryAfter for every message", published(failing(9, extension.CausePostponed, extension.SuccessesBefore), inSecond(failing(9, extension.CausePostponed, extension.SuccessesBefore))), `
			warning postponed: 18 messages are postponed, the oldest for 1m0s, in 2 partitions on a, although others succeeded before that: the handler failed with an error
			The workers' logs have the errors. Each message is retried when the handler asked, and no attempt is counted.
			marshal peek -topic orders -partition 0 -offset 7`},
		{"one fails while RetryAfter holds many", published(failing(1, none, among), inSecond(failing(200, extension.CausePostponed, among))), `
			error retrying: offset 7 has been retried for 1m0s (attempt 3): the handler failed with an error
			The owner's log has the error.
			marshal peek -topic orders -partition 0 -offset 7
			warning postponed: offset 8 has been postponed for 1m0s: the handler failed with an error; 200 messages are failing
			The owner's log has the error. The message is retried when the handler asked, and no attempt is counted.
			marshal peek -topic orders -partition 1 -offset 8`},
		{"a few Permanent errors", published(deadLettering(2, extension.DetailPermanent)), `
			warning dead_lettering: 2% of the recent messages have become dead letters, 20 per minute, in orders/0 on a: the handler failed with an error
			The handler has returned Permanent for them. List the dead letters to see their errors.
			marshal deadletters -group 'my group'`},
		{"very few Permanent errors", published(deadLettering(0, extension.DetailPermanent)), `
			warning dead_lettering: less than 1% of the recent messages have become dead letters, 20 per minute, in orders/0 on a: the handler failed with an error
			The handler has returned Permanent for them. List the dead letters to see their errors.
			marshal deadletters -group 'my group'`},
		{"an outage uses up MaxAttempts", published(deadLettering(20, extension.DetailAttempts)), `
			warning dead_lettering: 20% of the recent messages have become dead letters, 20 per minute, in orders/0 on a: the handler failed with an error
			Messages have used up RunOptions.MaxAttempts, which good ones also do during an outage. To avoid that, remove MaxAttempts and return Permanent for a bad message. If the messages are not at fault, pause the topic until the handler works. List the dead letters to see their errors.
			marshal deadletters -group 'my group'`},
		{"dead letters under an older release", published(deadLettering(90, extension.DetailUnknown)), `
			error dead_lettering: 90% of the recent messages have become dead letters, 20 per minute, in orders/0 on a: the handler failed with an error
			If RunOptions.MaxAttempts is set, an outage can use it up for good messages. If the messages are not at fault, pause the topic until the handler works. List the dead letters to see their errors.
			marshal deadletters -group 'my group'`},
		{"dead letters of a topic that is paused already", func(s *groupBuilder) { published(deadLettering(90, extension.DetailPermanent))(s); s.Pause(whole) }, `
			error dead_lettering: 90% of the recent messages have become dead letters, 20 per minute, in orders/0 on a: the handler failed with an error
			The handler has returned Permanent for them. List the dead letters to see their errors.
			marshal deadletters -group 'my group'
			info paused: paused by ops 0s ago (outage)
			Resume it when the pause is no longer needed.
			marshal resume -group 'my group' -topic orders`},
		{"dead letters and a failing message", published(deadLettering(10, extension.DetailPermanent), failing(1, none, among)), `
			error retrying: offset 8 has been retried for 1m0s (attempt 3): the handler failed with an error
			The owner's log has the error. If the message may stay unprocessed, skip it.
			marshal skip -group 'my group' -topic orders -partition 0 -offset 8
			warning dead_lettering: 10% of the recent messages have become dead letters, 20 per minute, in orders/0 on a: the handler failed with an error
			The handler has returned Permanent for them. List the dead letters to see their errors.
			marshal deadletters -group 'my group'`},
		{"postponed messages", func(s *groupBuilder) {
			published(waiting(extension.CauseDelayed, 0, "some are postponed"))(s)
			s.Late = true
		}, `
			info delayed: some are postponed
			These messages have not failed. The handler gets them again when they are due, and the lag includes them until then.`},
		{"postponed messages and a backlog", func(s *groupBuilder) {
			published(waiting(extension.CauseDelayed, extension.DetailQueued, "some are postponed"))(s)
			s.Late = true
		}, `
			warning behind: lag is 95, and the oldest uncommitted message is over 15s old; besides the postponed messages, others wait for a free handler
			If the lag keeps growing, add workers or make the handler faster.
			info delayed: some are postponed
			These messages have not failed. The handler gets them again when they are due, and the lag includes them until then.`},
		{"a rate limit", published(waiting(none, 0, "the worker has reached its share of RateLimit")), `
			info rate_limited: messages have waited for 1m0s: the worker has reached its share of RateLimit
			More workers cannot help, because the limit is for the whole group. Raise RateLimit if the lag is too high.`},
		{"a batch that fills", published(waiting(extension.CauseGathering, 0, "their batch starts when it is full, or after Wait")), `
			info batching: messages have waited for 1m0s: their batch starts when it is full, or after Wait
			Lower BatchOptions.Wait if the lag is too high.`},
		{"a failing message that has expired", func(s *groupBuilder) { published(failing(1, 0, 0))(s); s.Start = 9 }, `
			error expired: Kafka has removed the offsets below 9, so only this worker, a, has the unfinished messages from offset 5 up to there
			They are lost if the worker stops or hands the partition over, because the group has no dead-letter topic. Repair the cause without a restart, if you can.
			error retrying: offset 7 has been retried for 1m0s (attempt 3): the handler failed with an error
			The owner's log has the error. If the message may stay unprocessed, skip it.
			marshal skip -group 'my group' -topic orders -partition 0 -offset 7`},
		{"a dead letter that cannot be written", func(s *groupBuilder) {
			published(extension.Condition{Kind: extension.ConditionBlocked, Failing: 1, Reason: "the dead letter is too large"})(s)
			s.Direct(extension.PublishLetterTopic("dlq"))
		}, `
			error blocked: Run gave up on offset 7, which has been unfinished for 1m0s: the dead letter is too large
			The owner's log has the error. To set such a message aside, repair the cause that keeps it from becoming a dead letter. If the message may stay unprocessed, skip it.
			marshal skip -group 'my group' -topic orders -partition 0 -offset 7`},
		{"a hot key", published(extension.Condition{Kind: extension.ConditionHotKey, Percent: 80}), `
			warning hot_key: 80% of the waiting messages have the same key as offset 7, and are handled one at a time
			More workers or a higher Concurrency cannot help. Look at the key, and then make its handler faster, spread its messages over more keys, or order them by a finer RunOptions.Key.
			marshal peek -topic orders -partition 0 -offset 7`},
		{"two partitions that are behind", func(s *groupBuilder) {
			published(inSecond(extension.Condition{Kind: extension.ConditionPassedBack}))(s)
			s.Late, s.NewOwner = true, true
		}, `
			warning behind: in 2 partitions, lag is 190, and the oldest uncommitted message is over 15s old; orders/0 has the highest lag, 95
			The owner of orders/0 is new, and is at offset 5. If workers keep exiting there, read their last output. If the lag keeps growing, add workers or make the handler faster.
			warning behind: in 2 partitions, lag is 190, and the oldest uncommitted message is over 15s old; orders/0 has the highest lag, 95
			The owner of orders/0 is new, and is at offset 5. If workers keep exiting there, read their last output. If the lag keeps growing, add workers or make the handler faster.
			warning passed_back: the workers disagree about who should own it
			Its owner reads it meanwhile. If this lasts, run the same release with the same options on all workers; a worker that joins or leaves also makes the group plan again.`},
		{"the error of recent dead letters", published(failing(2, unproven, 0), inSecond(extension.Condition{
			Kind: extension.ConditionRetrying, Cause: unproven, Letters: 7, Reason: anError,
		})), `
			error dependency_down: the messages are bad, or a dependency is down: 3 messages have been failing for 1m0s in 2 partitions on a: the handler failed with an error; 7 recent dead letters had the same error as a message of orders/1 on a
			The workers cannot tell which until other calls succeed. Those dead letters may show what these messages have in common. Read the error in the workers' logs, and check what the handler calls and the latest deploy. Until MaxOutage has passed, these failures do not count as attempts.
			marshal deadletters -group 'my group'`},
		{"a missing output topic", published(unwritten, inSecond(unwritten)), `
			error output_failing: outputs to topic bills have been unwritten for 1m0s in 2 partitions on a: the topic of an output is missing
			The messages are probably not at fault. The workers' logs have the error, and the workers keep retrying the writes.`},
	}
}

func TestEachGroupStateGetsTheExpectedProblemsAndAdvice(t *testing.T) {
	for _, c := range situations() {
		t.Run(c.name, func(t *testing.T) {
			s := newBuilder()
			c.build(s)
			g, partitions := s.group(), []diagnose.Partition{s.Partition}
			if g.HasCondition(second) {
				partitions = append(partitions, diagnose.Partition{Key: second, Next: 5, End: 100, Late: s.Late})
			}
			var output string
			for _, f := range g.All(partitions, nil) {
				text, advice, command := Finding(f, "my group", s.Now)
				output += strings.TrimRight(fmt.Sprintf("\n%s %s: %s\n%s\n%s", f.Severity, f.Code, text, advice, command), "\n")
			}
			assert.Equal(t, strings.ReplaceAll(c.want, "\t", ""), output)
		})
	}
}

// documentedCodes returns the codes in the manual, which a test of package diagnose compares with its own.
func documentedCodes(t *testing.T) (codes []string) {
	manual, err := os.ReadFile("../../../docs/operations.md")
	require.NoError(t, err)
	_, tables, _ := strings.Cut(string(manual), "| Code |")
	for _, row := range regexp.MustCompile("(?m)^\\| `([a-z_]+)`").FindAllStringSubmatch(strings.Split(tables, "\n## ")[0], -1) {
		codes = append(codes, row[1])
	}
	require.Greater(t, len(codes), 30)
	return codes
}

func TestEveryCodeHasASituation(t *testing.T) {
	var output strings.Builder
	for _, c := range situations() {
		output.WriteString(c.want)
	}
	for _, code := range documentedCodes(t) {
		if code != diagnose.DeadLettersExpiring.String() && code != diagnose.Notice.String() { // other packages write their texts
			assert.True(t, regexp.MustCompile(`\t(error|warning|info) `+code+": ").MatchString(output.String()), "no situation has the code %s", code)
		}
	}
}

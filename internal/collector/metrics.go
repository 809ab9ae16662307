package collector

import "github.com/kafka-marshal/marshal"

// metric is an index of definitions.
type metric int

const (
	fetchedMessages metric = iota
	fetchedBytes
	fetchErrors
	fetchTimeouts
	fetchWait
	claimsStarted
	claimsReleased
	claimsLost
	handled
	retries
	deadLetters
	postponed
	unavailable
	emitted
	pendingOutputs
	handlerTime
	handlerTimes
	eventCount
	healthy
	problem
	partitionCount
	lag
	lagTime
	unfinished
	expiredPartitions
	lagUnknown
	inFlight
	oldestInFlight
	bufferedBytes
	conditionCount
	oldestCondition
	conditionsOmitted
	partitionLag
	partitionLagTime
	partitionUnfinished
	partitionOffset
	partitionCondition
	seriesOmitted
	groupMembers
	groupUnowned
	groupPaused
	groupNotices
	metricCount
)

// Names get the prefix "marshal_". Labels are separated by spaces.
var definitions = [metricCount]struct{ name, labels, help string }{
	fetchedMessages:     {"fetched_messages_total", "", "Messages queued for delivery."},
	fetchedBytes:        {"fetched_bytes_total", "", "Decompressed size of the fetched record batches."},
	fetchErrors:         {"fetch_errors_total", "", "Failed dials and fetches, and partition errors such as a leader change."},
	fetchTimeouts:       {"fetch_timeouts_total", "", "Dials and fetches that timed out."},
	fetchWait:           {"fetch_wait_seconds", "", "Time from a fetch request to the first byte of its response."},
	claimsStarted:       {"claims_started_total", "", "Claims started."},
	claimsReleased:      {"claims_released_total", "", "Claims handed over, released or reserved for a restart."},
	claimsLost:          {"claims_lost_total", "", "Claims that ended without a handover."},
	handled:             {"handled_messages_total", "", "Messages that the handler of Run or RunBatch has accepted."},
	retries:             {"retries_total", "", "Calls of Run's handler after a message's first, except those that follow Postpone."},
	deadLetters:         {"dead_letters_total", "", "Messages that Run has dead-lettered."},
	postponed:           {"postponed_calls_total", "", "Calls of Run's handler that returned Postpone or RetryAfter."},
	unavailable:         {"unavailable_calls_total", "", "Calls of Run's handler that returned Unavailable."},
	emitted:             {"emitted_outputs_total", "", "Outputs of Message.Emit whose messages are finished."},
	pendingOutputs:      {"pending_outputs", "", "Outputs of successful calls whose messages are not finished yet."},
	handlerTime:         {"handler_duration_seconds", "", "Duration of the calls of Run's handler."},
	handlerTimes:        {"handler_time_seconds", "", "Duration of the calls of Run's handler, as a histogram."},
	eventCount:          {"events_total", "kind", "Events that may need attention."},
	healthy:             {"healthy", "", "1 if Healthy reports no problem."},
	problem:             {"problem", "kind", "1 if Healthy reports this problem."},
	partitionCount:      {"partitions", "", "Partitions that the consumer owns and has started."},
	lag:                 {"lag_messages", "", "Offsets left to commit in the partitions whose end is known."},
	lagTime:             {"lag_seconds", "", "Age of the oldest unfinished message; 0 when caught up."},
	expiredPartitions:   {"expired_partitions", "", "Partitions in which retention has passed the oldest unfinished message."},
	unfinished:          {"unfinished_messages", "", "Lag without the messages that were finished out of order."},
	lagUnknown:          {"lag_unknown_partitions", "", "Partitions whose end is unknown."},
	inFlight:            {"in_flight_messages", "", "Messages delivered and not committed."},
	oldestInFlight:      {"oldest_in_flight_seconds", "", "Age of the oldest message in flight."},
	bufferedBytes:       {"buffered_bytes", "", "Size of the fetched record batches that await delivery."},
	conditionCount:      {"conditions", "kind", "Partitions of the consumer with this published condition."},
	oldestCondition:     {"oldest_condition_seconds", "kind", "Age of the oldest such condition, except for hot_key and throttled."},
	conditionsOmitted:   {"conditions_omitted", "", "Conditions that did not fit in the member's report."},
	partitionLag:        {"partition_lag_messages", "topic partition", "Offsets left to commit; absent if unknown."},
	partitionLagTime:    {"partition_lag_seconds", "topic partition", "Age of the oldest unfinished message; absent if unknown."},
	partitionUnfinished: {"partition_unfinished_messages", "topic partition", "Lag without the messages that were finished out of order; absent if unknown."},
	partitionOffset:     {"partition_offset", "topic partition", "The lowest offset that is not committed."},
	partitionCondition:  {"partition_condition_seconds", "topic partition kind", "Age of the partition's condition."},
	seriesOmitted:       {"series_omitted", "", "Per-partition series left out by WithMaxPartitions."},
	groupMembers:        {"group_members", "status", "Members of the group."},
	groupUnowned:        {"group_unowned_partitions", "", "Partitions of the consumer's topics with no owner; a missing topic counts as one."},
	groupPaused:         {"group_paused_partitions", "", "Partitions of the consumer's topics paused by an operator; a whole-topic claim counts as one."},
	groupNotices:        {"group_notices", "", "Group-wide features that are not in effect; see marshal state."},
}

// These label values are exported even at 0, so that a rule can see the first increase.
var (
	countedEvents = [...]marshal.EventKind{
		marshal.DrainCut, marshal.ClaimGivenUp, marshal.OffsetChanged, marshal.HandOutSuspended,
		marshal.ClientIDInUse, marshal.HistoryDiffers, marshal.ForeignRecord,
	}
	conditionKinds = []marshal.ConditionKind{
		marshal.ConditionFailed, marshal.ConditionBlocked, marshal.ConditionRetrying, marshal.ConditionStalled,
		marshal.ConditionNotStarted, marshal.ConditionUnread, marshal.ConditionPaused,
		marshal.ConditionDeadLettering, marshal.ConditionHotKey, marshal.ConditionThrottled, marshal.ConditionPassedBack,
	}
	problemKinds = map[string]error{
		"terminated": marshal.ErrTerminated, "stalled": marshal.ErrStalled, "suspended": marshal.ErrSuspended,
		"upgrade_needed": marshal.ErrUpgradeNeeded, "handler_failed": marshal.ErrHandlerFailed,
	}
)

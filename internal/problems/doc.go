// Package problems logs and reports failures without blocking the caller or flooding the log.
// [AsyncLogger] writes log lines in the background, [Problems] decides which failures have lasted
// long enough to report, [Limiter] limits repeats, and [PartitionErrors] groups the errors of many
// partitions by cause.
package problems

package fetch

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/kafka"
)

// These bound the pause between metadata refreshes while a leader is being looked for.
const (
	minRefreshPause = 25 * time.Millisecond
	maxRefreshPause = 200 * time.Millisecond
)

// A metadata response takes about 50 bytes per partition, so large ones are requested less often.
const (
	partitionsPerInterval = 2000
	maxScaledInterval     = 5 * time.Minute // the default of metadata.max.age.ms in Kafka's Java client
)

// ScaledInterval returns how often to repeat a metadata request whose response has the given number
// of partitions. The result is never below interval.
func ScaledInterval(interval time.Duration, partitions int) time.Duration {
	scaled := min(float64(interval)*float64(partitions)/partitionsPerInterval, float64(maxScaledInterval))
	return max(interval, time.Duration(scaled))
}

// RefreshMetadata asks for a metadata refresh soon. It does not block.
func (f *Fetcher) RefreshMetadata() { clock.Notify(f.refreshes) }

// watchMetadata refreshes the metadata every WatchInterval and on request.
func (f *Fetcher) watchMetadata(ctx context.Context) {
	began := time.Now()
	timer := time.NewTimer(f.allowForNewTopics(began, f.config.WatchInterval))
	defer timer.Stop()
	backoff := kafka.Backoff{Min: minRefreshPause, Max: maxRefreshPause}
	shrunk := shrunkTopics{}
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		case <-f.refreshes:
		}
		next := f.config.WatchInterval
		if f.config.ScaleWatchInterval {
			next = ScaledInterval(next, f.watchedPartitions())
		}
		if !f.updateMetadata(ctx, shrunk) {
			next = min(next, f.config.RetryBackoffMax)
		}
		next = f.allowForNewTopics(began, next)
		clock.Sleep(ctx, backoff.Next())
		if len(f.refreshes) == 0 {
			backoff.Reset()
		}
		timer.Reset(next)
	}
}

// allowForNewTopics shortens the wait for the next refresh if a topic is unknown, but may have been created
// through another broker just before the Fetcher began.
func (f *Fetcher) allowForNewTopics(began time.Time, next time.Duration) time.Duration {
	if time.Since(began) >= kafka.TopicGrace {
		return next
	}
	names, known := f.config.Hooks.Topics()
	if slices.ContainsFunc(names, func(name string) bool { return errors.Is(known[name].Err, kafka.ErrUnknownTopic) }) {
		return min(next, kafka.TopicGrace/4)
	}
	return next
}

// maxCrossCheckInterval is short enough for the client to keep its connection to the second broker.
const maxCrossCheckInterval = time.Minute

// crossCheckMetadata compares the metadata with a second broker's every WatchInterval. It runs apart from
// watchMetadata, so that a silent broker delays no refresh.
func (f *Fetcher) crossCheckMetadata(ctx context.Context) {
	for {
		next := min(f.config.WatchInterval, maxCrossCheckInterval)
		if f.config.ScaleWatchInterval {
			next = ScaledInterval(next, f.watchedPartitions())
		}
		clock.Sleep(ctx, next-rand.N(next/10+1)) // consumers that ask at the same instant need a connection each
		if ctx.Err() != nil {
			return
		}
		names, known := f.config.Hooks.Topics()
		existing := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return len(known[name].Partitions) == 0 })
		if f.config.Client.CrossCheck(ctx, existing...) {
			f.RefreshMetadata()
		}
	}
}

func (f *Fetcher) watchedPartitions() (n int) {
	names, known := f.config.Hooks.Topics()
	for _, name := range names {
		n += len(known[name].Partitions)
	}
	return n
}

// updateMetadata does one refresh and reports whether it settled every topic.
func (f *Fetcher) updateMetadata(ctx context.Context, shrunk shrunkTopics) bool {
	limit := f.config.Client.RequestTimeout()
	report := f.reporter("metadata", "cannot refresh topic metadata", limit)
	attempt, cancel := context.WithTimeout(kafka.OnDelay(ctx, report), limit)
	defer cancel()
	names, known := f.config.Hooks.Topics()
	topics, err := f.config.Client.Topics(attempt, names...)
	if err != nil {
		if ctx.Err() == nil {
			report(err)
		}
		return false
	}
	f.config.Problems.Clear("metadata")
	shrunk.withhold(topics, known, time.Now())
	complete := f.config.Hooks.ApplyMetadata(topics)
	f.reassign()
	return complete && len(shrunk) == 0
}

// shrunkTopics holds the time since which metadata has shown each topic as deleted or smaller.
type shrunkTopics map[string]time.Time

// confirmShrinkFor is how long that must last. A broker with stale metadata gives the same response.
const confirmShrinkFor = 2 * time.Second

// withhold removes from topics those that have lost partitions, until that is confirmed. A new topic
// ID needs no confirmation.
func (s shrunkTopics) withhold(topics, known map[string]kafka.Topic, now time.Time) {
	previous := maps.Clone(s)
	clear(s)
	for name, t := range topics {
		failed := t.Err != nil && !errors.Is(t.Err, kafka.ErrUnknownTopic)
		if was := known[name]; failed || len(t.Partitions) >= len(was.Partitions) || Recreated(was, t) {
			continue
		}
		if since := cmp.Or(previous[name], now); now.Sub(since) < confirmShrinkFor {
			s[name] = since
			delete(topics, name)
		}
	}
}

// Recreated reports whether the topic ID changed. A zero ID means that the broker reported none.
func Recreated(was, now kafka.Topic) bool {
	return was.ID != now.ID && was.ID != [16]byte{} && now.ID != [16]byte{}
}

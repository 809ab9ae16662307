package deadletters

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/admin/explain"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// ExpiringAdvice is the advice for an Expiry with a warning.
const ExpiringAdvice = "Replay or discard the dead letters before then, or keep them for as long as it takes:"

// Retention has the fields of the public type of that name.
type Retention struct {
	Time      time.Duration
	Bytes     int64
	Compacted bool
}

// ParseRetention reads a topic's settings. One that is missing or has no effect sets no limit.
func ParseRetention(settings map[string]string) Retention {
	// An empty policy keeps everything, except with remote storage.
	policy, listed := settings["cleanup.policy"]
	if !listed || settings["remote.storage.enable"] == "true" {
		policy = cmp.Or(policy, "delete")
	}
	r := Retention{Time: -1, Bytes: -1, Compacted: strings.Contains(policy, "compact")}
	if !strings.Contains(policy, "delete") {
		return r
	}
	// A time.Duration ends after 292 years, and Java's largest number is a common way to say "for ever".
	if ms, err := strconv.ParseInt(settings["retention.ms"], 10, 64); err == nil && ms >= 0 && ms <= math.MaxInt64/int64(time.Millisecond) {
		r.Time = time.Duration(ms) * time.Millisecond
	}
	if bytes, err := strconv.ParseInt(settings["retention.bytes"], 10, 64); err == nil && bytes >= 0 && bytes < math.MaxInt64 {
		r.Bytes = bytes
	}
	return r
}

// Expiry says how Kafka can delete the waiting dead letters of a topic.
type Expiry struct {
	Topic   string    `json:"topic"`
	Time    time.Time `json:"time,omitzero"` // from when the oldest can expire; zero if time sets no limit
	Warning bool      `json:"warning"`       // half of its time is over
	Text    string    `json:"text"`
	Command string    `json:"command"` // removes the limits; it has no connection flags
}

// Expiry returns the most pressing Expiry of the counted dead letters, or nil if there is none. It passes over
// each topic for which lookUp fails, and gives lookUp at most TallyLimit for all of them.
func (t *Tally) Expiry(ctx context.Context, now time.Time, lookUp func(ctx context.Context, topic string) (Retention, error)) (first *Expiry) {
	ctx, cancel := context.WithTimeout(ctx, TallyLimit)
	defer cancel()
	for _, topic := range slices.Sorted(maps.Keys(t.oldestByTopic)) {
		r, err := lookUp(ctx, topic)
		if err != nil {
			continue
		}
		if e := r.expiry(topic, t.oldestByTopic[topic], now); e != nil && (first == nil || e.before(first)) {
			first = e
		}
	}
	return first
}

func (e *Expiry) before(other *Expiry) bool {
	if e.Warning != other.Warning {
		return e.Warning
	}
	return !e.Time.IsZero() && (other.Time.IsZero() || e.Time.Before(other.Time))
}

// expiry returns nil if the topic keeps a dead letter that was written at the given time for ever.
func (r Retention) expiry(topic string, written, now time.Time) *Expiry {
	e, name, settings := &Expiry{Topic: topic}, lease.Printable(topic), "retention.ms=-1"
	var sentences []string
	if r.Time >= 0 && !written.IsZero() {
		e.Time, e.Warning = written.Add(r.Time).UTC(), now.Sub(written) >= r.Time/2
		when := "at any moment"
		if left := e.Time.Sub(now).Truncate(time.Second); left > 0 {
			when = fmt.Sprintf("in %v, at %s", left, e.Time.Format(time.RFC3339))
		}
		sentences = append(sentences, fmt.Sprintf("The oldest waiting dead letter can expire %s, because topic %s has a retention of %v.", when, name, r.Time))
	}
	if r.Bytes >= 0 {
		sentences = append(sentences, fmt.Sprintf("Once a partition of topic %s exceeds %d bytes, its oldest dead letters can expire.", name, r.Bytes))
	}
	if r.Bytes >= 0 || r.Compacted {
		settings += ",retention.bytes=-1"
	}
	if r.Compacted {
		sentences = append(sentences, fmt.Sprintf("Topic %s is compacted, so a dead letter can be deleted once a later one has the same key.", name))
		settings += ",cleanup.policy=delete"
	}
	if sentences == nil {
		return nil
	}
	e.Text = strings.Join(sentences, " ")
	e.Command = "kafka-configs.sh --alter --entity-type topics" + explain.Flag("-entity-name", topic) + " --add-config " + settings
	return e
}

// Package deadletter defines what Run writes to a dead-letter topic: the headers, the limit on how
// often one message is dead-lettered, and the explanation when a write fails. Admin reads that
// topic through internal/admin/deadletters.
//
// The headers are a stored format. Their values are text, and their names and meanings never change.
package deadletter

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/IBM/sarama"
)

// The headers that every dead letter has. They describe the latest failure.
const (
	headerTopic     = "marshal-topic"
	headerPartition = "marshal-partition"
	headerOffset    = "marshal-offset"
	headerTimestamp = "marshal-timestamp"
	headerGroup     = "marshal-group"
	headerAttempts  = "marshal-attempts"
	headerError     = "marshal-error"
)

// headerPartitions is missing from the dead letters of release 0.16.0 and earlier.
const headerPartitions = "marshal-partitions"

// The headers that a dead letter has from its second round on.
const (
	headerRound          = "marshal-round"
	headerFirstTopic     = "marshal-first-topic"
	headerFirstPartition = "marshal-first-partition"
	headerFirstOffset    = "marshal-first-offset"
	headerFirstTimestamp = "marshal-first-timestamp"
)

// originHeaders names the headers of an Origin.
type originHeaders struct{ topic, partition, offset, timestamp string }

var (
	sourceHeaders = originHeaders{headerTopic, headerPartition, headerOffset, headerTimestamp}
	firstHeaders  = originHeaders{headerFirstTopic, headerFirstPartition, headerFirstOffset, headerFirstTimestamp}

	ownHeaders = []string{
		headerTopic, headerPartition, headerOffset, headerTimestamp, headerGroup, headerAttempts, headerError, headerPartitions,
		headerRound, headerFirstTopic, headerFirstPartition, headerFirstOffset, headerFirstTimestamp,
	}
)

// MaxRounds is how often one message may be written as a dead letter.
const MaxRounds = 7

// ErrLoop is the error for a message that has used up MaxRounds.
var ErrLoop = errors.New("dead letters are looping")

// Origin identifies a message. A number that is not known is -1.
type Origin struct {
	Topic     string
	Partition int32
	Offset    int64
	Timestamp int64 // Unix milliseconds
}

// Failure says who gave up on a message, and why.
type Failure struct {
	Group    string
	Attempts int
	Error    string

	Partitions int32 // of the message's topic at that time; 0 if unknown
}

// Info is the content of a dead letter's headers.
type Info struct {
	Failure
	Source Origin // the message that failed
	First  Origin // the message that failed in round 1
	Round  int    // 1, or more if Source was a dead letter or a copy of one
}

// Parse reads a dead letter's headers. It returns false if they are not those of a dead letter.
//
// Older workers append their seven headers in every round and keep all others. So the last value of
// each describes the latest failure, and every repetition counts as a round.
func Parse(headers []*sarama.RecordHeader) (Info, bool) {
	first, last, sets := values{}, values{}, 0
	for _, h := range headers {
		if !isOwn(h) {
			continue
		}
		name, value := string(h.Key), string(h.Value)
		if _, seen := first[name]; !seen {
			first[name] = value
		}
		if last[name] = value; name == headerTopic {
			sets++
			delete(last, headerPartitions) // an older worker has kept that of an earlier round
		}
	}
	if sets == 0 {
		return Info{}, false
	}
	info := Info{
		Failure: Failure{Group: last[headerGroup], Attempts: int(last.number(headerAttempts, 32)), Error: last[headerError]},
		Source:  last.origin(sourceHeaders),
		First:   last.origin(firstHeaders),
		Round:   int(min(max(last.number(headerRound, 32), 1)+int64(sets-1), math.MaxInt32)),
	}
	info.Partitions = int32(max(last.number(headerPartitions, 32), 0))
	if info.First.Topic == "" {
		info.First = first.origin(sourceHeaders)
	}
	return info, true
}

// Original rebuilds the message that failed from its dead letter, whose memory it shares. The headers
// of an earlier round are lost, because Headers has replaced them.
func (i Info) Original(letter *sarama.ConsumerMessage) *sarama.ConsumerMessage {
	m := &sarama.ConsumerMessage{
		Topic: i.Source.Topic, Partition: i.Source.Partition, Offset: i.Source.Offset,
		Key: letter.Key, Value: letter.Value, Headers: slices.DeleteFunc(slices.Clone(letter.Headers), isOwn),
	}
	if i.Source.Timestamp >= 0 {
		m.Timestamp = time.UnixMilli(i.Source.Timestamp)
	}
	return m
}

func isOwn(h *sarama.RecordHeader) bool { return slices.Contains(ownHeaders, string(h.Key)) }

// values holds header values by name.
type values map[string]string

// number returns -1 for a header that is missing or malformed.
func (v values) number(name string, bits int) int64 {
	n, err := strconv.ParseInt(v[name], 10, bits)
	if err != nil {
		return -1
	}
	return n
}

func (v values) origin(h originHeaders) Origin {
	return Origin{v[h.topic], int32(v.number(h.partition, 32)), v.number(h.offset, 64), v.number(h.timestamp, 64)}
}

// CheckLoop returns an error that wraps ErrLoop if m may not become a dead letter again. The text
// quotes none of m's headers, which any producer can set.
func CheckLoop(m *sarama.ConsumerMessage) error {
	if earlier, _ := Parse(m.Headers); earlier.Round >= MaxRounds {
		return fmt.Errorf("%w: the message has been a dead letter %d times", ErrLoop, earlier.Round)
	}
	return nil
}

// Headers returns the headers of m's dead letter: the application's, then one of each of ours.
func Headers(m *sarama.ConsumerMessage, f Failure) []sarama.RecordHeader {
	headers := make([]sarama.RecordHeader, 0, len(m.Headers)+len(ownHeaders))
	for _, h := range m.Headers {
		if !isOwn(h) {
			headers = append(headers, *h)
		}
	}
	add := func(name, value string) {
		headers = append(headers, sarama.RecordHeader{Key: []byte(name), Value: []byte(value)})
	}
	addOrigin := func(h originHeaders, o Origin) {
		add(h.topic, o.Topic)
		add(h.partition, strconv.Itoa(int(o.Partition)))
		add(h.offset, strconv.FormatInt(o.Offset, 10))
		add(h.timestamp, strconv.FormatInt(o.Timestamp, 10))
	}
	addOrigin(sourceHeaders, Origin{m.Topic, m.Partition, m.Offset, max(m.Timestamp.UnixMilli(), -1)})
	add(headerGroup, f.Group)
	add(headerAttempts, strconv.Itoa(f.Attempts))
	add(headerError, f.Error)
	if f.Partitions > 0 {
		add(headerPartitions, strconv.Itoa(int(f.Partitions)))
	}
	if earlier, again := Parse(m.Headers); again {
		add(headerRound, strconv.FormatInt(int64(earlier.Round)+1, 10))
		addOrigin(firstHeaders, earlier.First)
	}
	return headers
}

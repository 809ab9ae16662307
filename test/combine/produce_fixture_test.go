package combine

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// This file extends the fixture for the tests of the producer, in produce_*_test.go.

// withGateway runs f with a fixture whose processes connect through a gateway.
func withGateway(t *testing.T, partitions int32, exactlyOnce bool, f func(*testing.T, *fixture), options ...testutil.Option) {
	withFixture(t, partitions, func(t *testing.T, s *fixture) {
		s.gateway = newGateway(t, s.k)
		s.co.ExactlyOnce = exactlyOnce
		f(t, s)
	}, options...)
}

// withAndWithoutExactlyOnce calls withGateway in two subtests, one without ExactlyOnce and one with it.
func withAndWithoutExactlyOnce(t *testing.T, name string, partitions int32, f func(*testing.T, *fixture), options ...testutil.Option) {
	t.Run(name+"/plain", func(t *testing.T) { withGateway(t, partitions, false, f, options...) })
	t.Run(name+"/ExactlyOnce", func(t *testing.T) { withGateway(t, partitions, true, f, options...) })
}

// cycle returns a key function that cycles through n keys.
func cycle(n int) func(int) string { return func(i int) string { return distinctKey(i % n) } }

// outputOf returns an output with the key of a message. Its value is the message's offset and a space,
// padded to size bytes.
func outputOf(m *marshal.Message, topic string, size int) marshal.Output {
	label := fmt.Sprint(m.Offset, " ")
	value := make([]byte, max(size, len(label)))
	copy(value, label)
	return marshal.Output{Topic: topic, Key: m.Key, Value: value}
}

// numberIn returns the number with which the value of a record starts, or -1.
func numberIn(r *kgo.Record) int {
	label, _, _ := bytes.Cut(r.Value, []byte(" "))
	offset, err := strconv.Atoi(string(label))
	if err != nil {
		return -1
	}
	return offset
}

// startCopying starts a process that emits one output of the given size for each message.
func (s *fixture) startCopying(topic string, size int) *process {
	return s.start("a", s.perMessage(func(m *marshal.Message) error { return m.Emit(outputOf(m, topic, size)) }))
}

// read returns the committed records of a topic.
func (s *fixture) read(topic string) []*kgo.Record {
	records, err := readCommitted(s.k, topic, int32(len(s.k.Kfake().PartitionInfos(topic))))
	must(s.t, err)
	return records
}

// offsetsByKey lists the offsets of messages for each key, in the order of their outputs.
type offsetsByKey map[string][]int

func (s *fixture) outputs(topic string) offsetsByKey {
	found := offsetsByKey{}
	for _, r := range s.read(topic) {
		found[string(r.Key)] = append(found[string(r.Key)], numberIn(r))
	}
	return found
}

// onceEach returns the expected outputs for n messages that were appended with put: one for each message.
func onceEach(n int, key func(int) string) offsetsByKey {
	due := offsetsByKey{}
	for i := range n {
		due[key(i)] = append(due[key(i)], i)
	}
	return due
}

// without returns o without one message.
func (o offsetsByKey) without(offset int) offsetsByKey {
	return o.cut(offset, func(offsets []int, i int) []int { return slices.Concat(offsets[:i], offsets[i+1:]) })
}

// blockedAt returns o without a message, and without the later messages of its key.
func (o offsetsByKey) blockedAt(offset int) offsetsByKey {
	return o.cut(offset, func(offsets []int, i int) []int { return offsets[:i] })
}

func (o offsetsByKey) cut(offset int, rest func(offsets []int, i int) []int) offsetsByKey {
	result := offsetsByKey{}
	for key, offsets := range o {
		if i := slices.Index(offsets, offset); i >= 0 {
			offsets = rest(offsets, i)
		}
		if len(offsets) > 0 {
			result[key] = offsets
		}
	}
	return result
}

// awaitCommit waits until the group's offset in Kafka is n for each partition of t.
func (s *fixture) awaitCommit(n int, limit time.Duration) {
	s.t.Helper()
	deadline := time.Now().Add(limit)
	for partition := range int32(len(s.k.Kfake().PartitionInfos("t"))) {
		for s.committed(partition) != int64(n) {
			if time.Now().After(deadline) {
				s.t.Fatalf("t/%d is at offset %d after %v, want %d", partition, s.committed(partition), limit, n)
			}
			time.Sleep(100 * ms)
		}
	}
}

// admin returns the Admin of an operator who connects directly.
func (s *fixture) admin() *marshal.Admin {
	operator, err := marshal.Dial("operator", s.k.Addrs(), marshal.WithSaramaConfig(s.k.Config("operator")), marshal.WithLogger(quietLogger()))
	must(s.t, err)
	s.t.Cleanup(func() { operator.Terminate() })
	return operator.Admin()
}

// assertReported checks that Healthy and Why report the message at an offset of t/0.
func (s *fixture) assertReported(p *process, offset int) {
	s.t.Helper()
	assert.Regexp(s.t, fmt.Sprintf(`t/0\b.*\b%d\b`, offset), fmt.Sprint(p.c.Healthy()), "Healthy")
	diagnosis, err := s.admin().Why(bg, "g", "t", 0)
	must(s.t, err)
	named := slices.ContainsFunc(diagnosis.Problems, func(p marshal.Problem) bool { return p.Offset == int64(offset) })
	assert.True(s.t, named, "Why does not name offset %d: %+v", offset, diagnosis.Problems)
}

func (p *process) assertRecovers(t *testing.T) {
	t.Helper()
	assert.True(t, within(30*time.Second, func() bool { return p.c.Healthy() == nil }), "Healthy: %v", p.c.Healthy())
}

// warnings returns the warnings and errors that the processes have logged, except for the one about
// having a single broker.
func (s *fixture) warnings() []string {
	return slices.DeleteFunc(strings.Split(s.logText(), "\n"), func(line string) bool {
		severe := strings.Contains(line, "level=warning") || strings.Contains(line, "level=error")
		return !severe || strings.Contains(line, "replication factor 1")
	})
}

package main

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/run/deadletter"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

// distantLetters is a group with one dead letter in each partition of its dead-letter topic. Their messages are gone.
// Commands reach it with a round trip of 100 ms, and give up after 3 s without progress.
type distantLetters struct {
	*testenv.Broker
	t *testing.T
}

// newDistantLetters writes n dead letters. source returns the partition that each one came from.
func newDistantLetters(t *testing.T, n int32, source func(i int32) (string, int32)) distantLetters {
	d := distantLetters{testenv.NewBroker(t, testutil.WithTopic("t", n), testutil.WithTopic("dead", n)), t}
	m, err := marshal.NewMarshaler("a", testenv.Group, d.Addrs(), marshal.WithSaramaConfig(d.Config("a")), marshal.WithLogger(testutil.Logger(t)))
	require.NoError(t, err)
	t.Cleanup(m.Terminate)
	for i := range n {
		m := &sarama.ConsumerMessage{Key: []byte("k"), Timestamp: time.Now()}
		m.Topic, m.Partition = source(i)
		letter := testutil.Message{Key: m.Key}
		for _, h := range deadletter.Headers(m, deadletter.Failure{Group: testenv.Group, Error: "bad"}) {
			letter.Headers = append(letter.Headers, kmsg.Header{Key: string(h.Key), Value: h.Value})
		}
		_, err := d.Produce("dead", i, letter)
		require.NoError(t, err)
	}
	return d
}

func (d distantLetters) command(line string) string {
	args := append(strings.Fields(line), "-brokers", d.Addrs()[0], "-group", testenv.Group, "-dead-letter-topic", "dead", "-timeout", "3s")
	network := linkedNetwork{d.NewLink(unlimited, 100*time.Millisecond), memnet.Of(d.t)}
	var out bytes.Buffer
	code := run(context.WithValue(d.t.Context(), networkKey{}, network), args, &out, &out)
	return fmt.Sprintf("%sexit code %d", &out, code)
}

func emptyPartition(i int32) (string, int32) { return "t", i }

func TestCommandsCountSourcesWithoutMessagesAsProgress(t *testing.T) {
	for name, source := range map[string]func(int32) (string, int32){
		"empty partitions": emptyPartition,
		"deleted topics":   func(i int32) (string, int32) { return fmt.Sprint("gone", i), 0 },
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			d := newDistantLetters(t, 40, source)
			out := d.command("replay -n")
			assert.Contains(t, out, "(gone)")
			assert.Contains(t, out, "exit code 0")
			assert.Equal(t, "Group g has 0 superseded of 40 waiting dead letters.\nexit code 0", d.command("deadletters -superseded"))
		})
	}
}

func TestReplayReportsABrokerThatHangsAmongEmptyPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		d := newDistantLetters(t, 40, emptyPartition)
		const hangsAfter = 10 * time.Second // some of the partitions are compared by then
		time.AfterFunc(hangsAfter, func() { d.Faults().Add(testutil.Fault{Keys: []kmsg.Key{kmsg.ListOffsets}, Do: testutil.Freeze}) })
		began := time.Now()
		out := d.command("replay -n")
		assert.Contains(t, out, "no progress for 3s")
		assert.Contains(t, out, d.Addrs()[0])
		assert.InDelta(t, hangsAfter+3*time.Second, time.Since(began), float64(300*time.Millisecond))
	})
}

func TestDiscardCountsEachRecordedPartitionAsProgress(t *testing.T) {
	simulate(t, func(t *testing.T) {
		out := newDistantLetters(t, 250, emptyPartition).command("discard -all")
		assert.Contains(t, out, "Discarded 250 of 250")
		assert.Contains(t, out, "exit code 0")
	})
}

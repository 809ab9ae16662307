package combine

import (
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// A record compresses to half its size, which is below the limit. But its topic has compression.type=uncompressed,
// so the broker checks the full size.
func TestAdvisedSizeLimitSufficesIfTheBrokerDecompressesTheRecord(t *testing.T) {
	noise := make([]byte, 70*kB)
	rand.Read(noise)
	value := hex.AppendEncode(nil, noise)
	for _, test := range rounds.First(1, []struct {
		topic, setting string
		err            *kerr.Error
		exactlyOnce    bool
	}{
		{"out", "max.message.bytes", kerr.MessageTooLarge, false},
		{"dlq", "max.message.bytes", kerr.MessageTooLarge, false},
		{"dlq", "segment.bytes", kerr.RecordListTooLarge, true},
	}) {
		topic, setting := test.topic, test.setting
		t.Run(topic+"/"+setting, func(t *testing.T) {
			withGateway(t, 1, test.exactlyOnce, func(t *testing.T, s *fixture) {
				handle := copyTo("out")
				if topic == "dlq" {
					handle = func(*marshal.Message) error { return marshal.Permanent(errDown) }
				}
				limit := 100 * kB
				s.gateway.refuseBatches(test.err, func(b batch) bool { return b.Topic == topic && uncompressedSize(b) > limit })
				s.ro.DeadLetterTopic = "dlq"
				s.start("a", s.perMessage(handle))
				_, err := s.k.Produce("t", 0, testutil.Message{Key: []byte("key"), Value: value})
				must(t, err)
				time.Sleep(4 * time.Second)

				diagnosis, err := s.admin().Why(bg, "g", "t", 0)
				must(t, err)
				advised := func(text string) int {
					match := regexp.MustCompile(setting + `[a-z; ]* above (\d+)`).FindStringSubmatch(text)
					require.NotNil(t, match, text)
					size, _ := strconv.Atoi(match[1])
					return size
				}
				enough := advised(s.logText())
				assert.InDelta(t, len(value), enough, 5*kB)
				assert.Equal(t, enough, advised(fmt.Sprint(diagnosis.Problems)))

				s.gateway.locked(func() { limit = enough })
				s.awaitCommit(1, time.Minute)
				assert.Equal(t, []string{"key"}, s.keysIn(topic))
			})
		})
	}
}

// uncompressedSize returns about the size that a batch has without compression.
func uncompressedSize(b batch) int {
	const batchHeader, recordHeader, lengths = 61, 12, 4
	size := batchHeader
	for _, r := range b.records() {
		size += recordHeader + len(r.Key) + len(r.Value)
		for _, h := range r.Headers {
			size += lengths + len(h.Key) + len(h.Value)
		}
	}
	return size
}

package combine

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// copyText copies 200 kB of text from t, half of it to out and half as dead letters. It checks what
// arrives, and returns the size of the outputs before compression.
func (s *fixture) copyText(codec sarama.CompressionCodec, level int) (bytes int) {
	const n = 200
	r := rand.New(rand.NewPCG(1, 1))
	messages := make([]testutil.Message, n)
	due := map[string][]string{}
	for i := range messages {
		m := &messages[i]
		for len(m.Value) < kB {
			m.Value = fmt.Appendf(m.Value, `{"order":%d,"state":%q},`, r.IntN(100), pick(r, "placed", "paid", "shipped"))
		}
		m.Key = []byte("key")
		topic := []string{"out", "dlq"}[i%2]
		due[topic] = append(due[topic], string(m.Value))
		if topic == "out" {
			bytes += len(m.Value)
		}
	}
	_, err := s.k.Produce("t", 0, messages...)
	must(s.t, err)

	s.ro.DeadLetterTopic = "dlq"
	s.configure = func(c *sarama.Config) { c.Producer.Compression, c.Producer.CompressionLevel = codec, level }
	p := s.start("a", s.perMessage(func(m *marshal.Message) error {
		if m.Offset%2 == 1 {
			return marshal.Permanent(errDown)
		}
		return copyTo("out")(m)
	}))
	s.awaitCommit(n, time.Minute)
	p.assertRecovers(s.t)
	for topic, values := range due {
		records := s.read(topic)
		require.Equal(s.t, len(values), len(records), topic)
		for i, record := range records {
			require.Equal(s.t, values[i], string(record.Value), "%s@%d", topic, record.Offset)
		}
	}
	return bytes
}

// codecsOf returns the codecs of the batches that have been sent to a topic.
func (s *fixture) codecsOf(topic string) map[sarama.CompressionCodec]bool {
	codecs := map[sarama.CompressionCodec]bool{}
	for _, b := range s.gateway.sent(topic) {
		codecs[sarama.CompressionCodec(b.codec)] = true
	}
	return codecs
}

func (s *fixture) assertOneWarningAboutCompression() {
	s.t.Helper()
	var matching []string
	for _, line := range s.warnings() {
		if aboutCompression.MatchString(line) {
			matching = append(matching, line)
		}
	}
	assert.Len(s.t, matching, 1)
}

var (
	aboutCompression = regexp.MustCompile(`(?i)compress|codec`)
	uncompressed     = map[sarama.CompressionCodec]bool{sarama.CompressionNone: true}
)

func TestCompressionAppliesToOutputsAndDeadLettersOnly(t *testing.T) {
	for _, codec := range []sarama.CompressionCodec{
		sarama.CompressionGZIP, sarama.CompressionSnappy, sarama.CompressionLZ4, sarama.CompressionZSTD,
	} {
		withAndWithoutExactlyOnce(t, codec.String(), 1, func(t *testing.T, s *fixture) {
			bytes := s.copyText(codec, sarama.CompressionLevelDefault)
			t.Logf("%d bytes for %d", s.gateway.bytesSent("out"), bytes)
			assert.Less(t, s.gateway.bytesSent("out"), bytes/2)
			assert.Contains(t, s.codecsOf("out"), codec)
			assert.Contains(t, s.codecsOf("dlq"), codec)
			assert.Equal(t, uncompressed, s.codecsOf(marshal.MarshalTopic))
			assert.NotRegexp(t, aboutCompression, s.logText())
		})
	}
}

func TestHigherCompressionLevelSendsFewerBytes(t *testing.T) {
	for _, codec := range []sarama.CompressionCodec{sarama.CompressionGZIP, sarama.CompressionZSTD} {
		t.Run(codec.String(), func(t *testing.T) {
			bytesAt := func(level int) (bytes int) {
				withGateway(t, 1, true, func(t *testing.T, s *fixture) {
					s.copyText(codec, level)
					bytes = s.gateway.bytesSent("out")
				})
				return bytes
			}
			assert.Less(t, bytesAt(9), bytesAt(1)*95/100)
		})
	}
}

func TestUnknownCodecFallsBackToNoCompression(t *testing.T) {
	withAndWithoutExactlyOnce(t, "7", 1, func(t *testing.T, s *fixture) {
		s.copyText(7, sarama.CompressionLevelDefault)
		assert.Equal(t, uncompressed, s.codecsOf("out"))
		assert.Equal(t, uncompressed, s.codecsOf("dlq"))
		s.assertOneWarningAboutCompression()
	})
}

func TestRefusedCodecFallsBackToNoCompression(t *testing.T) {
	for _, err := range []*kerr.Error{kerr.UnsupportedCompressionType, kerr.UnsupportedForMessageFormat} {
		withAndWithoutExactlyOnce(t, err.Message, 1, func(t *testing.T, s *fixture) {
			s.gateway.refuseBatches(err, func(b batch) bool { return b.codec() != kgo.CodecNone })
			s.copyText(sarama.CompressionSnappy, sarama.CompressionLevelDefault)
			s.assertOneWarningAboutCompression()
			for _, r := range s.read("out") {
				require.GreaterOrEqual(t, r.ProducerID, int64(0), "the writes stay idempotent")
			}
		})
	}
}

// A record that is too large only before compression is written, as Kafka limits the compressed batch.
func TestARecordThatFitsOnlyWhenCompressedIsWritten(t *testing.T) {
	const n = 3
	withAndWithoutExactlyOnce(t, "zstd", 1, func(t *testing.T, s *fixture) {
		s.configure = func(c *sarama.Config) { c.Producer.Compression = sarama.CompressionZSTD }
		s.limitBatches("out", 65_536)
		s.put(0, n, cycle(5))
		s.startCopying("out", 2*mB)
		s.awaitCommit(n, time.Minute)
		assert.Equal(t, onceEach(n, cycle(5)), s.outputs("out"))
	})
}

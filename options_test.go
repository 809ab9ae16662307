package marshal

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/kafka/scram"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// buffered returns the number of bytes that are decoded but not delivered, and the number of partitions
// that hold any.
func buffered(c *Consumer) (bytes, of int) {
	for _, cl := range c.running() {
		for _, p := range cl.partitions() {
			bytes += p.buffer.Status().Bytes
			if p.buffer.Status().Bytes > 0 {
				of++
			}
		}
	}
	return bytes, of
}

func TestMemoryIsBoundedWithManyUnreadPartitions(t *testing.T) {
	const partitions, limit = 32, 4 << 20
	b := newEnv(t)
	require.NoError(t, b.CreateTopic("t", partitions, nil))
	for p := range int32(partitions) {
		_, err := b.Fill("t", p, 2000, 1000) // four batches of half a MiB
		require.NoError(t, err)
	}
	before := testenv.LiveHeap()
	c := b.consumer(b.marshaler("a"), ConsumerOptions{MaxBufferedBytes: limit, MaxWait: 50 * time.Millisecond, DrainTimeout: time.Millisecond}, "t")
	most := 0
	var quiet time.Time
	eventually(t, "the buffer to fill", func() bool {
		now, _ := buffered(c)
		if now > most || now == 0 {
			most, quiet = now, time.Now()
		}
		return time.Since(quiet) > time.Second
	})
	bytes, of := buffered(c)
	grown := testenv.LiveHeap() - before
	t.Logf("%d bytes buffered in %d partitions; the heap grew by %d", bytes, of, grown)
	const batch = 530 * 1020
	assert.LessOrEqual(t, bytes, limit+3*batch, "the limit may be exceeded by one batch for each of the two connections, and one more")
	assert.LessOrEqual(t, grown, int64(limit+3*batch+otherHeap))
	k := collect(t, c)
	waitFor(t, "all messages, once the application reads", func() bool { return k.count() == 2000*partitions })
}

func TestStalledPartitionsWithFullBuffersDoNotStarveOthers(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 16, nil))
		for p := range int32(16) {
			_, err := b.Fill("t", p, 2000, 1000)
			require.NoError(t, err)
		}
		const limit = 2 << 20
		c := b.consumer(b.marshaler("a"), ConsumerOptions{ClaimEntireTopic: whole, MaxInFlight: 600, MaxBufferedBytes: limit, MaxWait: 50 * time.Millisecond, DrainTimeout: time.Millisecond}, "t")
		var held []*Message
		var mu sync.Mutex
		k := collectBut(t, c, func(m *Message) bool {
			mu.Lock()
			defer mu.Unlock()
			if m.Partition < 12 {
				held = append(held, m)
			}
			return m.Partition < 12
		})
		waitFor(t, "the messages of the other partitions", func() bool { return k.count() >= 12*600+4*2000 })
		bytes, _ := buffered(c)
		assert.LessOrEqual(t, bytes, limit+3*530*1020)
		mu.Lock()
		for _, m := range held {
			require.NoError(t, m.Commit())
		}
		mu.Unlock()
		waitFor(t, "the stalled partitions to resume", func() bool { return k.count() >= 12*1200+4*2000 })
		for p := range int32(16) {
			got := k.offsets("t", p)
			assert.Equal(t, upTo(int64(len(got))), got, "messages must be in order, without gaps")
		}
	})
}

// logRecorder is a logrus hook that records every entry with its fields.
type logRecorder struct {
	mu sync.Mutex
	b  strings.Builder
}

func (l *logRecorder) Levels() []logrus.Level { return logrus.AllLevels }

func (l *logRecorder) Fire(e *logrus.Entry) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	fmt.Fprintf(&l.b, "%s %v\n", e.Message, e.Data)
	return nil
}

func TestSecretsAppearInNoLogErrorOrState(t *testing.T) {
	const secret, wrong = "hunter2-distinctive", "swordfish-distinctive"
	for _, mechanism := range []sarama.SASLMechanism{sarama.SASLTypePlaintext, sarama.SASLTypeSCRAMSHA256, sarama.SASLTypeSCRAMSHA512} {
		simulateSubtest(t, string(mechanism), func(t *testing.T) {
			b := newEnvWith(t, testutil.WithUser(sarama.SASLTypePlaintext, "user", secret), testutil.WithUser(string(mechanism), "user", secret))
			require.NoError(t, b.CreateTopic("t", 4, nil))
			b.ProduceNumbered("t", 4, 0, 10)
			log, logged := testutil.Logger(t), &logRecorder{}
			log.SetLevel(logrus.TraceLevel)
			log.AddHook(logged)
			login := func(client, password string) Option {
				cfg := b.Config(client)
				cfg.Net.SASL.Password = password
				if mechanism != sarama.SASLTypePlaintext {
					cfg.Net.SASL.Mechanism, cfg.Net.SASL.SCRAMClientGeneratorFunc = mechanism, scram.Generator(mechanism, nil)
				}
				return WithSaramaConfig(cfg)
			}
			option := login("bad", wrong)
			_, refused := DialContext(within(t, 3*time.Second), "bad", b.Addrs(), option, WithLogger(log))
			require.Error(t, refused) // this broker closes the connection
			_, unreached := DialContext(within(t, time.Second), "none", []string{testenv.RefusingAddr(t)}, login("none", wrong), WithLogger(log))
			require.Error(t, unreached)

			m := b.marshaler("a", login("a", secret), WithLogger(log))
			ear := listen(t, m)
			c := b.consumer(m, ConsumerOptions{}, "t")
			k := collect(t, c)
			eventually(t, "all messages", func() bool { return k.count() == 40 })
			var accepting atomic.Bool
			b.Kfake().ControlKey(int16(kmsg.SASLAuthenticate), func(kr kmsg.Request) (kmsg.Response, error, bool) {
				b.Kfake().KeepControl()
				if accepting.Load() {
					return nil, nil, false
				}
				resp := kr.ResponseKind().(*kmsg.SASLAuthenticateResponse)
				resp.ErrorCode, resp.ErrorMessage = 58, kmsg.StringPtr("not any more")
				return resp, nil, true
			})
			_, rejected := DialContext(within(t, 3*time.Second), "bad", b.Addrs(), option, WithLogger(log))
			require.ErrorIs(t, rejected, ErrAuthentication)
			b.Faults().Kill("a")
			eventually(t, "the credentials to be rejected", func() bool { return errors.Is(m.Healthy(), ErrAuthentication) })
			m.PrintState()
			texts := []string{refused.Error(), rejected.Error(), unreached.Error(), m.Healthy().Error(), m.State().String(), fmt.Sprintf("%+v %+v", m.State(), c.Stats())}
			end, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			if err := m.Close(end); err != nil {
				texts = append(texts, err.Error())
			}
			accepting.Store(true)
			k.stop()
			cluster := &KafkaCluster{name: m.cluster.name, settings: m.cluster.settings} // copies only the immutable fields; the others cannot be read without locks
			member := &Marshaler{cluster: cluster}
			for _, format := range []string{"%v", "%+v", "%#v", "%s"} {
				for _, of := range []any{cluster, member, &Consumer{m: member}, option, &PartitionError{Err: refused}} {
					texts = append(texts, fmt.Sprintf(format, of))
				}
				texts = append(texts, fmt.Sprintf(format, refused), fmt.Sprintf(format, unreached), fmt.Sprintf(format, ear.of()))
			}
			logged.mu.Lock()
			texts = append(texts, logged.b.String())
			logged.mu.Unlock()
			for _, text := range texts {
				for _, word := range []string{secret, wrong} {
					assert.NotContains(t, text, word)
				}
			}
		})
	}
}

func TestSettingsDefaultsAndLeaseLimits(t *testing.T) {
	s, err := newSettings(nil)
	require.NoError(t, err)
	assert.Equal(t, LeaseTTL, s.ttl)
	assert.Equal(t, HeartbeatInterval, s.heartbeat)
	assert.Equal(t, MarshalTopic, s.topic)
	assert.Same(t, logrus.StandardLogger(), s.log)
	assert.Equal(t, "__marshal", MarshalTopic)
	for _, c := range []struct{ ttl, beat, want time.Duration }{
		{5 * time.Second, 0, time.Second}, {30 * time.Second, 0, HeartbeatInterval}, {30 * time.Second, 6 * time.Second, 6 * time.Second},
		{300 * time.Millisecond, 0, 60 * time.Millisecond}, {0, time.Second, time.Second},
	} {
		s, err := newSettings([]Option{WithLease(c.ttl, c.beat)})
		require.NoError(t, err)
		assert.Equal(t, c.want, s.heartbeat)
	}
	for _, bad := range []Option{
		WithLease(299*time.Millisecond, 0), WithLease(30*time.Second+1, 0), WithLease(10*time.Second, 2*time.Second+1), WithLease(0, -1), WithLogger(nil),
	} {
		_, err := newSettings([]Option{bad})
		assert.Error(t, err)
	}
}

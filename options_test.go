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

// buffered sums up what is decoded and not handed out, and tells of how many partitions there is something.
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

func TestMemoryIsBoundedWhenNobodyReadsHoweverManyPartitions(t *testing.T) {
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
	eventually(t, "a buffer that is full", func() bool {
		now, _ := buffered(c)
		if now > most || now == 0 {
			most, quiet = now, time.Now()
		}
		return time.Since(quiet) > time.Second
	})
	bytes, of := buffered(c)
	grown := testenv.LiveHeap() - before
	t.Logf("%d bytes buffered of %d partitions, heap grown by %d", bytes, of, grown)
	const batch = 530 * 1020
	assert.LessOrEqual(t, bytes, limit+3*batch, "one of each of the two connections, and one that was let past")
	assert.LessOrEqual(t, grown, int64(limit+3*batch+otherHeap))
	k := collect(t, c)
	waitFor(t, "all, once somebody reads", func() bool { return k.count() == 2000*partitions })
}

func TestPartitionsThatStandStillWithAFullBufferDoNotStarveTheOthers(t *testing.T) {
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
		waitFor(t, "the others", func() bool { return k.count() >= 12*600+4*2000 })
		bytes, _ := buffered(c)
		assert.LessOrEqual(t, bytes, limit+3*530*1020)
		mu.Lock()
		for _, m := range held {
			require.NoError(t, m.Commit())
		}
		mu.Unlock()
		waitFor(t, "some of those that stood still", func() bool { return k.count() >= 12*1200+4*2000 })
		for p := range int32(16) {
			got := k.offsets("t", p)
			assert.Equal(t, upTo(int64(len(got))), got, "in order, without a gap")
		}
	})
}

// everything remembers what is logged, with its fields.
type everything struct {
	mu sync.Mutex
	b  strings.Builder
}

func (l *everything) Levels() []logrus.Level { return logrus.AllLevels }

func (l *everything) Fire(e *logrus.Entry) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	fmt.Fprintf(&l.b, "%s %v\n", e.Message, e.Data)
	return nil
}

func TestSecretsAreInNoTextThatTheLibraryGives(t *testing.T) {
	const secret, wrong = "hunter2-distinctive", "swordfish-distinctive"
	for _, mechanism := range []sarama.SASLMechanism{sarama.SASLTypePlaintext, sarama.SASLTypeSCRAMSHA256, sarama.SASLTypeSCRAMSHA512} {
		simulateSubtest(t, string(mechanism), func(t *testing.T) {
			b := newEnvWith(t, testutil.WithUser(sarama.SASLTypePlaintext, "user", secret), testutil.WithUser(string(mechanism), "user", secret))
			require.NoError(t, b.CreateTopic("t", 4, nil))
			b.ProduceNumbered("t", 4, 0, 10)
			log, told := testutil.Logger(t), &everything{}
			log.SetLevel(logrus.TraceLevel)
			log.AddHook(told)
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
			require.Error(t, refused) // this broker hangs up
			_, unreached := DialContext(within(t, time.Second), "none", []string{testenv.RefusingAddr(t)}, login("none", wrong), WithLogger(log))
			require.Error(t, unreached)

			m := b.marshaler("a", login("a", secret), WithLogger(log))
			ear := listen(t, m)
			c := b.consumer(m, ConsumerOptions{}, "t")
			k := collect(t, c)
			eventually(t, "all", func() bool { return k.count() == 40 })
			var trusts atomic.Bool
			b.Kfake().ControlKey(int16(kmsg.SASLAuthenticate), func(kr kmsg.Request) (kmsg.Response, error, bool) {
				b.Kfake().KeepControl()
				if trusts.Load() {
					return nil, nil, false
				}
				resp := kr.ResponseKind().(*kmsg.SASLAuthenticateResponse)
				resp.ErrorCode, resp.ErrorMessage = 58, kmsg.StringPtr("not any more")
				return resp, nil, true
			})
			_, said := DialContext(within(t, 3*time.Second), "bad", b.Addrs(), option, WithLogger(log))
			require.ErrorIs(t, said, ErrAuthentication)
			b.Faults().Kill("a")
			eventually(t, "credentials that are refused", func() bool { return errors.Is(m.Healthy(), ErrAuthentication) })
			m.PrintState()
			texts := []string{refused.Error(), said.Error(), unreached.Error(), m.Healthy().Error(), m.State().String(), fmt.Sprintf("%+v %+v", m.State(), c.Stats())}
			end, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			if err := m.Close(end); err != nil {
				texts = append(texts, err.Error())
			}
			trusts.Store(true)
			k.stop()
			cluster := &KafkaCluster{name: m.cluster.name, settings: m.cluster.settings} // all that does not change: the rest cannot be read without its locks
			member := &Marshaler{cluster: cluster}
			for _, format := range []string{"%v", "%+v", "%#v", "%s"} {
				for _, of := range []any{cluster, member, &Consumer{m: member}, option, &PartitionError{Err: refused}} {
					texts = append(texts, fmt.Sprintf(format, of))
				}
				texts = append(texts, fmt.Sprintf(format, refused), fmt.Sprintf(format, unreached), fmt.Sprintf(format, ear.of()))
			}
			told.mu.Lock()
			texts = append(texts, told.b.String())
			told.mu.Unlock()
			for _, text := range texts {
				for _, word := range []string{secret, wrong} {
					assert.NotContains(t, text, word)
				}
			}
		})
	}
}

func TestTheDefaultsOfAProcess(t *testing.T) {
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

package marshal

import (
	"context"
	"errors"
	"fmt"
	"io"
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
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// Each lost claim is logged in one line that says what an operator needs: the partition, the reason,
// its committed offset and its new owner.
func TestLostClaimIsLoggedOnceWithDetails(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		log, seen := testenv.CaptureLogs(t)
		m1 := b.marshaler("p", shortLease, WithLogger(log))
		heard := listen(t, m1)
		c1 := b.consumer(m1, ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t")
		k := collect(t, c1)
		eventually(t, "all messages to be committed", func() bool { return k.Count() == 40 && c1.Lag() == 0 })
		require.NoError(t, c1.Flush(within(t, patience)))
		f := b.Faults().Add(testutil.Fault{Client: "p", Do: testutil.Freeze})
		m2 := b.marshaler("q")
		c2 := b.consumer(m2, ConsumerOptions{}, "t")
		eventually(t, "member q to own all partitions", func() bool { return claimCount(m2) == 4 && len(c2.Stats().Partitions) == 4 })
		f.Remove()
		eventually(t, "member p to lose its claims", func() bool { return len(heard.Of(ClaimLost)) == 4 })
		for p := range int32(4) {
			name := fmt.Sprintf("claim of t/%d lost: ", p)
			eventually(t, "the warning", func() bool { return seen.Count("warning", name) == 1 })
			assert.True(t, seen.WaitFor("warning: marshal: "+name, "its committed offset was 10"), name)
		}
		for _, e := range heard.Of(ClaimLost) {
			assert.EqualValues(t, 10, e.Offset)
			assert.Equal(t, "t", e.Topic)
			assert.ErrorIs(t, e.Err, ErrClaimLost)
			assert.Positive(t, e.Token)
		}
		assert.Zero(t, seen.Count("error", ""))

		// If another instance has taken over a single claim, the event names that instance, as the
		// world state records it.
		m2.group.mu.Lock()
		defer m2.group.mu.Unlock()
		for key, c := range m2.claims {
			w := m2.group.Log().World()
			l, _ := w.Lease(key)
			was := m2.instance
			m2.instance[0]++ // as if another instance owned the claim
			e := m2.loss(key, c, "taken over")
			m2.instance = was
			assert.Equal(t, l.Instance.String(), e.Instance)
			assert.Equal(t, "q", e.Client)
			assert.Contains(t, e.Text, "taken over; its committed offset was")
			assert.Contains(t, e.Text, "q ("+l.Instance.String()+") holds it now")
			break
		}
	})
}

// blockedWriter is a log output that blocks until the test ends.
type blockedWriter struct{ free <-chan struct{} }

func (s blockedWriter) Write(p []byte) (int, error) {
	<-s.free
	return len(p), nil
}

func TestBlockedLoggerDelaysCloseOnlyBriefly(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		log, free := logrus.New(), make(chan struct{})
		defer close(free)
		log.SetOutput(blockedWriter{free})
		log.SetNoLock() // the fake clock stops while a goroutine waits for a lock
		m, err := NewMarshaler("a", testGroup, b.Addrs(), b.network(), longLease, WithLogger(log))
		require.NoError(t, err)
		k := collect(t, b.consumer(m, ConsumerOptions{}, "t"))
		b.ProduceNumbered("t", 4, 0, 10)
		eventually(t, "messages", func() bool { return k.Count() == 40 })
		for range 2 * problems.QueueSize {
			m.PrintState()
		}
		began := time.Now()
		require.NoError(t, m.Close(within(t, patience)))
		assert.Less(t, time.Since(began), 4*time.Second)
		began = time.Now()
		m.cluster.logger.LogNow(logrus.WarnLevel, nil, "the last words")
		assert.Less(t, time.Since(began), 3*time.Second)
	})
}

func TestLoggerWritesAStateLongerThanItsQueueInFull(t *testing.T) {
	log, seen := logrus.New(), &testenv.Logs{}
	log.SetOutput(io.Discard)
	log.AddHook(seen)
	r := problems.NewAsyncLogger(log)
	m := &Marshaler{cluster: &KafkaCluster{logger: r}}
	var texts []string
	for i := range 3 * problems.QueueSize {
		texts = append(texts, fmt.Sprintf("t/%d", i))
	}
	r.Log(logrus.InfoLevel, m.fields(), texts...)
	r.Log(logrus.InfoLevel, m.fields(), "after it")
	eventually(t, "all lines", func() bool { return seen.Has("info", "after it") })
	r.Close()
	require.Len(t, seen.Lines(), 3*problems.QueueSize+1)
	assert.Equal(t, "info: t/0", seen.Lines()[0])
	assert.Equal(t, "info: after it", seen.Lines()[3*problems.QueueSize])
	assert.False(t, seen.Has("warning", "dropped"))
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
			events := listen(t, m)
			c := b.consumer(m, ConsumerOptions{}, "t")
			k := collect(t, c)
			eventually(t, "all messages", func() bool { return k.Count() == 40 })
			var accepting atomic.Bool
			b.Kfake().ControlKey(int16(kmsg.SASLAuthenticate), func(kr kmsg.Request) (kmsg.Response, error, bool) {
				b.Kfake().KeepControl()
				if accepting.Load() {
					return nil, nil, false
				}
				resp := kr.ResponseKind().(*kmsg.SASLAuthenticateResponse)
				resp.ErrorCode, resp.ErrorMessage = 58, new("not any more")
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
			k.Stop()
			cluster := &KafkaCluster{name: m.cluster.name, settings: m.cluster.settings} // copies only the immutable fields; the others cannot be read without locks
			member := &Marshaler{cluster: cluster}
			for _, format := range []string{"%v", "%+v", "%#v", "%s"} {
				for _, of := range []any{cluster, member, &Consumer{m: member}, option, &PartitionError{Err: refused}} {
					texts = append(texts, fmt.Sprintf(format, of))
				}
				texts = append(texts, fmt.Sprintf(format, refused), fmt.Sprintf(format, unreached), fmt.Sprintf(format, events.Of()))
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

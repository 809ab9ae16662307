package test

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

// logHook is a logrus hook that calls a function for each line.
type logHook func(*logrus.Entry)

func (logHook) Levels() []logrus.Level { return logrus.AllLevels }

func (h logHook) Fire(e *logrus.Entry) error {
	h(e)
	return nil
}

// loggingMember returns a member that owns the four partitions of "t". Its logger calls hook before it
// records a line.
func loggingMember(t *testing.T, hook logHook) (*marshal.Marshaler, *marshal.Consumer, *testenv.Logs) {
	b := newEnv(t, "t")
	log, seen := logrus.New(), &testenv.Logs{}
	log.SetOutput(io.Discard)
	log.AddHook(hook)
	log.AddHook(seen)
	m := b.marshaler("a", marshal.WithLogger(log))
	c := b.consumer(m, marshal.ConsumerOptions{}, "t")
	eventually(t, "all partitions", func() bool { return seen.Has("info", "holds t [0 1 2 3]") })
	return m, c, seen
}

func slowly(*logrus.Entry) { time.Sleep(10 * time.Millisecond) }

// badTopic is an invalid topic name. ClaimPartition logs a line that contains it.
const badTopic = "not a topic"

// The process may exit as soon as PrintState has returned, as with log.Fatal.
func TestPrintStateFlushesItsLinesInOrderBeforeReturning(t *testing.T) {
	simulate(t, func(t *testing.T) {
		m, c, seen := loggingMember(t, slowly)
		for _, printState := range []func(){m.PrintState, c.PrintState} {
			before := seen.Len()
			require.False(t, m.ClaimPartition(badTopic, 0))
			var want []string
			for line := range strings.SplitSeq(m.State().String(), "\n") {
				want = append(want, "marshal: "+line)
			}
			printState()
			written := seen.Messages()[before:]
			start := slices.Index(written, want[0])
			require.Positive(t, start, "%q", written)
			assert.Contains(t, fmt.Sprint(written[:start]), badTopic)
			assert.Equal(t, want, written[start:min(start+len(want), len(written))])
		}
	})
}

func TestPrintStateWaitsOneSecondInTotalForABlockedLogger(t *testing.T) {
	for _, terminated := range []bool{false, true} {
		simulateSubtest(t, fmt.Sprint("terminated=", terminated), func(t *testing.T) {
			var blocked atomic.Bool
			free := make(chan struct{})
			m, _, seen := loggingMember(t, func(*logrus.Entry) {
				if blocked.Load() {
					<-free
				}
			})
			if terminated {
				m.Terminate()
			}
			blocked.Store(true)
			began := time.Now()
			for range 1000 {
				m.PrintState()
			}
			assert.Equal(t, time.Second, time.Since(began))

			close(free)
			synctest.Wait()
			before := seen.Count("info", "group "+testGroup+" at offset")
			m.PrintState()
			assert.Equal(t, before+1, seen.Count("info", "group "+testGroup+" at offset"), "PrintState must wait for the logger again once it is unblocked")
		})
	}
}

func TestPrintStateCanBeCalledFromALogHook(t *testing.T) {
	simulate(t, func(t *testing.T) {
		var member atomic.Pointer[marshal.Marshaler]
		m, _, seen := loggingMember(t, func(e *logrus.Entry) {
			if strings.Contains(e.Message, badTopic) {
				member.Load().PrintState()
			}
		})
		member.Store(m)
		began := time.Now()
		for range 10 {
			require.False(t, m.ClaimPartition(badTopic, 0))
		}
		eventually(t, "the state to be printed ten times", func() bool { return seen.Count("info", "t/3 next") == 10 })
		assert.Less(t, time.Since(began), 2*time.Second)
	})
}

// A program's main function calls Terminate to wait for a Terminate that another goroutine has called.
func TestSecondTerminateWaitsForTheHandoverAndTheLogger(t *testing.T) {
	simulate(t, func(t *testing.T) {
		m, c, seen := loggingMember(t, slowly)
		messages := c.ConsumeChannel()
		var first sync.WaitGroup
		first.Go(m.Terminate)
		for range messages {
		}
		m.Terminate()
		assert.Empty(t, m.State().Instances)
		written := seen.Lines()
		first.Wait()
		assert.Equal(t, seen.Lines(), written)
	})
}

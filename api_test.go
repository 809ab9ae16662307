package marshal

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"iter"
	"math/rand/v2"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// What every public method does after Terminate, when its context has ended, and while no broker answers.

// stage is one object of each type. The consumer has a message in hand, which is finished, and one as a batch, which is not; there is nothing
// more to read, and no other claim to be given.
type stage struct {
	cluster *KafkaCluster
	m       *Marshaler
	c       *Consumer
	claim   *Claim // by hand
	msg     *Message
	batch   *Batch
}

func newStage(t *testing.T, b *testEnv, name string) *stage {
	t.Helper()
	s := readingStage(t, b, name)
	claimed(t, s.c)
	return s
}

// readingStage is one whose consumer still hands out itself.
func readingStage(t *testing.T, b *testEnv, name string) *stage {
	t.Helper()
	s := &stage{}
	var err error
	// The lease outlasts every call, so that a stage whose network is cut keeps its claims.
	s.cluster, err = Dial(name, b.Addrs(), b.network(), WithLease(30*time.Second, 0), WithLogger(testutil.Logger(t)))
	require.NoError(t, err)
	t.Cleanup(s.cluster.Terminate)
	s.m, err = s.cluster.NewMarshaler(name, "group of "+name)
	require.NoError(t, err)
	s.c = b.consumer(s.m, ConsumerOptions{DrainTimeout: time.Millisecond, CommitInterval: time.Minute}, "read")
	s.msg, err = s.c.FetchMessage(within(t, patience))
	require.NoError(t, err)
	for s.batch, err = range s.c.Batches(within(t, patience)) {
		require.NoError(t, err)
		break
	}
	require.NoError(t, s.msg.Commit())
	s.claim, err = s.m.Claim(within(t, patience), "held", 0)
	require.NoError(t, err)
	return s
}

// newStages makes stages whose clients have names that begin with "s".
func newStages(t *testing.T) (b *testEnv, open func() *stage) {
	b = newEnv(t)
	b.CreateFilled("read", 2)
	b.CreateFilled("held", 5)
	b.CreateFilled("free", 1)
	n := 0
	return b, func() *stage { n++; return newStage(t, b, fmt.Sprint("s", n)) }
}

// method is a public method, and what it does.
type method struct {
	call    func(s *stage, ctx context.Context) any // gives its error, its value, or how many an iterator has yielded
	after   any                                     // what it gives after Terminate: that error, that value; errSame
	limit   time.Duration                           // of one without a context that may block
	alone   bool                                    // it changes what others rely on, so it gets a stage of its own
	refused error                                   // what it returns on a stage, whether or not its context has ended
}

// errSame is for what a method gives after Terminate as it did before.
var errSame = errors.New("the same as before")

func yields[T any](seq iter.Seq2[T, error]) any {
	n := 0
	var last error
	for _, err := range seq {
		n++
		last = err
	}
	if errors.Is(last, ErrNilContext) {
		return last
	}
	return n
}

func happens(seq iter.Seq[Event]) any {
	for e := range seq {
		if e.Kind == ClaimStarted {
			return e
		}
	}
	return 0
}

func second[T any](_ T, err error) any { return err }

// hasEnded tells whether a channel is closed.
func hasEnded[T any](c <-chan T) any {
	select {
	case _, open := <-c:
		return !open
	default:
		return false
	}
}

// done is for a method that gives nothing.
func done() any { return nil }

// methods are all of them.
var methods = map[string]method{
	"KafkaCluster.Close": {alone: true, call: func(s *stage, ctx context.Context) any { return s.cluster.Close(ctx) }},
	"KafkaCluster.Log": {after: ErrTerminated, call: func(s *stage, ctx context.Context) any {
		var last error
		for _, err := range s.cluster.Log(ctx, s.m.GroupID()) {
			last = err
		}
		return last
	}},
	"KafkaCluster.NewMarshaler": {after: ErrTerminated, limit: joinLimit, call: func(s *stage, _ context.Context) any {
		return second(s.cluster.NewMarshaler("new", "group"))
	}},
	"KafkaCluster.NewMarshalerContext": {after: ErrTerminated, call: func(s *stage, ctx context.Context) any {
		return second(s.cluster.NewMarshalerContext(ctx, "new", "group"))
	}},
	"KafkaCluster.Admin": {after: errSame, call: func(s *stage, _ context.Context) any { return s.cluster.Admin() != nil }},
	"KafkaCluster.State": {after: 0, call: func(s *stage, _ context.Context) any { return len(s.cluster.State()) }},
	"KafkaCluster.Terminate": {alone: true, limit: callLimit, call: func(s *stage, _ context.Context) any {
		s.cluster.Terminate()
		return done()
	}},
	"KafkaCluster.Terminated": {after: true, call: func(s *stage, _ context.Context) any { return s.cluster.Terminated() }},

	"Marshaler.Claim": {after: ErrTerminated, call: func(s *stage, ctx context.Context) any {
		return second(s.m.Claim(ctx, "free", 0))
	}},
	"Marshaler.ClaimPartition": {after: false, limit: callLimit, call: func(s *stage, _ context.Context) any { return s.m.ClaimPartition("free", 0) }},
	"Marshaler.ClientID":       {after: errSame, call: func(s *stage, _ context.Context) any { return s.m.ClientID() }},
	"Marshaler.Close":          {alone: true, call: func(s *stage, ctx context.Context) any { return s.m.Close(ctx) }},
	"Marshaler.CommitOffsets": {after: ErrTerminated, limit: callLimit, call: func(s *stage, _ context.Context) any {
		return s.m.CommitOffsets("held", 0, 1)
	}},
	"Marshaler.Events": {after: 0, call: func(s *stage, ctx context.Context) any { return happens(s.m.Events(ctx)) }},
	"Marshaler.GetLastPartitionClaim": {after: PartitionClaim{}, call: func(s *stage, _ context.Context) any {
		return s.m.GetLastPartitionClaim("held", 0)
	}},
	"Marshaler.GetPartitionClaim": {after: PartitionClaim{}, call: func(s *stage, _ context.Context) any { return s.m.GetPartitionClaim("held", 0) }},
	"Marshaler.GetPartitionOffsets": {after: ErrTerminated, limit: callLimit, call: func(s *stage, _ context.Context) any {
		return second(s.m.GetPartitionOffsets("held", 0))
	}},
	"Marshaler.Admin":            {after: errSame, call: func(s *stage, _ context.Context) any { return s.m.Admin() != nil }},
	"Marshaler.LivenessHandler":  {after: errSame, call: func(s *stage, _ context.Context) any { return s.m.LivenessHandler() != nil }},
	"Marshaler.ReadinessHandler": {after: errSame, call: func(s *stage, _ context.Context) any { return s.m.ReadinessHandler() != nil }},
	"Marshaler.GroupID":          {after: errSame, call: func(s *stage, _ context.Context) any { return s.m.GroupID() }},
	"Marshaler.Healthy":          {after: ErrTerminated, call: func(s *stage, _ context.Context) any { return s.m.Healthy() }},
	"Marshaler.Heartbeat":        {alone: true, after: ErrTerminated, limit: callLimit, call: func(s *stage, _ context.Context) any { return s.m.Heartbeat("held", 0, 3) }},
	"Marshaler.IsClaimed":        {after: false, call: func(s *stage, _ context.Context) any { return s.m.IsClaimed("held", 0) }},
	"Marshaler.NewConsumer": {after: ErrTerminated, limit: callLimit, call: func(s *stage, _ context.Context) any {
		return second(s.m.NewConsumer([]string{"free"}, ConsumerOptions{}))
	}},
	"Marshaler.Partitions": {after: 0, limit: callLimit, call: func(s *stage, _ context.Context) any { return s.m.Partitions("held") }},
	"Marshaler.PrintState": {call: func(s *stage, _ context.Context) any { s.m.PrintState(); return done() }},
	"Marshaler.ReleasePartition": {after: ErrTerminated, limit: callLimit, alone: true, call: func(s *stage, _ context.Context) any {
		return s.m.ReleasePartition("held", 0, 2)
	}},
	"Marshaler.Seek":       {after: ErrTerminated, call: func(s *stage, ctx context.Context) any { return s.m.Seek(ctx, "read", 0, 0) }},
	"Marshaler.State":      {after: 0, call: func(s *stage, _ context.Context) any { return len(s.m.State().Instances) }},
	"Marshaler.Terminate":  {alone: true, limit: callLimit, call: func(s *stage, _ context.Context) any { s.m.Terminate(); return done() }},
	"Marshaler.Terminated": {after: true, call: func(s *stage, _ context.Context) any { return s.m.Terminated() }},
	"Marshaler.Topics":     {after: []string(nil), limit: callLimit, call: func(s *stage, _ context.Context) any { return s.m.Topics() }},

	"Consumer.Batches":        {after: 0, call: func(s *stage, ctx context.Context) any { return yields(s.c.Batches(ctx)) }},
	"Consumer.Claims":         {after: 0, call: func(s *stage, ctx context.Context) any { return yields(s.c.Claims(ctx)) }},
	"Consumer.Close":          {alone: true, call: func(s *stage, ctx context.Context) any { return s.c.Close(ctx) }},
	"Consumer.Commit":         {after: ErrClaimLost, call: func(s *stage, _ context.Context) any { return s.c.Commit(s.msg) }},
	"Consumer.CommitMessages": {alone: true, after: ErrClaimLost, call: func(s *stage, ctx context.Context) any { return s.c.CommitMessages(ctx, &s.batch.Messages[0]) }},
	"Consumer.ConsumeChannel": {after: true, call: func(s *stage, _ context.Context) any { return hasEnded(s.c.ConsumeChannel()) }},
	"Consumer.Events":         {after: 0, call: func(s *stage, ctx context.Context) any { return happens(s.c.Events(ctx)) }},
	"Consumer.FetchMessage":   {after: ErrTerminated, call: func(s *stage, ctx context.Context) any { return second(s.c.FetchMessage(ctx)) }},
	"Consumer.Flush": {alone: true, after: ErrTerminated, call: func(s *stage, ctx context.Context) any {
		_ = s.batch.Commit() // something to flush, unless it is over
		return s.c.Flush(ctx)
	}},
	"Consumer.GetCurrentLag":  {after: int64(0), call: func(s *stage, _ context.Context) any { return s.c.GetCurrentLag() }},
	"Consumer.GetCurrentLoad": {after: 0, call: func(s *stage, _ context.Context) any { return s.c.GetCurrentLoad() }},
	"Consumer.GetCurrentTopicClaims": {after: map[string]bool(nil), call: func(s *stage, _ context.Context) any {
		topics, _ := s.c.GetCurrentTopicClaims()
		return topics
	}},
	"Consumer.Healthy":   {after: ErrTerminated, call: func(s *stage, _ context.Context) any { return s.c.Healthy() }},
	"Consumer.Lag":       {after: int64(0), call: func(s *stage, _ context.Context) any { return s.c.Lag() }},
	"Consumer.Messages":  {after: 0, call: func(s *stage, ctx context.Context) any { return yields(s.c.Messages(ctx)) }},
	"Consumer.Topics":    {after: errSame, call: func(s *stage, _ context.Context) any { return s.c.Topics() }},
	"Consumer.Marshaler": {after: errSame, call: func(s *stage, _ context.Context) any { return s.c.Marshaler() == s.m }},
	"Consumer.Options":   {after: errSame, call: func(s *stage, _ context.Context) any { return s.c.Options() }},
	"Consumer.Pause":     {call: func(s *stage, _ context.Context) any { s.c.Pause("read", 7); return done() }},
	"Consumer.Position": {after: false, call: func(s *stage, _ context.Context) any {
		_, held := s.c.Position("read", 0)
		return held
	}},
	"Consumer.PrintState":  {call: func(s *stage, _ context.Context) any { s.c.PrintState(); return done() }},
	"Consumer.ReadLag":     {after: ErrTerminated, call: func(s *stage, ctx context.Context) any { return second(s.c.ReadLag(ctx)) }},
	"Consumer.ReadMessage": {after: ErrTerminated, call: func(s *stage, ctx context.Context) any { return second(s.c.ReadMessage(ctx)) }},
	"Consumer.Resume":      {call: func(s *stage, _ context.Context) any { s.c.Resume("read", 7); return done() }},
	"Consumer.RunBatch": {after: ErrTerminated, refused: ErrRunConflict, call: func(s *stage, ctx context.Context) any {
		return s.c.RunBatch(ctx, func(context.Context, []*Message) error { return nil }, BatchOptions{}, RunOptions{})
	}},
	"Consumer.Run": {after: ErrTerminated, refused: ErrRunConflict, call: func(s *stage, ctx context.Context) any {
		return s.c.Run(ctx, func(context.Context, *Message) error { return nil }, RunOptions{})
	}},
	"Consumer.Seek":           {after: ErrTerminated, call: func(s *stage, ctx context.Context) any { return s.c.Seek(ctx, "read", 0, 0) }},
	"Consumer.SeekTime":       {after: ErrTerminated, call: func(s *stage, ctx context.Context) any { return s.c.SeekTime(ctx, "read", time.Time{}) }},
	"Consumer.SetConcurrency": {after: ErrTerminated, call: func(s *stage, _ context.Context) any { return s.c.SetConcurrency(8) }},
	"Consumer.SetRateLimit":   {after: ErrTerminated, call: func(s *stage, _ context.Context) any { return s.c.SetRateLimit(1000) }},
	"Consumer.Stats":          {after: 0, call: func(s *stage, _ context.Context) any { return len(s.c.Stats().Partitions) }},
	"Consumer.Terminate":      {after: true, alone: true, limit: callLimit, call: func(s *stage, _ context.Context) any { return s.c.Terminate(true) }},
	"Consumer.Terminated":     {after: true, call: func(s *stage, _ context.Context) any { return s.c.Terminated() }},
	"Consumer.TopicClaims":    {after: true, call: func(s *stage, _ context.Context) any { return hasEnded(s.c.TopicClaims()) }},

	"Claim.Context":  {after: ErrClaimLost, call: func(s *stage, _ context.Context) any { return context.Cause(s.claim.Context()) }},
	"Claim.Draining": {after: true, call: func(s *stage, _ context.Context) any { return testenv.IsClosed(s.claim.Draining()) }},
	"Claim.Messages": {after: 0, call: func(s *stage, ctx context.Context) any { return yields(s.claim.Messages(ctx)) }},
	"Claim.Progress": {alone: true, after: ErrClaimLost, call: func(s *stage, ctx context.Context) any { return s.claim.Progress(ctx, 3) }},
	"Claim.Release":  {after: ErrClaimLost, alone: true, call: func(s *stage, ctx context.Context) any { return s.claim.Release(ctx, -1) }},
	"Claim.Token":    {after: errSame, call: func(s *stage, _ context.Context) any { return s.claim.Token() }},

	"Message.Clone":   {after: errSame, call: func(s *stage, _ context.Context) any { return *s.msg.Clone() }},
	"Message.Commit":  {after: ErrClaimLost, call: func(s *stage, _ context.Context) any { return s.msg.Clone().Commit() }},
	"Message.Context": {after: ErrClaimLost, call: func(s *stage, _ context.Context) any { return context.Cause(s.msg.Context()) }},
	"Message.Emit":    {after: errSame, call: func(s *stage, _ context.Context) any { return s.msg.Emit(Output{Topic: "out"}) != nil }},
	"Message.Emitted": {after: errSame, call: func(s *stage, _ context.Context) any { return len(s.msg.Emitted()) }},
	"Message.Token":   {after: errSame, call: func(s *stage, _ context.Context) any { return s.msg.Token() }},
	"Batch.Commit":    {after: ErrClaimLost, call: func(s *stage, _ context.Context) any { return s.batch.Commit() }},
	"Batch.Context":   {after: ErrClaimLost, call: func(s *stage, _ context.Context) any { return context.Cause(s.batch.Context()) }},
	"Batch.Partition": {after: errSame, call: func(s *stage, _ context.Context) any { return s.batch.Partition() }},
	"Batch.Token":     {after: errSame, call: func(s *stage, _ context.Context) any { return s.batch.Token() }},
	"Batch.Topic":     {after: errSame, call: func(s *stage, _ context.Context) any { return s.batch.Topic() }},
}

var publicTypes = []any{&KafkaCluster{}, &Marshaler{}, &Consumer{}, &Claim{}, &Message{}, &Batch{}}

// takesContext lists the public methods, and tells of each whether it takes a context.
func takesContext() map[string]bool {
	takes := map[string]bool{}
	for _, of := range publicTypes {
		v := reflect.TypeOf(of)
		for m := range v.Methods() {
			takes[v.Elem().Name()+"."+m.Name] = m.Type.NumIn() > 1 && m.Type.In(1) == reflect.TypeFor[context.Context]()
		}
	}
	return takes
}

func TestThePublicMethodsAreAllInTheTable(t *testing.T) {
	takes := takesContext()
	for name, m := range methods {
		if assert.Contains(t, takes, name) && takes[name] {
			assert.Zero(t, m.limit, "%s has a context", name)
		}
	}
	for name := range takes {
		assert.Contains(t, methods, name)
	}
}

// bounds name the limits in the table that a test prints.
var bounds = map[time.Duration]string{0: "does not block", callLimit: "10s"}

// bound is how long a call may take beyond its limit.
const bound = 10 * time.Millisecond

// answer is what a call gives, and fails where it does not within limit and bound.
func answer(t *testing.T, name string, limit time.Duration, call func() any) (got any, ok bool) {
	t.Helper()
	answers := make(chan any, 1)
	var wg sync.WaitGroup
	wg.Go(func() { answers <- call() })
	late := within(t, limit+bound)
	select {
	case got = <-answers:
		return got, true
	case <-late.Done():
		return nil, assert.Fail(t, "no answer", "%s within %v", name, limit+bound)
	}
}

func TestCallsAfterTerminateFailImmediately(t *testing.T) {
	everything := []string{"KafkaCluster", "Marshaler", "Consumer", "Claim", "Message", "Batch"}
	for _, end := range []struct {
		name string
		by   func(*stage)
		of   []string // what is over then
		lost error    // of a message in hand
	}{
		{"KafkaCluster", func(s *stage) { s.cluster.Terminate() }, everything, ErrClaimLost},
		{"Marshaler", func(s *stage) { s.m.Terminate() }, everything[1:], ErrClaimLost},
		{"Consumer, with release", func(s *stage) { s.c.Terminate(true) }, []string{"Consumer", "Message", "Batch"}, ErrClaimLost},
		{"Consumer, without", func(s *stage) { s.c.Terminate(false) }, []string{"Consumer", "Message", "Batch"}, ErrTerminated},
	} {
		simulateSubtest(t, end.name, func(t *testing.T) {
			_, open := newStages(t)
			s := open()
			before := map[string]any{}
			for name, m := range methods {
				if m.after == errSame {
					before[name] = m.call(s, context.Background())
				}
			}
			end.by(s)
			for _, of := range end.of {
				for name, m := range methods {
					if !strings.HasPrefix(name, of+".") {
						continue
					}
					got, ok := answer(t, name, 0, func() any { return m.call(s, context.Background()) })
					err, isError := got.(error)
					switch want := m.after; {
					case !ok:
					case want == errSame:
						assert.Equal(t, before[name], got, name)
					case want == ErrClaimLost:
						require.True(t, isError, "%s gives %v", name, got)
						assert.ErrorIs(t, err, end.lost, name)
					case want == ErrTerminated:
						require.True(t, isError, "%s gives %v", name, got)
						assert.ErrorIs(t, err, ErrTerminated, name)
					default:
						assert.Equal(t, want, got, name)
					}
				}
			}
		})
	}
}

// endsWith checks what a call gives whose context has ended.
func endsWith(t *testing.T, name string, got any, want error) {
	t.Helper()
	if err, isError := got.(error); isError {
		assert.ErrorIs(t, err, want, name)
		return
	}
	assert.Equal(t, 0, got, "%s yields nothing and ends without an error", name)
}

func TestACallWhoseContextHasEndedReturnsAtOnce(t *testing.T) {
	simulate(t, func(t *testing.T) {
		_, open := newStages(t)
		shared := open()
		over, cancel := context.WithCancel(context.Background())
		cancel()
		for name, takes := range takesContext() {
			m := methods[name]
			if !takes {
				continue
			}
			s := shared
			if m.alone {
				s = open()
			}
			if got, ok := answer(t, name, 0, func() any { return m.call(s, over) }); ok {
				endsWith(t, name, got, cmp.Or(m.refused, context.Canceled))
			}
		}
	})
}

func TestConstructorsRejectANilContext(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		var none context.Context
		_, err := DialContext(none, "a", b.Addrs(), b.network())
		assert.ErrorIs(t, err, ErrNilContext)
		_, err = NewReaderContext(none, ReaderConfig{Brokers: b.Addrs(), Topic: "t"}, b.network())
		assert.ErrorIs(t, err, ErrNilContext)
	})
}

func TestAReaderRejectsANilContextAndKeepsItsOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 1, 0, 1)
		r, err := NewReader(ReaderConfig{Brokers: b.Addrs(), Topic: "t"}, b.network(), WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer r.Close()
		var none context.Context
		_, err = r.ReadMessage(none)
		assert.ErrorIs(t, err, ErrNilContext)
		_, err = r.ReadLag(none)
		assert.ErrorIs(t, err, ErrNilContext)
		assert.ErrorIs(t, r.SetOffsetAt(none, time.Now().Add(time.Hour)), ErrNilContext)
		m, err := r.ReadMessage(within(t, patience))
		require.NoError(t, err)
		assert.Zero(t, m.Offset)
	})
}

func TestACallWithoutAContextDoesNothing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		_, open := newStages(t)
		s := open()
		for name, takes := range takesContext() {
			if !takes || strings.HasSuffix(name, ".Events") {
				continue
			}
			if got, ok := answer(t, name, 0, func() any { return methods[name].call(s, nil) }); ok {
				err, isError := got.(error)
				require.True(t, isError, "%s gives %v", name, got)
				assert.ErrorIs(t, err, ErrNilContext, name)
			}
		}
		for _, events := range []func(context.Context) iter.Seq[Event]{s.m.Events, s.c.Events} {
			all := events(nil) //nolint:staticcheck // that is what is tested
			s.m.publish(Event{Kind: Trouble})
			for e := range all {
				assert.Equal(t, Trouble, e.Kind)
				break
			}
		}
		for name, m := range methods { // nothing has ended, nothing is committed
			if strings.HasSuffix(name, ".Terminated") {
				assert.Equal(t, false, m.call(s, context.Background()), name)
			}
		}
		require.NoError(t, s.msg.Commit())
	})
}

func TestNoCallOutlivesItsContextOrItsLimitWhileNoBrokerAnswers(t *testing.T) {
	for _, effect := range []testutil.Effect{testutil.Cut, testutil.Drop} {
		simulateSubtest(t, effect.String(), func(t *testing.T) {
			b, open := newStages(t)
			shared := open()
			stages := map[string]*stage{}
			for name, m := range methods {
				stages[name] = shared
				if m.alone {
					stages[name] = open()
				}
			}
			fault := b.Faults().Add(testutil.Fault{Client: "s*", Do: effect})
			defer fault.Remove()
			var wg sync.WaitGroup
			var mu sync.Mutex
			var table []string // with -v: call, its documented bound, how long it took
			note := func(name, bound string, begin time.Time) {
				mu.Lock()
				defer mu.Unlock()
				table = append(table, fmt.Sprintf("| %s | %s | %v |", name, bound, time.Since(begin).Round(100*time.Microsecond)))
			}
			for name, takes := range takesContext() {
				m, s := methods[name], stages[name]
				switch {
				case takes:
					wg.Go(func() {
						ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
						defer cancel()
						defer note(name, "its context, 300ms here", time.Now())
						if got, ok := answer(t, name, 300*time.Millisecond, func() any { return m.call(s, ctx) }); ok {
							endsWith(t, name, got, cmp.Or(m.refused, context.DeadlineExceeded))
						}
					})
				case m.limit <= callLimit: // the limit of NewMarshaler is 40 s; what it does with it is what NewMarshalerContext does
					wg.Go(func() {
						defer note(name, bounds[m.limit], time.Now())
						got, ok := answer(t, name, m.limit, func() any { return m.call(s, nil) })
						if err, isError := got.(error); ok && isError && m.limit > 0 {
							assert.ErrorIs(t, err, context.DeadlineExceeded, name)
						}
					})
				}
			}
			wg.Wait()
			slices.Sort(table)
			t.Logf("no broker answers (%v), the client's settings as they are by default:\n%s", effect, strings.Join(table, "\n"))
		})
	}
}

// Everything is called by ten goroutines while everything ends. The calls are those of the methods table.
func TestCallsDuringTerminateReturn(t *testing.T) {
	simulate(t, func(t *testing.T) {
		_, open := newStages(t)
		s := open()
		var wg sync.WaitGroup
		ctx := within(t, patience)
		var begun sync.WaitGroup
		for range 10 {
			begun.Add(1)
			wg.Go(func() {
				begun.Done()
				for name, m := range methods { // in an order of chance
					runtime.Gosched() // the goroutines take turns, also on one thread
					began := time.Now()
					m.call(s, ctx)
					assert.Less(t, time.Since(began), callLimit, name)
				}
			})
		}
		begun.Wait()
		wg.Go(func() { s.c.Terminate(true) })
		wg.Go(s.m.Terminate)
		wg.Go(s.cluster.Terminate)
		wg.Wait()
		require.True(t, s.cluster.Terminated())
	})
}

// Each is refused where it is given, nothing is written, and nothing is left running (TestMain looks). Several topics without topic mode are
// fine, other than in the original.
func TestInvalidArgumentsAreRejectedWithoutSideEffects(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		m := b.marshaler("a")
		eventually(t, "a member", func() bool { return alive(m) == 1 })
		written := func() (n int) { // but for heartbeats
			for _, v := range b.Records() {
				var r coordlog.Decoder
				r.Decode(&coordlog.Entry{Value: v})
				if r.Record.Kind != lease.KindHeartbeat {
					n++
				}
			}
			return n
		}
		before := written()
		quiet := WithLogger(testutil.Logger(t))
		for name, options := range map[string][]Option{
			"a lease of nothing": {WithLease(time.Nanosecond, 0)}, "a negative lease": {WithLease(-time.Second, 0)}, "a lease too long": {WithLease(time.Hour, 0)},
			"heartbeats as long as the lease": {WithLease(time.Second, time.Second)}, "negative heartbeats": {WithLease(time.Second, -1)},
			"a topic that cannot be": {WithTopic("no/slash")}, "no topic": {WithTopic("")}, "dots": {WithTopic("..")},
			"no logger": {WithLogger(nil)}, "a logger that is nil": {WithLogger((*logrus.Logger)(nil))}, "no option": {nil},
		} {
			_, err := Dial("x", b.Addrs(), append([]Option{b.network(), quiet}, options...)...)
			assert.Error(t, err, name)
			_, err = NewMarshaler("x", "y", b.Addrs(), append([]Option{b.network(), quiet}, options...)...)
			assert.Error(t, err, name)
		}
		for _, brokers := range [][]string{nil, {}, {""}, {" "}, {"noport"}} {
			_, err := Dial("x", brokers, quiet)
			assert.Error(t, err, "%q", brokers)
			_, err = NewMarshaler("x", "y", brokers, quiet)
			assert.Error(t, err, "%q", brokers)
		}
		for _, names := range [][2]string{{"", "g"}, {"c", ""}, {strings.Repeat("x", 2000), "g"}, {"c", string([]byte{0xff, 0xfe})}} {
			_, err := NewMarshaler(names[0], names[1], b.Addrs(), b.network(), quiet)
			assert.Error(t, err, "%.20q", names)
			_, err = m.cluster.NewMarshaler(names[0], names[1])
			assert.Error(t, err, "%.20q", names)
		}
		for _, topics := range [][]string{nil, {}, {""}, {"t", "t"}, {"t", "u", "t"}, {MarshalTopic}, {"t", MarshalTopic}, {"a/b"}, {"."}, {strings.Repeat("x", 250)}} {
			for _, whole := range []bool{false, true} {
				_, err := m.NewConsumer(topics, ConsumerOptions{ClaimEntireTopic: whole})
				assert.Error(t, err, "%.40v", topics)
			}
		}
		for _, o := range []ConsumerOptions{
			{MaximumClaims: -1}, {Weight: -1}, {MaxInFlight: -1}, {MaxWait: -1}, {CommitInterval: time.Hour}, {RestartGrace: 2 * time.Hour}, {StallTimeout: 1},
			{StartOffset: -5}, {OnOutOfRange: 9}, {IsolationLevel: 7}, {MinBytes: 100, MaxBytes: 10}, {RetryBackoffMin: time.Second, RetryBackoffMax: time.Millisecond},
		} {
			_, err := m.NewConsumer([]string{"t"}, o)
			assert.Error(t, err, "%+v", o)
			assert.Error(t, o.Validate())
		}
		require.NoError(t, NewConsumerOptions().Validate())
		require.NoError(t, (ConsumerOptions{}).Validate())
		assert.Empty(t, m.State().Keys)
		assert.Equal(t, before, written(), "nothing was written")
		assert.Equal(t, 1, alive(m))
		b.consumer(m, ConsumerOptions{}, "t", "u")
		eventually(t, "two topics", func() bool { return holds(m) == 8 })
	})
}

// Nobody ever reads the map of topics, while a second member comes and goes, so that most of the five topics change hands each time.
func TestUnreadTopicClaimsChannelBlocksNothingAndHoldsLatestMap(t *testing.T) {
	simulate(t, func(t *testing.T) {
		topics := []string{"t", "u", "v", "w", "x"}
		b := newEnv(t, topics...)
		whole := ConsumerOptions{ClaimEntireTopic: true}
		m1 := b.marshaler("a")
		c1 := b.consumer(m1, whole, topics...)
		k := collect(t, c1)
		heard := listen(t, c1)
		eventually(t, "all", func() bool { return holds(m1) == 5 })
		for round := 0; len(heard.of(ClaimStarted, ClaimReleased)) < 50; round++ {
			m2, err := NewMarshaler("b", testGroup, b.Addrs(), b.network(), longLease, WithLogger(testutil.Logger(t)))
			require.NoError(t, err)
			b.consumer(m2, whole, topics...)
			eventually(t, "some at the other", func() bool { return holds(m2) >= 2 })
			m2.Terminate()
			eventually(t, "all", func() bool { return holds(m1) == 5 })
			b.ProduceNumbered("t", 4, round, 1)
			eventually(t, "what is new", func() bool { return len(k.offsets("t", 0)) == round+1 })
		}
		m2 := b.marshaler("b")
		b.consumer(m2, whole, topics...)
		var held map[string]bool
		eventually(t, "it has given some up", func() bool {
			held, _ = c1.GetCurrentTopicClaims()
			return len(held) == 3 && holds(m2) == 2 || len(held) == 2 && holds(m2) == 3
		})
		assert.Equal(t, held, <-c1.TopicClaims(), "who reads late gets the newest map, whole")
		select {
		case again := <-c1.TopicClaims():
			assert.Fail(t, "nothing has changed since", "%v", again)
		default:
		}
		began := time.Now()
		require.True(t, c1.Terminate(true))
		assert.Less(t, time.Since(began), 5*time.Second)
		assert.Empty(t, <-c1.TopicClaims())
		_, open := <-c1.TopicClaims()
		assert.False(t, open)

		unread := m2.consumers[0] // of which nobody ever reads anything
		require.True(t, unread.Terminate(true))
		assert.Empty(t, <-unread.TopicClaims(), "the last map, and then the end")
		_, open = <-unread.TopicClaims()
		assert.False(t, open)
		_, err := unread.GetCurrentTopicClaims()
		assert.True(t, err == nil || errors.Is(err, ErrTerminated))
	})
}

// happening has something happen again and again, until what it gives is called.
func happening(s *stage) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		each := time.NewTicker(2 * time.Millisecond)
		defer each.Stop()
		for {
			select {
			case <-each.C:
				s.m.publish(Event{Time: time.Now(), Kind: PartitionPaused, Client: s.m.clientID, Topic: "read"})
			case <-ctx.Done():
				return
			}
		}
	})
	return func() { cancel(); wg.Wait() }
}

// Whoever is told of something, or is handed something, may call what he likes before he asks for the next.
func TestEveryMethodMayBeCalledFromWithinALoop(t *testing.T) {
	const brief = 50 * time.Millisecond // for a call that takes a context
	for where, loop := range map[string]func(s *stage, do func()){
		"Events of a Marshaler": func(s *stage, do func()) {
			defer happening(s)()
			for range s.m.Events(context.Background()) {
				do()
				return
			}
		},
		"Events of a Consumer": func(s *stage, do func()) {
			defer happening(s)()
			for range s.c.Events(context.Background()) {
				do()
				return
			}
		},
		"Messages": func(s *stage, do func()) {
			for range s.c.Messages(context.Background()) {
				do()
				return
			}
		},
		"Batches": func(s *stage, do func()) {
			for range s.c.Batches(context.Background()) {
				do()
				return
			}
		},
		"ConsumeChannel": func(s *stage, do func()) {
			for range s.c.ConsumeChannel() {
				do()
				return
			}
		},
		"Messages of a Claim": func(s *stage, do func()) {
			for range s.claim.Messages(context.Background()) {
				do()
				return
			}
		},
	} {
		simulateSubtest(t, where, func(t *testing.T) {
			b, _ := newStages(t)
			s := readingStage(t, b, "within")
			for name, m := range methods {
				if m.alone || name == "Consumer.Claims" { // which takes away what the loop reads
					continue
				}
				b.ProduceNumbered("read", 1, 0, 5)
				b.ProduceNumbered("held", 1, 0, 5)
				called := false
				answer(t, where, patience, func() any {
					loop(s, func() {
						ctx, cancel := context.WithTimeout(context.Background(), brief)
						defer cancel()
						called = true
						answer(t, name+" within "+where, cmp.Or(m.limit, brief), func() any { return m.call(s, ctx) })
					})
					return nil
				})
				require.True(t, called, "%s within %s", name, where)
			}
			b.ProduceNumbered("read", 1, 0, 5)
			b.ProduceNumbered("held", 1, 0, 5)
			answer(t, where, callLimit, func() any {
				loop(s, func() { s.m.Terminate() })
				return nil
			})
			assert.True(t, s.m.Terminated(), "even the end")
		})
	}
}

// Everything at once: a few processes in one group make random calls of the whole API while their network fails. Afterwards all of
// it must have ended in time, no message may be lost but where a Seek went forward, none may come again that was finished but where a
// Seek went back or a claim was lost, and the log must hold what the protocol demands.
//
//	go test -run TestRandomCallsOfEverybody -chaos.seed 7 -chaos.time 20s .
var (
	chaosSeed = flag.Uint64("chaos.seed", 0, "seed of TestRandomCallsOfEverybody; 0: another each time")
	chaosTime = flag.Duration("chaos.time", 3*time.Second, "how long it makes calls")
)

// storm is one run of it. Topics: "t" is shared and never sought, "s" is sought, "w" is claimed as a whole, "h" by hand alone.
type storm struct {
	*testEnv
	seed   uint64
	ctx    context.Context
	stop   context.CancelFunc
	wg     sync.WaitGroup
	made   atomic.Int64
	calls  atomic.Int64
	latest atomic.Int64 // the last result of now

	mu        sync.Mutex
	actors    []*actor // that live
	all       []*actor
	written   map[testutil.Place]int64
	excused   map[int64]bool // tokens of claims that were lost: what was finished under them may come again
	restarted map[int64]bool // tokens of claims that restarted after their drain timed out, and so redelivered what was uncommitted
	kept      map[int64]bool // tokens of claims that a consumer of the same process may go on under: Terminate(false) kept them, or they were by hand
}

// actor is one run of one process.
type actor struct {
	s    *storm
	m    *Marshaler
	name string

	mu        sync.Mutex
	consumers []*Consumer
	log       testutil.ProcessLog // what was handed out, and what was about to be finished
	sure      []testutil.Finish   // and what was finished without an error
}

func (s *storm) random(n uint64) *rand.Rand { return rand.New(rand.NewPCG(s.seed, n)) }

// now returns the time in nanoseconds. Much happens at one instant of the fake clock, so now never
// returns a value twice: the checkers need the order.
func (s *storm) now() int64 {
	for {
		last := s.latest.Load()
		if next := max(last+1, time.Now().UnixNano()); s.latest.CompareAndSwap(last, next) {
			return next
		}
	}
}

// within makes a call and checks that it ends in time.
func (s *storm) within(limit time.Duration, what string, call func()) {
	begin := time.Now()
	call()
	s.calls.Add(1)
	if took := time.Since(begin); took > limit+bound {
		s.t.Errorf("%s took %v, its limit is %v", what, took, limit)
	}
}

// briefly gives a context that lasts for up to most.
func briefly(r *rand.Rand, most time.Duration) (context.Context, context.CancelFunc, time.Duration) {
	d := time.Duration(r.Int64N(int64(most)))
	ctx, cancel := context.WithTimeout(context.Background(), d)
	return ctx, cancel, d
}

// listen records the starts and ends of a process's claims, until it has ended.
func (a *actor) listen(events iter.Seq[Event]) {
	s := a.s
	timedOut := map[place]bool{} // the claims whose drain has timed out
	for e := range events {
		if e.Kind == ClaimLost || e.Missed > 0 {
			s.excuse(e.Token)
		}
		if e.Missed > 0 {
			s.t.Errorf("%s missed %d events", a.name, e.Missed)
		}
		claim := place{testutil.Place{Topic: e.Topic, Partition: e.Partition}, e.Token}
		// The handover was called off, or a new consumer took the claim before the terminating one had released it.
		restarts := timedOut[claim] && (e.Kind == ClaimResumed || e.Kind == ClaimStarted)
		if restarts {
			delete(timedOut, claim)
			s.mu.Lock()
			s.restarted[e.Token] = true
			s.mu.Unlock()
		}
		switch e.Kind {
		case DrainCut:
			timedOut[claim] = true
		case ClaimReleased, ClaimLost:
			a.noteHolding(e, true)
		case ClaimStarted:
			a.noteHolding(e, false)
		case ClaimResumed:
			if restarts { // it ends, and starts again at its committed offsets
				a.noteHolding(e, true)
				a.noteHolding(e, false)
			}
		}
	}
}

// noteHolding records the start or the end of an event's claim.
func (a *actor) noteHolding(e Event, over bool) {
	h := testutil.Holding{Place: testutil.Place{Topic: e.Topic, Partition: e.Partition}, Since: e.Time.UnixNano(), Noted: a.s.now(), Token: e.Token, Over: over}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.log.Holdings = append(a.log.Holdings, h)
}

// join begins a process; nil: it could not in time.
func (s *storm) join(client string) *actor {
	m, err := NewMarshaler(client, testGroup, s.Addrs(), s.network(), shortLease, WithLogger(testutil.Logger(s.t)))
	if err != nil {
		return nil // a fault was in the way for too long
	}
	a := &actor{s: s, m: m, name: fmt.Sprintf("%s.%d", client, s.made.Add(1))}
	a.log.Process, a.log.Client = a.name, client
	events := m.Events(context.Background())
	s.wg.Go(func() { a.listen(events) })
	s.mu.Lock()
	defer s.mu.Unlock()
	s.actors = append(s.actors, a)
	s.all = append(s.all, a)
	return a
}

func (s *storm) excuse(token int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.excused[token] = true
}

func (s *storm) actor(r *rand.Rand) *actor {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.actors) == 0 {
		return nil
	}
	return s.actors[r.IntN(len(s.actors))]
}

// consume adds a consumer and reads it in one way or more.
func (a *actor) consume(r *rand.Rand, o ConsumerOptions, topics ...string) {
	o.WatchInterval, o.DrainTimeout, o.CommitInterval = 100*time.Millisecond, 300*time.Millisecond, 30*time.Millisecond
	o.RestartGrace = 200 * time.Millisecond
	o.LagInterval = 200 * time.Millisecond
	var c *Consumer
	a.s.within(callLimit, "NewConsumer", func() {
		var err error
		if c, err = a.m.NewConsumer(topics, o); err != nil {
			c = nil
		}
	})
	if c == nil {
		return
	}
	a.mu.Lock()
	a.consumers = append(a.consumers, c)
	a.mu.Unlock()
	ways := []int{0} // what the channel offers may be received late: beside other ways there is no order to hold anybody to
	if r.IntN(4) > 0 {
		ways = []int{1 + r.IntN(5), 1 + r.IntN(5), 1 + r.IntN(5)}[:1+r.IntN(3)]
	}
	for _, way := range ways {
		seed := r.Uint64()
		a.s.wg.Go(func() { a.read(rand.New(rand.NewPCG(seed, 0)), c, way) })
	}
}

// read reads a consumer in one of the ways until it ends.
func (a *actor) read(r *rand.Rand, c *Consumer, way int) {
	ctx := context.Background()
	hand := &bag{a: a, r: r, c: c}
	defer hand.finish(0)
	switch way {
	case 0:
		for {
			before := a.s.now()
			m, open := <-c.ConsumeChannel()
			if !open {
				return
			}
			hand.take(before, m)
		}
	case 1, 2:
		for {
			soon, cancel, _ := briefly(r, 100*time.Millisecond)
			before := a.s.now()
			m, err := c.FetchMessage(soon)
			cancel()
			if errors.Is(err, ErrTerminated) {
				return
			}
			hand.take(before, m)
		}
	case 3:
		for {
			before := a.s.now()
			for m, err := range c.Messages(ctx) {
				if err == nil {
					hand.take(before, m)
				}
				if r.IntN(10) == 0 { // on with another
					break
				}
				before = a.s.now()
			}
			if c.Terminated() {
				return
			}
		}
	case 4:
		before := a.s.now()
		for b, err := range c.Batches(ctx) {
			if err == nil {
				for i := range b.Messages {
					hand.take(before, &b.Messages[i])
				}
				if r.IntN(2) == 0 {
					hand.commit(b.Messages, b.Commit)
				}
			}
			before = a.s.now()
		}
	default:
		for claim, err := range c.Claims(ctx) {
			if err == nil {
				seed := r.Uint64()
				a.s.wg.Go(func() { a.readClaim(rand.New(rand.NewPCG(seed, 0)), c, claim) })
			}
		}
	}
}

// readClaim lives by one claim.
func (a *actor) readClaim(r *rand.Rand, c *Consumer, claim *Claim) {
	hand := &bag{a: a, r: r, c: c}
	before := a.s.now()
	last := int64(-1)
	var draining <-chan struct{}
	for m, err := range claim.Messages(context.Background()) {
		if err == nil {
			last = m.Offset
			hand.take(before, m)
			if claim.Partition >= 0 && r.IntN(20) == 0 {
				hand.forget()
				ctx, cancel, d := briefly(r, 300*time.Millisecond)
				a.about(m.Topic, m.Partition, m.Token(), claim.Start, last)
				a.s.within(d, "Progress", func() { err = claim.Progress(ctx, last+1) })
				cancel()
				if err == nil {
					a.finished(m.Topic, m.Partition, m.Token(), claim.Start, last)
				}
			}
		}
		if r.IntN(100) == 0 {
			break
		}
		draining = claim.Draining()
		if testenv.IsClosed(draining) {
			hand.finish(0)
		}
		before = a.s.now()
	}
	hand.finish(0)
	if claim.Context().Err() == nil && r.IntN(2) == 0 {
		ctx, cancel, d := briefly(r, 300*time.Millisecond)
		a.s.within(d, "Release", func() { _ = claim.Release(ctx, -1) })
		cancel()
	}
	before = a.s.now()
	for m, err := range claim.Messages(context.Background()) { // it may go on
		if err == nil {
			hand.take(before, m)
			hand.finish(0)
		}
		before = a.s.now()
	}
	if context.Cause(claim.Context()) == nil {
		<-claim.Context().Done() // Terminate(false) ends Messages first
	}
}

// bag is what a reader has in hand.
type bag struct {
	a  *actor
	r  *rand.Rand
	c  *Consumer
	ms []*Message
}

func (h *bag) take(before int64, m *Message) {
	if m == nil {
		return
	}
	h.a.handed(before, h.a.s.now(), m)
	h.ms = append(h.ms, m)
	h.finish(h.r.IntN(12))
}

// finish finishes messages in any order, in any way, until only so many are left.
func (h *bag) finish(leave int) {
	for len(h.ms) > leave {
		i := h.r.IntN(len(h.ms))
		m := h.ms[i]
		h.ms = slices.Delete(h.ms, i, i+1)
		h.commit([]Message{*m}, func() error {
			switch h.r.IntN(30) {
			case 0:
				ctx, cancel, d := briefly(h.r, 200*time.Millisecond)
				defer cancel()
				var err error
				h.a.s.within(d, "CommitMessages", func() { err = h.c.CommitMessages(ctx, m) })
				if errors.Is(err, ErrCommitPending) || errors.Is(err, context.DeadlineExceeded) {
					err = nil // it is remembered
				}
				return err
			case 1:
				return m.Clone().Commit()
			case 2:
				return errors.Join(m.Commit(), h.c.Commit(m))
			}
			return m.Commit()
		})
	}
}

func (h *bag) forget() { h.ms = nil }

// commit notes what is finished, and surely finished.
func (h *bag) commit(ms []Message, commit func() error) {
	for i := range ms {
		h.a.about(ms[i].Topic, ms[i].Partition, ms[i].Token(), ms[i].Offset, ms[i].Offset)
	}
	if commit() != nil {
		return
	}
	for i := range ms {
		h.a.finished(ms[i].Topic, ms[i].Partition, ms[i].Token(), ms[i].Offset, ms[i].Offset)
	}
}

func (a *actor) handed(before, after int64, m *Message) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.log.Handouts = append(a.log.Handouts, testutil.Handout{
		Place: testutil.Place{Topic: m.Topic, Partition: m.Partition}, Before: before, After: after, Token: m.Token(), First: m.Offset, Last: m.Offset,
	})
}

func (a *actor) about(topic string, partition int32, token, first, last int64) {
	a.note(&a.log.Finishes, topic, partition, token, first, last)
}

func (a *actor) finished(topic string, partition int32, token, first, last int64) {
	a.note(&a.sure, topic, partition, token, first, last)
}

func (a *actor) note(in *[]testutil.Finish, topic string, partition int32, token, first, last int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	*in = append(*in, testutil.Finish{
		Place: testutil.Place{Topic: topic, Partition: partition}, At: a.s.now(), Token: token, First: first, Last: last,
	})
}

// consumer picks one; nil: there is none.
func (a *actor) consumer(r *rand.Rand) *Consumer {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.consumers) == 0 {
		return nil
	}
	return a.consumers[r.IntN(len(a.consumers))]
}

func (a *actor) drop(c *Consumer) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.consumers = slices.DeleteFunc(a.consumers, func(o *Consumer) bool { return o == c })
}

// mark notes the tokens under which a process was handed anything.
func (a *actor) mark(tokens map[int64]bool) {
	a.s.mu.Lock()
	defer a.s.mu.Unlock()
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, h := range a.log.Handouts {
		tokens[h.Token] = true
	}
}

// equip gives a process its consumers.
func (a *actor) equip(r *rand.Rand) {
	o := ConsumerOptions{FastReclaim: r.IntN(2) == 0, MaxInFlight: []int{0, 20}[r.IntN(2)], StrictOrdering: r.IntN(8) == 0}
	if r.IntN(3) == 0 {
		o.StallTimeout = 500 * time.Millisecond
	}
	if r.IntN(4) == 0 {
		o.MaxBufferedBytes, o.MaxBatchBytes = 1<<20, 1<<20
	}
	switch r.IntN(4) {
	case 0:
		a.consume(r, o, "t", "s")
	case 1:
		a.consume(r, o, "t")
	default:
		a.consume(r, o, "t")
		a.consume(r, o, "s")
	}
	if r.IntN(2) == 0 {
		o.ClaimEntireTopic = true
		a.consume(r, o, "w")
	}
}

// end closes a process.
func (a *actor) end(limit time.Duration) {
	a.s.mu.Lock()
	was := len(a.s.actors)
	a.s.actors = slices.DeleteFunc(a.s.actors, func(o *actor) bool { return o == a })
	mine := len(a.s.actors) < was
	a.s.mu.Unlock()
	if !mine {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	a.s.within(limit, "Marshaler.Close", func() {
		if a.m.Close(ctx) != nil {
			a.mark(a.s.excused)
		}
	})
}

// act makes one random call.
func (s *storm) act(r *rand.Rand) {
	a := s.actor(r)
	if a == nil {
		return
	}
	m, c := a.m, a.consumer(r)
	topic, partition := []string{"t", "s", "w", "h"}[r.IntN(4)], int32(r.IntN(5))
	ctx, cancel, d := briefly(r, 500*time.Millisecond)
	defer cancel()
	switch n := r.IntN(20); {
	case n < 4:
		s.byHand(r, a, ctx, d)
	case n < 8:
		s.ask(r, m, c, topic, int(partition))
	case c == nil:
		s.within(callLimit, "equip", func() { a.equip(r) })
	case n < 10:
		s.within(d, "Seek", func() {
			if _, end, err := s.Offsets("s", partition%4); err == nil {
				_ = c.Seek(ctx, "s", partition%4, r.Int64N(end+1))
			}
		})
	case n == 10:
		s.within(d, "SeekTime", func() { _ = c.SeekTime(ctx, "s", time.Now().Add(-time.Duration(r.IntN(3000))*time.Millisecond)) })
	case n == 11:
		s.within(d, "Flush", func() { _ = c.Flush(ctx) })
	case n < 15:
		s.within(0, "Pause", func() { c.Pause(topic, partition) })
		if r.IntN(3) == 0 {
			s.within(0, "Pause", func() { c.Pause(topic) })
		}
		clock.Sleep(ctx, time.Duration(r.IntN(100))*time.Millisecond)
		s.within(0, "Resume", func() { c.Resume(topic, partition); c.Resume(topic) })
	case n == 15:
		a.drop(c)
		release := r.IntN(2) == 0
		if !release {
			a.mark(s.kept) // the next consumer goes on under the same tokens
		}
		s.within(callLimit, "Terminate", func() {
			if !c.Terminate(release) {
				a.mark(s.excused)
			}
		})
		if !release {
			a.mark(s.kept)
		}
	case n == 16:
		a.drop(c)
		s.within(d, "Consumer.Close", func() {
			if c.Close(ctx) != nil {
				a.mark(s.excused)
			}
		})
	case n == 17 && r.IntN(2) == 0:
		a.end([]time.Duration{time.Millisecond, 300 * time.Millisecond, callLimit}[r.IntN(3)])
	default:
		events, stop := context.WithTimeout(ctx, 20*time.Millisecond)
		defer stop()
		s.within(d, "Events", func() {
			for range c.Events(events) {
				if r.IntN(3) == 0 {
					break
				}
			}
		})
	}
}

// byHand claims by hand, and does something with it.
func (s *storm) byHand(r *rand.Rand, a *actor, ctx context.Context, d time.Duration) {
	topic, partition := []string{"h", "h", "h", "s", "t"}[r.IntN(5)], int32(r.IntN(4))
	if r.IntN(8) == 0 {
		partition = lease.WholeTopic
	}
	if r.IntN(3) == 0 {
		s.within(callLimit, "ClaimPartition", func() { a.m.ClaimPartition(topic, int(partition)) })
		s.within(callLimit, "Heartbeat", func() { _ = a.m.Heartbeat(topic, int(partition), 0) })
		s.within(callLimit, "ReleasePartition", func() { _ = a.m.ReleasePartition(topic, int(partition), -1) })
		return
	}
	var claim *Claim
	s.within(d, "Claim", func() { claim, _ = a.m.Claim(ctx, topic, partition) })
	if claim == nil {
		return
	}
	hands, err := a.m.manualConsumer()
	if err != nil {
		return
	}
	hand := &bag{a: a, r: r, c: hands}
	before := a.s.now()
	for m, err := range claim.Messages(ctx) {
		if err == nil {
			hand.take(before, m)
		}
		if r.IntN(50) == 0 {
			break
		}
		before = a.s.now()
	}
	if r.IntN(2) == 0 {
		hand.finish(0)
	}
	hand.forget()
	s.mu.Lock()
	s.kept[claim.Token()] = true
	s.mu.Unlock()
	soon, cancel, d := briefly(r, 500*time.Millisecond)
	defer cancel()
	s.within(d, "Release", func() { _ = claim.Release(soon, -1) })
	if r.IntN(2) == 0 {
		s.within(d, "Release again", func() { _ = claim.Release(soon, -1) })
	}
}

// ask makes calls that change nothing.
func (s *storm) ask(r *rand.Rand, m *Marshaler, c *Consumer, topic string, partition int) {
	s.within(0, "status", func() {
		_ = m.State().String()
		_ = m.cluster.State()
		_ = m.Healthy()
		m.PrintState()
		m.IsClaimed(topic, partition)
		m.GetPartitionClaim(topic, -partition)
		m.GetLastPartitionClaim(topic, partition)
		if c != nil {
			_ = c.Stats()
			_ = c.Healthy()
			c.Lag()
			c.GetCurrentLoad()
			c.Position(topic, int32(partition))
			_, _ = c.GetCurrentTopicClaims()
			select {
			case <-c.TopicClaims():
			default:
			}
		}
	})
	switch r.IntN(4) {
	case 0:
		s.within(callLimit, "Partitions", func() { m.Partitions(topic) })
	case 1:
		s.within(callLimit, "Topics", func() { m.Topics() })
	case 2:
		s.within(callLimit, "GetPartitionOffsets", func() { _, _ = m.GetPartitionOffsets(topic, partition) })
	default:
		if c != nil {
			ctx, cancel, d := briefly(r, 300*time.Millisecond)
			s.within(d, "ReadLag", func() { _, _ = c.ReadLag(ctx) })
			cancel()
		}
	}
}

// trouble lets the network of one process fail for a while.
func (s *storm) trouble(r *rand.Rand) {
	f := testutil.Fault{
		Client: []string{"a", "b", "c", "*"}[r.IntN(4)], Do: testutil.Effect(1 + r.IntN(7)), Delay: time.Duration(r.IntN(300)) * time.Millisecond,
		Keys: [][]kmsg.Key{nil, testutil.Reads, testutil.Writes, {kmsg.OffsetCommit, kmsg.OffsetFetch}, {kmsg.ListOffsets, kmsg.Metadata}}[r.IntN(5)],
	}
	if r.IntN(3) == 0 {
		f.Count = 1 + r.IntN(3)
	}
	a := s.Faults().Add(f)
	clock.Sleep(s.ctx, time.Duration(r.IntN(700))*time.Millisecond)
	a.Remove()
	clock.Sleep(s.ctx, time.Duration(r.IntN(700))*time.Millisecond)
}

// write writes to all topics, to partitions that came later too.
func (s *storm) write(r *rand.Rand) {
	topic := []string{"t", "s", "w", "h"}[r.IntN(4)]
	place := testutil.Place{Topic: topic, Partition: int32(r.IntN(6))}
	if _, next, err := s.Offsets(place.Topic, place.Partition); err != nil || next < 0 {
		return
	}
	n := 1 + r.IntN(20)
	if first, err := s.Fill(place.Topic, place.Partition, n, 20); err == nil {
		s.mu.Lock()
		s.written[place] = first + int64(n)
		s.mu.Unlock()
	}
	clock.Sleep(s.ctx, time.Duration(r.IntN(8))*time.Millisecond)
}

func TestRandomCallsOfEverybody(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := &storm{testEnv: newEnv(t, "t", "s", "w", "h"), seed: *chaosSeed, written: map[testutil.Place]int64{}, excused: map[int64]bool{}, restarted: map[int64]bool{}, kept: map[int64]bool{}}
		if s.seed == 0 {
			s.seed = rand.Uint64N(1 << 32)
		}
		t.Logf("again: go test -run TestRandomCallsOfEverybody -chaos.seed %d -chaos.time %v .", s.seed, *chaosTime)
		s.ctx, s.stop = context.WithCancel(context.Background())
		defer s.stop()
		loop := func(n uint64, do func(*rand.Rand)) {
			r := s.random(n)
			s.wg.Go(func() {
				for s.ctx.Err() == nil {
					do(r)
				}
			})
		}
		for i, client := range []string{"a", "b", "c"} {
			if a := s.join(client); a != nil {
				a.equip(s.random(uint64(100 + i)))
			}
		}
		for r := s.random(53); len(s.written) == 0; {
			s.write(r)
		}
		defer time.AfterFunc(*chaosTime, s.stop).Stop()
		var calls sync.WaitGroup
		for n := range uint64(6) {
			r := s.random(n)
			calls.Go(func() {
				for s.ctx.Err() == nil {
					s.act(r)
					clock.Sleep(s.ctx, time.Millisecond) // or the fake clock would stop while no process lives
				}
			})
		}
		calls.Go(func() { // who ends is followed by another, or the same again
			r := s.random(50)
			for s.ctx.Err() == nil {
				s.mu.Lock()
				n := len(s.actors)
				s.mu.Unlock()
				if n < 3 || n < 5 && r.IntN(20) == 0 {
					if a := s.join([]string{"a", "b", "c", "d"}[r.IntN(4)]); a != nil {
						a.equip(r)
					}
				}
				clock.Sleep(s.ctx, 100*time.Millisecond)
			}
		})
		loop(51, s.trouble)
		loop(52, s.write)
		calls.Go(func() {
			clock.Sleep(s.ctx, *chaosTime/2)
			s.AddPartitions("t", 5)
			s.AddPartitions("w", 6)
		})
		<-s.ctx.Done()
		s.Faults().Clear()
		calls.Wait()
		s.mu.Lock()
		last := slices.Clone(s.actors)
		s.mu.Unlock()
		for _, a := range last {
			a.end(callLimit)
		}
		s.wg.Wait() // every reader and listener has ended
		s.judge()
	})
}

// place is a partition under one claim.
type place struct {
	testutil.Place
	token int64
}

// holes are the first offsets that were handed out and not finished: no position can pass them.
func (a *actor) holes() map[place]int64 {
	type one struct {
		place
		offset int64
	}
	done := map[one]bool{}
	for _, f := range a.sure {
		for o := f.First; o <= f.Last; o++ {
			done[one{place{f.Place, f.Token}, o}] = true
		}
	}
	holes := map[place]int64{}
	for _, h := range a.log.Handouts {
		p := place{h.Place, h.Token}
		if hole, there := holes[p]; !done[one{p, h.First}] && (!there || h.First < hole) {
			holes[p] = h.First
		}
	}
	return holes
}

// judge has one more process read what is left, and judges.
func (s *storm) judge() {
	t := s.t
	s.ctx, s.stop = context.WithCancel(context.Background())
	z := s.join("z")
	require.NotNil(t, z)
	for _, topic := range []string{"t", "s", "w", "h"} {
		c, err := z.m.NewConsumer([]string{topic}, ConsumerOptions{ClaimEntireTopic: topic == "w", CommitInterval: 20 * time.Millisecond})
		require.NoError(t, err)
		s.wg.Go(func() {
			hand := &bag{a: z, r: s.random(99), c: c}
			before := s.now()
			for m, err := range c.Messages(context.Background()) {
				if err == nil {
					hand.take(before, m)
					hand.finish(0)
				}
				before = s.now()
			}
		})
		assert.Eventually(t, func() bool {
			for place, next := range s.written {
				if at, _ := c.Position(place.Topic, place.Partition); place.Topic == topic && at < next {
					return false
				}
			}
			return true
		}, 2*patience, 5*time.Millisecond, "%s is read to its end", topic)
	}
	z.end(callLimit)
	s.wg.Wait()

	tried := testutil.Evidence{Produced: map[testutil.Place][]testutil.Span{}}
	for place, next := range s.written {
		tried.Produced[place] = []testutil.Span{{From: 0, To: next}}
	}
	sure := tried
	for _, a := range s.all {
		tried.Logs = append(tried.Logs, a.log)
		certain := a.log
		holes := a.holes()
		certain.Finishes = slices.DeleteFunc(a.sure, func(f testutil.Finish) bool {
			hole, there := holes[place{f.Place, f.Token}]
			// What a consumer has finished behind a hole is forgotten with it, and who goes on under its token may fill the hole.
			return s.excused[f.Token] || s.kept[f.Token] || there && f.Last >= hole
		})
		sure.Logs = append(sure.Logs, certain)
	}
	again := func(f testutil.Finding) bool { return strings.Contains(f.Text, "again, which") }
	verdict := testutil.Judge(tried)
	for _, f := range verdict.Findings {
		var token int64
		if _, rest, ok := strings.Cut(f.Text, ", token "); ok {
			_, _ = fmt.Sscan(rest, &token)
		}
		resumed := s.restarted[token] && strings.Contains(f.Text, "after offset")
		if !again(f) && !resumed && !s.kept[token] && (f.Topic != "s" || f.Kind != "lost") {
			assert.Fail(t, "judged", "%v", f)
		}
	}
	linear := tried
	linear.FastReclaim = true
	l := testutil.Linearize(linear)
	assert.NoError(t, l.Err())
	for _, f := range testutil.Judge(sure).Findings {
		if again(f) && f.Topic != "s" {
			assert.Fail(t, "judged", "%v", f)
		}
	}
	looker, err := Dial("looker", s.Addrs(), s.network(), WithLogger(testutil.Logger(t)))
	require.NoError(t, err)
	defer looker.Terminate()
	records := 0
	for r, err := range looker.Log(within(t, patience), testGroup) {
		require.NoError(t, err)
		assert.Empty(t, r.Findings, "%d: %s", r.Offset, r.Text)
		records++
	}
	t.Logf("%d calls, %d processes, %d records, %d claims lost; %s %s", s.calls.Load(), len(s.all), records, len(s.excused), verdict.Line(), l.Line())
}

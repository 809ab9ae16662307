package marshal

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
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

// These tests check what every public method does after Terminate, when its context has ended, and
// while no broker responds.

// fixture holds one object of each public type. Its consumer has delivered two messages: msg, which is
// committed, and one in batch, which is not. The consumer has no more messages to deliver and no more
// claims to yield.
type fixture struct {
	cluster *KafkaCluster
	m       *Marshaler
	c       *Consumer
	claim   *Claim // a manual claim
	msg     *Message
	batch   *Batch
}

func newFixture(t *testing.T, b *testEnv, name string) *fixture {
	t.Helper()
	s := newReadingFixture(t, b, name)
	nextClaim(t, s.c)
	return s
}

// newReadingFixture returns a fixture on whose consumer Claims has not been called. Messages therefore
// still come from the consumer, not from individual claims.
func newReadingFixture(t *testing.T, b *testEnv, name string) *fixture {
	t.Helper()
	s := &fixture{}
	var err error
	// The lease outlasts every call, so that a fixture keeps its claims when its network fails.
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

// newFixtures returns a broker and a function that creates fixtures on it. Their client IDs begin with "s".
func newFixtures(t *testing.T) (b *testEnv, open func() *fixture) {
	b = newEnv(t)
	b.CreateFilled("read", 2)
	b.CreateFilled("held", 5)
	b.CreateFilled("free", 1)
	n := 0
	return b, func() *fixture { n++; return newFixture(t, b, fmt.Sprint("s", n)) }
}

// method describes how to call a public method, and what to expect of it.
type method struct {
	call            func(s *fixture, ctx context.Context) any // returns the method's error, its value, or the number of items that its iterator yielded
	after           any                                       // the error or value that call returns after Terminate, or errSame
	limit           time.Duration                             // the time limit of a method that takes no context and may block
	needsOwnFixture bool                                      // the call changes state that other calls rely on
	refused         error                                     // the error that the method always returns on a fixture, even if its context has ended
}

// errSame means that a method returns the same result after Terminate as before.
var errSame = errors.New("the same as before")

// countYields returns the number of items that seq yields, or its last error if that is ErrNilContext.
func countYields[T any](seq iter.Seq2[T, error]) any {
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

// firstClaimStarted returns the first ClaimStarted event of seq, or 0 if seq ends without one.
func firstClaimStarted(seq iter.Seq[Event]) any {
	for e := range seq {
		if e.Kind == ClaimStarted {
			return e
		}
	}
	return 0
}

func errorOf[T any](_ T, err error) any { return err }

// isClosed reports whether a channel is closed.
func isClosed[T any](c <-chan T) any {
	select {
	case _, open := <-c:
		return !open
	default:
		return false
	}
}

// noResult stands for the result of a method that returns nothing.
func noResult() any { return nil }

// methods lists every public method of publicTypes.
var methods = map[string]method{
	"KafkaCluster.Close": {needsOwnFixture: true, call: func(s *fixture, ctx context.Context) any { return s.cluster.Close(ctx) }},
	"KafkaCluster.Log": {after: ErrTerminated, call: func(s *fixture, ctx context.Context) any {
		var last error
		for _, err := range s.cluster.Log(ctx, s.m.GroupID()) {
			last = err
		}
		return last
	}},
	"KafkaCluster.NewMarshaler": {after: ErrTerminated, limit: joinLimit, call: func(s *fixture, _ context.Context) any {
		return errorOf(s.cluster.NewMarshaler("new", "group"))
	}},
	"KafkaCluster.NewMarshalerContext": {after: ErrTerminated, call: func(s *fixture, ctx context.Context) any {
		return errorOf(s.cluster.NewMarshalerContext(ctx, "new", "group"))
	}},
	"KafkaCluster.Admin": {after: errSame, call: func(s *fixture, _ context.Context) any { return s.cluster.Admin() != nil }},
	"KafkaCluster.State": {after: 0, call: func(s *fixture, _ context.Context) any { return len(s.cluster.State()) }},
	"KafkaCluster.Terminate": {needsOwnFixture: true, limit: callLimit, call: func(s *fixture, _ context.Context) any {
		s.cluster.Terminate()
		return noResult()
	}},
	"KafkaCluster.Terminated": {after: true, call: func(s *fixture, _ context.Context) any { return s.cluster.Terminated() }},

	"Marshaler.Claim": {after: ErrTerminated, call: func(s *fixture, ctx context.Context) any {
		return errorOf(s.m.Claim(ctx, "free", 0))
	}},
	"Marshaler.ClaimPartition": {after: false, limit: callLimit, call: func(s *fixture, _ context.Context) any { return s.m.ClaimPartition("free", 0) }},
	"Marshaler.ClientID":       {after: errSame, call: func(s *fixture, _ context.Context) any { return s.m.ClientID() }},
	"Marshaler.Close":          {needsOwnFixture: true, call: func(s *fixture, ctx context.Context) any { return s.m.Close(ctx) }},
	"Marshaler.CommitOffsets": {after: ErrTerminated, limit: callLimit, call: func(s *fixture, _ context.Context) any {
		return s.m.CommitOffsets("held", 0, 1)
	}},
	"Marshaler.Events": {after: 0, call: func(s *fixture, ctx context.Context) any { return firstClaimStarted(s.m.Events(ctx)) }},
	"Marshaler.GetLastPartitionClaim": {after: PartitionClaim{}, call: func(s *fixture, _ context.Context) any {
		return s.m.GetLastPartitionClaim("held", 0)
	}},
	"Marshaler.GetPartitionClaim": {after: PartitionClaim{}, call: func(s *fixture, _ context.Context) any { return s.m.GetPartitionClaim("held", 0) }},
	"Marshaler.GetPartitionOffsets": {after: ErrTerminated, limit: callLimit, call: func(s *fixture, _ context.Context) any {
		return errorOf(s.m.GetPartitionOffsets("held", 0))
	}},
	"Marshaler.Admin":            {after: errSame, call: func(s *fixture, _ context.Context) any { return s.m.Admin() != nil }},
	"Marshaler.LivenessHandler":  {after: errSame, call: func(s *fixture, _ context.Context) any { return s.m.LivenessHandler() != nil }},
	"Marshaler.ReadinessHandler": {after: errSame, call: func(s *fixture, _ context.Context) any { return s.m.ReadinessHandler() != nil }},
	"Marshaler.GroupID":          {after: errSame, call: func(s *fixture, _ context.Context) any { return s.m.GroupID() }},
	"Marshaler.Healthy":          {after: ErrTerminated, call: func(s *fixture, _ context.Context) any { return s.m.Healthy() }},
	"Marshaler.Heartbeat":        {needsOwnFixture: true, after: ErrTerminated, limit: callLimit, call: func(s *fixture, _ context.Context) any { return s.m.Heartbeat("held", 0, 3) }},
	"Marshaler.IsClaimed":        {after: false, call: func(s *fixture, _ context.Context) any { return s.m.IsClaimed("held", 0) }},
	"Marshaler.NewConsumer": {after: ErrTerminated, limit: callLimit, call: func(s *fixture, _ context.Context) any {
		return errorOf(s.m.NewConsumer([]string{"free"}, ConsumerOptions{}))
	}},
	"Marshaler.Partitions": {after: 0, limit: callLimit, call: func(s *fixture, _ context.Context) any { return s.m.Partitions("held") }},
	"Marshaler.PrintState": {call: func(s *fixture, _ context.Context) any { s.m.PrintState(); return noResult() }},
	"Marshaler.ReleasePartition": {after: ErrTerminated, limit: callLimit, needsOwnFixture: true, call: func(s *fixture, _ context.Context) any {
		return s.m.ReleasePartition("held", 0, 2)
	}},
	"Marshaler.Seek": {after: ErrTerminated, call: func(s *fixture, ctx context.Context) any { return s.m.Seek(ctx, "read", 0, 0) }},
	"Marshaler.SeekPartitions": {after: ErrTerminated, call: func(s *fixture, ctx context.Context) any {
		_, err := s.m.SeekPartitions(ctx, "read", map[int32]int64{0: 0})
		return err
	}},
	"Marshaler.State":      {after: 0, call: func(s *fixture, _ context.Context) any { return len(s.m.State().Instances) }},
	"Marshaler.Terminate":  {needsOwnFixture: true, limit: callLimit, call: func(s *fixture, _ context.Context) any { s.m.Terminate(); return noResult() }},
	"Marshaler.Terminated": {after: true, call: func(s *fixture, _ context.Context) any { return s.m.Terminated() }},
	"Marshaler.Topics":     {after: []string(nil), limit: callLimit, call: func(s *fixture, _ context.Context) any { return s.m.Topics() }},

	"Consumer.Batches":        {after: 0, call: func(s *fixture, ctx context.Context) any { return countYields(s.c.Batches(ctx)) }},
	"Consumer.Claims":         {after: 0, call: func(s *fixture, ctx context.Context) any { return countYields(s.c.Claims(ctx)) }},
	"Consumer.Close":          {needsOwnFixture: true, call: func(s *fixture, ctx context.Context) any { return s.c.Close(ctx) }},
	"Consumer.Commit":         {after: ErrClaimLost, call: func(s *fixture, _ context.Context) any { return s.c.Commit(s.msg) }},
	"Consumer.CommitMessages": {needsOwnFixture: true, after: ErrClaimLost, call: func(s *fixture, ctx context.Context) any { return s.c.CommitMessages(ctx, &s.batch.Messages[0]) }},
	"Consumer.ConsumeChannel": {after: true, call: func(s *fixture, _ context.Context) any { return isClosed(s.c.ConsumeChannel()) }},
	"Consumer.Events":         {after: 0, call: func(s *fixture, ctx context.Context) any { return firstClaimStarted(s.c.Events(ctx)) }},
	"Consumer.FetchMessage":   {after: ErrTerminated, call: func(s *fixture, ctx context.Context) any { return errorOf(s.c.FetchMessage(ctx)) }},
	"Consumer.Flush": {needsOwnFixture: true, after: ErrTerminated, call: func(s *fixture, ctx context.Context) any {
		_ = s.batch.Commit() // leaves an offset to flush, unless the consumer has terminated
		return s.c.Flush(ctx)
	}},
	"Consumer.GetCurrentLag":  {after: int64(0), call: func(s *fixture, _ context.Context) any { return s.c.GetCurrentLag() }},
	"Consumer.GetCurrentLoad": {after: 0, call: func(s *fixture, _ context.Context) any { return s.c.GetCurrentLoad() }},
	"Consumer.GetCurrentTopicClaims": {after: map[string]bool(nil), call: func(s *fixture, _ context.Context) any {
		topics, _ := s.c.GetCurrentTopicClaims()
		return topics
	}},
	"Consumer.Healthy":   {after: ErrTerminated, call: func(s *fixture, _ context.Context) any { return s.c.Healthy() }},
	"Consumer.Lag":       {after: int64(0), call: func(s *fixture, _ context.Context) any { return s.c.Lag() }},
	"Consumer.Messages":  {after: 0, call: func(s *fixture, ctx context.Context) any { return countYields(s.c.Messages(ctx)) }},
	"Consumer.Topics":    {after: errSame, call: func(s *fixture, _ context.Context) any { return s.c.Topics() }},
	"Consumer.Marshaler": {after: errSame, call: func(s *fixture, _ context.Context) any { return s.c.Marshaler() == s.m }},
	"Consumer.Options":   {after: errSame, call: func(s *fixture, _ context.Context) any { return s.c.Options() }},
	"Consumer.Pause":     {call: func(s *fixture, _ context.Context) any { s.c.Pause("read", 7); return noResult() }},
	"Consumer.Position": {after: false, call: func(s *fixture, _ context.Context) any {
		_, held := s.c.Position("read", 0)
		return held
	}},
	"Consumer.PrintState":  {call: func(s *fixture, _ context.Context) any { s.c.PrintState(); return noResult() }},
	"Consumer.ReadLag":     {after: ErrTerminated, call: func(s *fixture, ctx context.Context) any { return errorOf(s.c.ReadLag(ctx)) }},
	"Consumer.ReadMessage": {after: ErrTerminated, call: func(s *fixture, ctx context.Context) any { return errorOf(s.c.ReadMessage(ctx)) }},
	"Consumer.Resume":      {call: func(s *fixture, _ context.Context) any { s.c.Resume("read", 7); return noResult() }},
	"Consumer.RunBatch": {after: ErrTerminated, refused: ErrRunConflict, call: func(s *fixture, ctx context.Context) any {
		return s.c.RunBatch(ctx, func(context.Context, []*Message) error { return nil }, BatchOptions{}, RunOptions{})
	}},
	"Consumer.Run": {after: ErrTerminated, refused: ErrRunConflict, call: func(s *fixture, ctx context.Context) any {
		return s.c.Run(ctx, func(context.Context, *Message) error { return nil }, RunOptions{})
	}},
	"Consumer.Seek":           {after: ErrTerminated, call: func(s *fixture, ctx context.Context) any { return s.c.Seek(ctx, "read", 0, 0) }},
	"Consumer.SeekTime":       {after: ErrTerminated, call: func(s *fixture, ctx context.Context) any { return s.c.SeekTime(ctx, "read", time.Time{}) }},
	"Consumer.SetConcurrency": {after: ErrTerminated, call: func(s *fixture, _ context.Context) any { return s.c.SetConcurrency(8) }},
	"Consumer.SetRateLimit":   {after: ErrTerminated, call: func(s *fixture, _ context.Context) any { return s.c.SetRateLimit(1000) }},
	"Consumer.Stats":          {after: 0, call: func(s *fixture, _ context.Context) any { return len(s.c.Stats().Partitions) }},
	"Consumer.Terminate":      {after: true, needsOwnFixture: true, limit: callLimit, call: func(s *fixture, _ context.Context) any { return s.c.Terminate(true) }},
	"Consumer.Terminated":     {after: true, call: func(s *fixture, _ context.Context) any { return s.c.Terminated() }},
	"Consumer.TopicClaims":    {after: true, call: func(s *fixture, _ context.Context) any { return isClosed(s.c.TopicClaims()) }},

	"Claim.Context":  {after: ErrClaimLost, call: func(s *fixture, _ context.Context) any { return context.Cause(s.claim.Context()) }},
	"Claim.Draining": {after: true, call: func(s *fixture, _ context.Context) any { return testenv.IsClosed(s.claim.Draining()) }},
	"Claim.Messages": {after: 0, call: func(s *fixture, ctx context.Context) any { return countYields(s.claim.Messages(ctx)) }},
	"Claim.Progress": {needsOwnFixture: true, after: ErrClaimLost, call: func(s *fixture, ctx context.Context) any { return s.claim.Progress(ctx, 3) }},
	"Claim.Release":  {after: ErrClaimLost, needsOwnFixture: true, call: func(s *fixture, ctx context.Context) any { return s.claim.Release(ctx, -1) }},
	"Claim.Token":    {after: errSame, call: func(s *fixture, _ context.Context) any { return s.claim.Token() }},

	"Message.Clone":   {after: errSame, call: func(s *fixture, _ context.Context) any { return *s.msg.Clone() }},
	"Message.Commit":  {after: ErrClaimLost, call: func(s *fixture, _ context.Context) any { return s.msg.Clone().Commit() }},
	"Message.Context": {after: ErrClaimLost, call: func(s *fixture, _ context.Context) any { return context.Cause(s.msg.Context()) }},
	"Message.Emit":    {after: errSame, call: func(s *fixture, _ context.Context) any { return s.msg.Emit(Output{Topic: "out"}) != nil }},
	"Message.Emitted": {after: errSame, call: func(s *fixture, _ context.Context) any { return len(s.msg.Emitted()) }},
	"Message.Token":   {after: errSame, call: func(s *fixture, _ context.Context) any { return s.msg.Token() }},
	"Batch.Commit":    {after: ErrClaimLost, call: func(s *fixture, _ context.Context) any { return s.batch.Commit() }},
	"Batch.Context":   {after: ErrClaimLost, call: func(s *fixture, _ context.Context) any { return context.Cause(s.batch.Context()) }},
	"Batch.Partition": {after: errSame, call: func(s *fixture, _ context.Context) any { return s.batch.Partition() }},
	"Batch.Token":     {after: errSame, call: func(s *fixture, _ context.Context) any { return s.batch.Token() }},
	"Batch.Topic":     {after: errSame, call: func(s *fixture, _ context.Context) any { return s.batch.Topic() }},
}

var publicTypes = []any{&KafkaCluster{}, &Marshaler{}, &Consumer{}, &Claim{}, &Message{}, &Batch{}}

// takesContext maps the name of each public method to whether it takes a context.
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

func TestAPITestTableCoversEveryPublicMethod(t *testing.T) {
	takes := takesContext()
	for name, m := range methods {
		if assert.Contains(t, takes, name) && takes[name] {
			assert.Zero(t, m.limit, "%s takes a context, so it needs no limit", name)
		}
	}
	for name := range takes {
		assert.Contains(t, methods, name)
	}
}

// limitLabels describes each time limit for the table that a test logs.
var limitLabels = map[time.Duration]string{0: "does not block", callLimit: "10s"}

// timeSlack is how long a call may take beyond its limit.
const timeSlack = 10 * time.Millisecond

// callWithin returns the result of call. It fails the test if call takes longer than limit plus timeSlack.
func callWithin(t *testing.T, name string, limit time.Duration, call func() any) (got any, ok bool) {
	t.Helper()
	results := make(chan any, 1)
	var wg sync.WaitGroup
	wg.Go(func() { results <- call() })
	late := within(t, limit+timeSlack)
	select {
	case got = <-results:
		return got, true
	case <-late.Done():
		return nil, assert.Fail(t, "the call did not return", "%s within %v", name, limit+timeSlack)
	}
}

func TestCallsAfterTerminateFailImmediately(t *testing.T) {
	everything := []string{"KafkaCluster", "Marshaler", "Consumer", "Claim", "Message", "Batch"}
	for _, end := range []struct {
		name string
		by   func(*fixture)
		of   []string // the public types that this case terminates
		lost error    // the error from committing a message in flight
	}{
		{"KafkaCluster", func(s *fixture) { s.cluster.Terminate() }, everything, ErrClaimLost},
		{"Marshaler", func(s *fixture) { s.m.Terminate() }, everything[1:], ErrClaimLost},
		{"Consumer, with release", func(s *fixture) { s.c.Terminate(true) }, []string{"Consumer", "Message", "Batch"}, ErrClaimLost},
		{"Consumer, without release", func(s *fixture) { s.c.Terminate(false) }, []string{"Consumer", "Message", "Batch"}, ErrTerminated},
	} {
		simulateSubtest(t, end.name, func(t *testing.T) {
			_, open := newFixtures(t)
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
					got, ok := callWithin(t, name, 0, func() any { return m.call(s, context.Background()) })
					err, isError := got.(error)
					switch want := m.after; {
					case !ok:
					case want == errSame:
						assert.Equal(t, before[name], got, name)
					case want == ErrClaimLost:
						require.True(t, isError, "%s must return an error, but returned %v", name, got)
						assert.ErrorIs(t, err, end.lost, name)
					case want == ErrTerminated:
						require.True(t, isError, "%s must return an error, but returned %v", name, got)
						assert.ErrorIs(t, err, ErrTerminated, name)
					default:
						assert.Equal(t, want, got, name)
					}
				}
			}
		})
	}
}

// assertEndedWith checks the result of a call whose context has ended.
func assertEndedWith(t *testing.T, name string, got any, want error) {
	t.Helper()
	if err, isError := got.(error); isError {
		assert.ErrorIs(t, err, want, name)
		return
	}
	assert.Equal(t, 0, got, "%s must yield nothing and end without an error", name)
}

func TestCallsWithACancelledContextReturnImmediately(t *testing.T) {
	simulate(t, func(t *testing.T) {
		_, open := newFixtures(t)
		shared := open()
		over, cancel := context.WithCancel(context.Background())
		cancel()
		for name, takes := range takesContext() {
			m := methods[name]
			if !takes {
				continue
			}
			s := shared
			if m.needsOwnFixture {
				s = open()
			}
			if got, ok := callWithin(t, name, 0, func() any { return m.call(s, over) }); ok {
				assertEndedWith(t, name, got, cmp.Or(m.refused, context.Canceled))
			}
		}
	})
}

func TestCallsWithANilContextHaveNoEffect(t *testing.T) {
	simulate(t, func(t *testing.T) {
		_, open := newFixtures(t)
		s := open()
		for name, takes := range takesContext() {
			if !takes || strings.HasSuffix(name, ".Events") {
				continue
			}
			if got, ok := callWithin(t, name, 0, func() any { return methods[name].call(s, nil) }); ok {
				err, isError := got.(error)
				require.True(t, isError, "%s must return an error, but returned %v", name, got)
				assert.ErrorIs(t, err, ErrNilContext, name)
			}
		}
		for _, events := range []func(context.Context) iter.Seq[Event]{s.m.Events, s.c.Events} {
			all := events(nil) //nolint:staticcheck // the nil context is under test
			s.m.publish(Event{Kind: Trouble})
			for e := range all {
				assert.Equal(t, Trouble, e.Kind)
				break
			}
		}
		for name, m := range methods { // checks that the calls with a nil context have terminated nothing
			if strings.HasSuffix(name, ".Terminated") {
				assert.Equal(t, false, m.call(s, context.Background()), name)
			}
		}
		require.NoError(t, s.msg.Commit())
	})
}

func TestCallsReturnInTimeWhileNoBrokerResponds(t *testing.T) {
	for _, effect := range []testutil.Effect{testutil.Cut, testutil.Drop} {
		simulateSubtest(t, effect.String(), func(t *testing.T) {
			b, open := newFixtures(t)
			shared := open()
			fixtures := map[string]*fixture{}
			for name, m := range methods {
				fixtures[name] = shared
				if m.needsOwnFixture {
					fixtures[name] = open()
				}
			}
			fault := b.Faults().Add(testutil.Fault{Client: "s*", Do: effect})
			defer fault.Remove()
			var wg sync.WaitGroup
			var mu sync.Mutex
			var table []string // logged with -v: each call, its documented limit and how long it took
			note := func(name, bound string, begin time.Time) {
				mu.Lock()
				defer mu.Unlock()
				table = append(table, fmt.Sprintf("| %s | %s | %v |", name, bound, time.Since(begin).Round(100*time.Microsecond)))
			}
			for name, takes := range takesContext() {
				m, s := methods[name], fixtures[name]
				switch {
				case takes:
					wg.Go(func() {
						ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
						defer cancel()
						defer note(name, "its context, 300ms here", time.Now())
						if got, ok := callWithin(t, name, 300*time.Millisecond, func() any { return m.call(s, ctx) }); ok {
							assertEndedWith(t, name, got, cmp.Or(m.refused, context.DeadlineExceeded))
						}
					})
				case m.limit <= callLimit: // leaves out NewMarshaler, whose limit is 40 s; NewMarshalerContext covers the same code
					wg.Go(func() {
						defer note(name, limitLabels[m.limit], time.Now())
						got, ok := callWithin(t, name, m.limit, func() any { return m.call(s, nil) })
						if err, isError := got.(error); ok && isError && m.limit > 0 {
							assert.ErrorIs(t, err, context.DeadlineExceeded, name)
						}
					})
				}
			}
			wg.Wait()
			slices.Sort(table)
			t.Logf("no broker responds (%v), with the default client settings:\n%s", effect, strings.Join(table, "\n"))
		})
	}
}

// A method that has no context and no documented time limit must return from memory, even while no broker responds.
func TestStatusDoesNotWaitForBrokers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, open := newFixtures(t)
		s := open()
		log := logrus.New()
		log.SetOutput(io.Discard)
		whole := b.consumer(b.marshaler("s-whole", WithLogger(log)), ConsumerOptions{ClaimEntireTopic: true}, "free")
		eventually(t, "the topic to be claimed", func() bool { topics, _ := whole.GetCurrentTopicClaims(); return topics["free"] })
		f := b.Faults().Add(testutil.Fault{Client: "s*", Do: testutil.Freeze})
		defer f.Remove()
		require.NoError(t, f.Wait(within(t, patience), 2))
		calls := map[string]func(){
			"GetCurrentTopicClaims of a topic": func() { _, _ = whole.GetCurrentTopicClaims() },
			"GetCurrentLoad of a topic":        func() { whole.GetCurrentLoad() },
			"PrintState of a topic":            whole.PrintState,
		}
		takes := takesContext()
		for name, m := range methods {
			if !takes[name] && m.limit == 0 && !m.needsOwnFixture {
				calls[name] = func() { m.call(s, nil) }
			}
		}
		for name, call := range calls {
			began := time.Now()
			for range 100 {
				call()
			}
			assert.Zero(t, time.Since(began), "%s must not block", name)
		}
		assert.GreaterOrEqual(t, len(calls), 30)
	})
}

// Ten goroutines each call every method in the methods table while the consumer, the Marshaler and the
// cluster terminate.
func TestCallsDuringTerminateReturn(t *testing.T) {
	simulate(t, func(t *testing.T) {
		_, open := newFixtures(t)
		s := open()
		var wg sync.WaitGroup
		ctx := within(t, patience)
		var begun sync.WaitGroup
		for range 10 {
			begun.Add(1)
			wg.Go(func() {
				begun.Done()
				for name, m := range methods { // in random order
					runtime.Gosched() // makes the goroutines take turns, even on one thread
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

// Each invalid argument is rejected by the call that receives it. Nothing is written to the
// coordination topic, and no goroutine is left running, which TestMain checks. Unlike in the original
// Marshal, a consumer may have several topics without ClaimEntireTopic.
func TestInvalidArgumentsAreRejectedWithoutSideEffects(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		m := b.marshaler("a")
		eventually(t, "a member", func() bool { return memberCount(m) == 1 })
		written := func() (n int) { // counts all records except heartbeats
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
			"tiny lease": {WithLease(time.Nanosecond, 0)}, "negative lease": {WithLease(-time.Second, 0)}, "lease too long": {WithLease(time.Hour, 0)},
			"heartbeat interval as long as the lease": {WithLease(time.Second, time.Second)}, "negative heartbeat interval": {WithLease(time.Second, -1)},
			"invalid topic name": {WithTopic("no/slash")}, "no topic": {WithTopic("")}, "dots": {WithTopic("..")},
			"nil logger": {WithLogger(nil)}, "typed nil logger": {WithLogger((*logrus.Logger)(nil))}, "nil option": {nil},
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
		assert.Equal(t, before, written(), "rejected calls must write nothing")
		assert.Equal(t, 1, memberCount(m))
		b.consumer(m, ConsumerOptions{}, "t", "u")
		eventually(t, "the partitions of both topics", func() bool { return claimCount(m) == 8 })
	})
}

// The application does not read TopicClaims while a second member joins and leaves repeatedly. Each
// time, some of the five topics move.
func TestUnreadTopicClaimsChannelBlocksNothingAndHoldsLatestMap(t *testing.T) {
	simulate(t, func(t *testing.T) {
		topics := []string{"t", "u", "v", "w", "x"}
		b := newEnv(t, topics...)
		whole := ConsumerOptions{ClaimEntireTopic: true}
		m1 := b.marshaler("a")
		c1 := b.consumer(m1, whole, topics...)
		k := collect(t, c1)
		heard := listen(t, c1)
		eventually(t, "member a to own all topics", func() bool { return claimCount(m1) == 5 })
		for round := 0; len(heard.Of(ClaimStarted, ClaimReleased)) < 50; round++ {
			m2, err := NewMarshaler("b", testGroup, b.Addrs(), b.network(), longLease, WithLogger(testutil.Logger(t)))
			require.NoError(t, err)
			b.consumer(m2, whole, topics...)
			eventually(t, "member b to own some topics", func() bool { return claimCount(m2) >= 2 })
			m2.Terminate()
			eventually(t, "member a to own all topics again", func() bool { return claimCount(m1) == 5 })
			b.ProduceNumbered("t", 4, round, 1)
			eventually(t, "the new message", func() bool { return len(k.Offsets("t", 0)) == round+1 })
		}
		m2 := b.marshaler("b")
		b.consumer(m2, whole, topics...)
		var held map[string]bool
		eventually(t, "member a to hand some topics over", func() bool {
			held, _ = c1.GetCurrentTopicClaims()
			return len(held) == 3 && claimCount(m2) == 2 || len(held) == 2 && claimCount(m2) == 3
		})
		assert.Equal(t, held, <-c1.TopicClaims(), "a late reader must get the latest complete map")
		select {
		case again := <-c1.TopicClaims():
			assert.Fail(t, "received another map although nothing has changed", "%v", again)
		default:
		}
		began := time.Now()
		require.True(t, c1.Terminate(true))
		assert.Less(t, time.Since(began), 5*time.Second)
		assert.Empty(t, <-c1.TopicClaims())
		_, open := <-c1.TopicClaims()
		assert.False(t, open)

		unread := m2.consumers[0] // its TopicClaims channel has never been read
		require.True(t, unread.Terminate(true))
		assert.Empty(t, <-unread.TopicClaims(), "the last map before the channel closes must be empty")
		_, open = <-unread.TopicClaims()
		assert.False(t, open)
		_, err := unread.GetCurrentTopicClaims()
		assert.True(t, err == nil || errors.Is(err, ErrTerminated))
	})
}

// publishRepeatedly publishes an event every 2 ms until stop is called.
func publishRepeatedly(s *fixture) (stop func()) {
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

// The body of a loop over events or messages may call any method before it takes the next item.
func TestEveryMethodMayBeCalledInsideAnIteratorLoop(t *testing.T) {
	const brief = 50 * time.Millisecond // for a call that takes a context
	for where, loop := range map[string]func(s *fixture, do func()){
		"Events of a Marshaler": func(s *fixture, do func()) {
			defer publishRepeatedly(s)()
			for range s.m.Events(context.Background()) {
				do()
				return
			}
		},
		"Events of a Consumer": func(s *fixture, do func()) {
			defer publishRepeatedly(s)()
			for range s.c.Events(context.Background()) {
				do()
				return
			}
		},
		"Messages": func(s *fixture, do func()) {
			for range s.c.Messages(context.Background()) {
				do()
				return
			}
		},
		"Batches": func(s *fixture, do func()) {
			for range s.c.Batches(context.Background()) {
				do()
				return
			}
		},
		"ConsumeChannel": func(s *fixture, do func()) {
			for range s.c.ConsumeChannel() {
				do()
				return
			}
		},
		"Messages of a Claim": func(s *fixture, do func()) {
			for range s.claim.Messages(context.Background()) {
				do()
				return
			}
		},
	} {
		simulateSubtest(t, where, func(t *testing.T) {
			b, _ := newFixtures(t)
			s := newReadingFixture(t, b, "within")
			for name, m := range methods {
				if m.needsOwnFixture || name == "Consumer.Claims" { // Claims would take over the messages that the loop reads
					continue
				}
				b.ProduceNumbered("read", 1, 0, 5)
				b.ProduceNumbered("held", 1, 0, 5)
				called := false
				callWithin(t, where, patience, func() any {
					loop(s, func() {
						ctx, cancel := context.WithTimeout(context.Background(), brief)
						defer cancel()
						called = true
						callWithin(t, name+" within "+where, cmp.Or(m.limit, brief), func() any { return m.call(s, ctx) })
					})
					return nil
				})
				require.True(t, called, "%s within %s", name, where)
			}
			b.ProduceNumbered("read", 1, 0, 5)
			b.ProduceNumbered("held", 1, 0, 5)
			callWithin(t, where, callLimit, func() any {
				loop(s, func() { s.m.Terminate() })
				return nil
			})
			assert.True(t, s.m.Terminated(), "Terminate must work inside the loop too")
		})
	}
}

// In TestRandomAPICallsUnderNetworkFaults, a few processes of one group make random calls to the whole
// API while their network fails. Every call must return in time. No message may be lost, unless a Seek
// moved forward. No committed message may be redelivered, unless a Seek moved back or a claim was lost.
// The coordination topic must follow the protocol.
//
//	go test -run TestRandomAPICallsUnderNetworkFaults -chaos.seed 7 -chaos.time 20s .
var (
	chaosSeed = flag.Uint64("chaos.seed", 0, "seed of TestRandomAPICallsUnderNetworkFaults; 0 picks a random one")
	chaosTime = flag.Duration("chaos.time", 3*time.Second, "how long TestRandomAPICallsUnderNetworkFaults makes calls")
)

// chaosRun is one run of TestRandomAPICallsUnderNetworkFaults. It uses four topics: "t" is shared and
// has no seeks, "s" has seeks, "w" is claimed as a whole, and "h" has only manual claims.
type chaosRun struct {
	*testEnv
	seed   uint64
	ctx    context.Context
	stop   context.CancelFunc
	wg     sync.WaitGroup
	joined atomic.Int64
	calls  atomic.Int64
	latest atomic.Int64 // the last result of now

	mu         sync.Mutex
	actors     []*actor // the processes that are running
	all        []*actor
	written    map[testutil.Place]int64
	lostTokens map[int64]bool // tokens of lost claims, whose committed messages may be redelivered
	restarted  map[int64]bool // tokens of claims that restarted after their drain timed out, and so redelivered what was uncommitted
	keptTokens map[int64]bool // fencing tokens that a later consumer in the same process may reuse: those of claims kept by Terminate(false), and those of manual claims
}

// actor is one process, from its start to its shutdown.
type actor struct {
	s    *chaosRun
	m    *Marshaler
	name string

	mu        sync.Mutex
	consumers []*Consumer
	log       testutil.ProcessLog // the deliveries and the attempted commits
	confirmed []testutil.Finish   // the commits that returned no error
}

func (s *chaosRun) random(n uint64) *rand.Rand { return rand.New(rand.NewPCG(s.seed, n)) }

// now returns the time in nanoseconds. Much happens at one instant of the fake clock, so now never
// returns a value twice: the checkers need the order.
func (s *chaosRun) now() int64 {
	for {
		last := s.latest.Load()
		if next := max(last+1, time.Now().UnixNano()); s.latest.CompareAndSwap(last, next) {
			return next
		}
	}
}

// within makes a call and checks that it returns within limit.
func (s *chaosRun) within(limit time.Duration, what string, call func()) {
	begin := time.Now()
	call()
	s.calls.Add(1)
	if took := time.Since(begin); took > limit+timeSlack {
		s.t.Errorf("%s took %v, its limit is %v", what, took, limit)
	}
}

// randomTimeout returns a context with a random timeout below most, and that timeout.
func randomTimeout(r *rand.Rand, most time.Duration) (context.Context, context.CancelFunc, time.Duration) {
	d := r.N(most)
	ctx, cancel := context.WithTimeout(context.Background(), d)
	return ctx, cancel, d
}

// listen records when the claims of a process start and end, until the process shuts down.
func (a *actor) listen(events iter.Seq[Event]) {
	s := a.s
	timedOut := map[place]bool{} // the claims whose drain has timed out
	for e := range events {
		if e.Kind == ClaimLost || e.Missed > 0 {
			s.markLost(e.Token)
		}
		if e.Missed > 0 {
			s.t.Errorf("%s missed %d events", a.name, e.Missed)
		}
		claim := place{testutil.Place{Topic: e.Topic, Partition: e.Partition}, e.Token}
		// A claim restarts after its drain timed out if the handover was cancelled, or if a new
		// consumer took the claim before the terminating consumer had released it.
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
			if restarts { // the claim ends, and starts again at its committed offsets
				a.noteHolding(e, true)
				a.noteHolding(e, false)
			}
		}
	}
}

// noteHolding records the start or the end of an event's claim.
func (a *actor) noteHolding(e Event, over bool) {
	h := testutil.Holding{Topic: e.Topic, Partition: e.Partition, Since: e.Time.UnixNano(), Noted: a.s.now(), Token: e.Token, Over: over}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.log.Holdings = append(a.log.Holdings, h)
}

// join starts a process. It returns nil if the process could not join in time.
func (s *chaosRun) join(client string) *actor {
	m, err := NewMarshaler(client, testGroup, s.Addrs(), s.network(), shortLease, WithLogger(testutil.Logger(s.t)))
	if err != nil {
		return nil // a network fault lasted too long
	}
	a := &actor{s: s, m: m, name: fmt.Sprintf("%s.%d", client, s.joined.Add(1))}
	a.log.Process, a.log.Client = a.name, client
	events := m.Events(context.Background())
	s.wg.Go(func() { a.listen(events) })
	s.mu.Lock()
	defer s.mu.Unlock()
	s.actors = append(s.actors, a)
	s.all = append(s.all, a)
	return a
}

func (s *chaosRun) markLost(token int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lostTokens[token] = true
}

func (s *chaosRun) actor(r *rand.Rand) *actor {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.actors) == 0 {
		return nil
	}
	return s.actors[r.IntN(len(s.actors))]
}

// consume adds a consumer and reads from it through one or more of its APIs.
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
	ways := []int{0} // ConsumeChannel is used alone: its messages may be received late, so their order among those of other APIs is undefined
	if r.IntN(4) > 0 {
		ways = []int{1 + r.IntN(5), 1 + r.IntN(5), 1 + r.IntN(5)}[:1+r.IntN(3)]
	}
	for _, way := range ways {
		seed := r.Uint64()
		a.s.wg.Go(func() { a.read(rand.New(rand.NewPCG(seed, 0)), c, way) })
	}
}

// read reads from a consumer until it terminates. way selects the API: 0 is ConsumeChannel, 1 and 2 are
// FetchMessage, 3 is Messages, 4 is Batches, and any other is Claims.
func (a *actor) read(r *rand.Rand, c *Consumer, way int) {
	ctx := context.Background()
	held := &heldMessages{a: a, r: r, c: c}
	defer held.finish(0)
	switch way {
	case 0:
		for {
			before := a.s.now()
			m, open := <-c.ConsumeChannel()
			if !open {
				return
			}
			held.take(before, m)
		}
	case 1, 2:
		for {
			soon, cancel, _ := randomTimeout(r, 100*time.Millisecond)
			before := a.s.now()
			m, err := c.FetchMessage(soon)
			cancel()
			if errors.Is(err, ErrTerminated) {
				return
			}
			held.take(before, m)
		}
	case 3:
		for {
			before := a.s.now()
			for m, err := range c.Messages(ctx) {
				if err == nil {
					held.take(before, m)
				}
				if r.IntN(10) == 0 { // continue with a new iterator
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
					held.take(before, &b.Messages[i])
				}
				if r.IntN(2) == 0 {
					held.commit(b.Messages, b.Commit)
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

// readClaim reads from one claim until it ends, and calls Progress and Release at random.
func (a *actor) readClaim(r *rand.Rand, c *Consumer, claim *Claim) {
	held := &heldMessages{a: a, r: r, c: c}
	before := a.s.now()
	last := int64(-1)
	var draining <-chan struct{}
	for m, err := range claim.Messages(context.Background()) {
		if err == nil {
			last = m.Offset
			held.take(before, m)
			if claim.Partition >= 0 && r.IntN(20) == 0 {
				held.forget()
				ctx, cancel, d := randomTimeout(r, 300*time.Millisecond)
				a.noteCommitAttempt(m.Topic, m.Partition, m.Token(), claim.Start, last)
				a.s.within(d, "Progress", func() { err = claim.Progress(ctx, last+1) })
				cancel()
				if err == nil {
					a.noteCommit(m.Topic, m.Partition, m.Token(), claim.Start, last)
				}
			}
		}
		if r.IntN(100) == 0 {
			break
		}
		draining = claim.Draining()
		if testenv.IsClosed(draining) {
			held.finish(0)
		}
		before = a.s.now()
	}
	held.finish(0)
	if claim.Context().Err() == nil && r.IntN(2) == 0 {
		ctx, cancel, d := randomTimeout(r, 300*time.Millisecond)
		a.s.within(d, "Release", func() { _ = claim.Release(ctx, -1) })
		cancel()
	}
	before = a.s.now()
	for m, err := range claim.Messages(context.Background()) { // the claim may still be active
		if err == nil {
			held.take(before, m)
			held.finish(0)
		}
		before = a.s.now()
	}
	if context.Cause(claim.Context()) == nil {
		<-claim.Context().Done() // Terminate(false) ends Messages first
	}
}

// heldMessages holds the messages that a reader has received and not yet committed.
type heldMessages struct {
	a  *actor
	r  *rand.Rand
	c  *Consumer
	ms []*Message
}

func (h *heldMessages) take(before int64, m *Message) {
	if m == nil {
		return
	}
	h.a.noteDelivery(before, h.a.s.now(), m)
	h.ms = append(h.ms, m)
	h.finish(h.r.IntN(12))
}

// finish commits random messages, each through a random API, until at most leave remain.
func (h *heldMessages) finish(leave int) {
	for len(h.ms) > leave {
		i := h.r.IntN(len(h.ms))
		m := h.ms[i]
		h.ms = slices.Delete(h.ms, i, i+1)
		h.commit([]Message{*m}, func() error {
			switch h.r.IntN(30) {
			case 0:
				ctx, cancel, d := randomTimeout(h.r, 200*time.Millisecond)
				defer cancel()
				var err error
				h.a.s.within(d, "CommitMessages", func() { err = h.c.CommitMessages(ctx, m) })
				if errors.Is(err, ErrCommitPending) || errors.Is(err, context.DeadlineExceeded) {
					err = nil // the commit is recorded, and will be written later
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

func (h *heldMessages) forget() { h.ms = nil }

// commit records an attempt to commit ms, calls commit, and records whether it succeeded.
func (h *heldMessages) commit(ms []Message, commit func() error) {
	for i := range ms {
		h.a.noteCommitAttempt(ms[i].Topic, ms[i].Partition, ms[i].Token(), ms[i].Offset, ms[i].Offset)
	}
	if commit() != nil {
		return
	}
	for i := range ms {
		h.a.noteCommit(ms[i].Topic, ms[i].Partition, ms[i].Token(), ms[i].Offset, ms[i].Offset)
	}
}

func (a *actor) noteDelivery(before, after int64, m *Message) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.log.Handouts = append(a.log.Handouts, testutil.Handout{
		Topic: m.Topic, Partition: m.Partition, Before: before, After: after, Token: m.Token(), First: m.Offset, Last: m.Offset,
	})
}

func (a *actor) noteCommitAttempt(topic string, partition int32, token, first, last int64) {
	a.note(&a.log.Finishes, topic, partition, token, first, last)
}

func (a *actor) noteCommit(topic string, partition int32, token, first, last int64) {
	a.note(&a.confirmed, topic, partition, token, first, last)
}

func (a *actor) note(in *[]testutil.Finish, topic string, partition int32, token, first, last int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	*in = append(*in, testutil.Finish{
		Topic: topic, Partition: partition, At: a.s.now(), Token: token, First: first, Last: last,
	})
}

// consumer returns a random consumer of the process, or nil if it has none.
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

// markTokens adds to tokens every token under which the process has delivered a message.
func (a *actor) markTokens(tokens map[int64]bool) {
	a.s.mu.Lock()
	defer a.s.mu.Unlock()
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, h := range a.log.Handouts {
		tokens[h.Token] = true
	}
}

// addConsumers starts consumers with random options in the process.
func (a *actor) addConsumers(r *rand.Rand) {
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

// end shuts a process down.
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
			a.markTokens(a.s.lostTokens)
		}
	})
}

// randomCall makes one random call.
func (s *chaosRun) randomCall(r *rand.Rand) {
	a := s.actor(r)
	if a == nil {
		return
	}
	m, c := a.m, a.consumer(r)
	topic, partition := []string{"t", "s", "w", "h"}[r.IntN(4)], int32(r.IntN(5))
	ctx, cancel, d := randomTimeout(r, 500*time.Millisecond)
	defer cancel()
	switch n := r.IntN(20); {
	case n < 4:
		s.claimManually(r, a, ctx, d)
	case n < 8:
		s.query(r, m, c, topic, int(partition))
	case c == nil:
		s.within(callLimit, "addConsumers", func() { a.addConsumers(r) })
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
			a.markTokens(s.keptTokens) // the next consumer resumes under the same tokens
		}
		s.within(callLimit, "Terminate", func() {
			if !c.Terminate(release) {
				a.markTokens(s.lostTokens)
			}
		})
		if !release {
			a.markTokens(s.keptTokens)
		}
	case n == 16:
		a.drop(c)
		s.within(d, "Consumer.Close", func() {
			if c.Close(ctx) != nil {
				a.markTokens(s.lostTokens)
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

// claimManually makes a manual claim, uses it and releases it.
func (s *chaosRun) claimManually(r *rand.Rand, a *actor, ctx context.Context, d time.Duration) {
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
	manual, err := a.m.manualConsumer()
	if err != nil {
		return
	}
	held := &heldMessages{a: a, r: r, c: manual}
	before := a.s.now()
	for m, err := range claim.Messages(ctx) {
		if err == nil {
			held.take(before, m)
		}
		if r.IntN(50) == 0 {
			break
		}
		before = a.s.now()
	}
	if r.IntN(2) == 0 {
		held.finish(0)
	}
	held.forget()
	s.mu.Lock()
	s.keptTokens[claim.Token()] = true
	s.mu.Unlock()
	soon, cancel, d := randomTimeout(r, 500*time.Millisecond)
	defer cancel()
	s.within(d, "Release", func() { _ = claim.Release(soon, -1) })
	if r.IntN(2) == 0 {
		s.within(d, "Release again", func() { _ = claim.Release(soon, -1) })
	}
}

// query makes read-only calls.
func (s *chaosRun) query(r *rand.Rand, m *Marshaler, c *Consumer, topic string, partition int) {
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
			ctx, cancel, d := randomTimeout(r, 300*time.Millisecond)
			s.within(d, "ReadLag", func() { _, _ = c.ReadLag(ctx) })
			cancel()
		}
	}
}

// injectFault makes the network of one process, or of all, fail for a while.
func (s *chaosRun) injectFault(r *rand.Rand) {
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

// write produces messages to a random partition of a random topic, including partitions that are added
// during the run.
func (s *chaosRun) write(r *rand.Rand) {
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

func TestRandomAPICallsUnderNetworkFaults(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := &chaosRun{testEnv: newEnv(t, "t", "s", "w", "h"), seed: *chaosSeed, written: map[testutil.Place]int64{}, lostTokens: map[int64]bool{}, restarted: map[int64]bool{}, keptTokens: map[int64]bool{}}
		if s.seed == 0 {
			s.seed = rand.Uint64N(1 << 32)
		}
		t.Logf("to reproduce: go test -run TestRandomAPICallsUnderNetworkFaults -chaos.seed %d -chaos.time %v .", s.seed, *chaosTime)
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
				a.addConsumers(s.random(uint64(100 + i)))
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
					s.randomCall(r)
					clock.Sleep(s.ctx, time.Millisecond) // otherwise the fake clock would stop while no process is running
				}
			})
		}
		calls.Go(func() { // replaces processes that have shut down, under the same client ID or another
			r := s.random(50)
			for s.ctx.Err() == nil {
				s.mu.Lock()
				n := len(s.actors)
				s.mu.Unlock()
				if n < 3 || n < 5 && r.IntN(20) == 0 {
					if a := s.join([]string{"a", "b", "c", "d"}[r.IntN(4)]); a != nil {
						a.addConsumers(r)
					}
				}
				clock.Sleep(s.ctx, 100*time.Millisecond)
			}
		})
		loop(51, s.injectFault)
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
		s.wg.Wait() // waits for every reader and listener
		s.verify()
	})
}

// place identifies a partition together with the fencing token of one claim on it.
type place struct {
	testutil.Place
	token int64
}

// holes returns the first offset that was delivered but not committed, for each partition and claim.
// The committed offset cannot pass it.
func (a *actor) holes() map[place]int64 {
	type one struct {
		place
		offset int64
	}
	done := map[one]bool{}
	for _, f := range a.confirmed {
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

// verify starts one more process to read the remaining messages, and then checks the whole run.
func (s *chaosRun) verify() {
	t := s.t
	s.ctx, s.stop = context.WithCancel(context.Background())
	z := s.join("z")
	require.NotNil(t, z)
	for _, topic := range []string{"t", "s", "w", "h"} {
		c, err := z.m.NewConsumer([]string{topic}, ConsumerOptions{ClaimEntireTopic: topic == "w", CommitInterval: 20 * time.Millisecond})
		require.NoError(t, err)
		s.wg.Go(func() {
			held := &heldMessages{a: z, r: s.random(99), c: c}
			before := s.now()
			for m, err := range c.Messages(context.Background()) {
				if err == nil {
					held.take(before, m)
					held.finish(0)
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
		}, 2*patience, 5*time.Millisecond, "%s must be read to its end", topic)
	}
	z.end(callLimit)
	s.wg.Wait()

	tried := testutil.Evidence{Produced: map[testutil.Place][]testutil.Span{}}
	for place, next := range s.written {
		tried.Produced[place] = []testutil.Span{{From: 0, To: next}}
	}
	confirmed := tried
	for _, a := range s.all {
		tried.Logs = append(tried.Logs, a.log)
		certain := a.log
		holes := a.holes()
		certain.Finishes = slices.DeleteFunc(a.confirmed, func(f testutil.Finish) bool {
			hole, there := holes[place{f.Place, f.Token}]
			// A hole is an offset that was delivered but not committed. Commits after a hole are
			// forgotten when their consumer ends, and a consumer that resumes under the same token may
			// fill the hole.
			return s.lostTokens[f.Token] || s.keptTokens[f.Token] || there && f.Last >= hole
		})
		confirmed.Logs = append(confirmed.Logs, certain)
	}
	again := func(f testutil.Finding) bool { return strings.Contains(f.Text, "again, which") }
	verdict := testutil.Judge(tried)
	for _, f := range verdict.Findings {
		var token int64
		if _, rest, ok := strings.Cut(f.Text, ", token "); ok {
			_, _ = fmt.Sscan(rest, &token)
		}
		resumed := s.restarted[token] && strings.Contains(f.Text, "after offset")
		if !again(f) && !resumed && !s.keptTokens[token] && (f.Topic != "s" || f.Kind != "lost") {
			assert.Fail(t, "the checker found a violation", "%v", f)
		}
	}
	linear := tried
	linear.FastReclaim = true
	l := testutil.Linearize(linear)
	assert.NoError(t, l.Err())
	for _, f := range testutil.Judge(confirmed).Findings {
		if again(f) && f.Topic != "s" {
			assert.Fail(t, "the checker found a violation", "%v", f)
		}
	}
	reader, err := Dial("looker", s.Addrs(), s.network(), WithLogger(testutil.Logger(t)))
	require.NoError(t, err)
	defer reader.Terminate()
	records := 0
	for r, err := range reader.Log(within(t, patience), testGroup) {
		require.NoError(t, err)
		assert.Empty(t, r.Findings, "%d: %s", r.Offset, r.Text)
		records++
	}
	t.Logf("%d calls, %d processes, %d records, %d claims lost; %s %s", s.calls.Load(), len(s.all), records, len(s.lostTokens), verdict.Line(), l.Line())
}

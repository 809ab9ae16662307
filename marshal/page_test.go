package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/statuspage"
	"github.com/kafka-marshal/marshal/testutil"
)

// These tests compare what the commands, a group's page and the list of groups say.

// A viewer has the page of a group and the list open.
type viewer struct {
	t     *testing.T
	group string
	admin *marshal.Admin
	page  http.Handler
}

// A sight is what Admin, the group's page and its row in the list show at one time.
type sight struct {
	why  marshal.GroupState
	page struct {
		Problems   []struct{ Code, Severity, Partition, Text, Advice, Command string }
		Partitions []struct{ Problems []int }
		Holds      []string
	}
	row listedRow
}

type listedRow struct {
	Name                                string
	Errors, Warnings, Owned, Partitions int
	Holds, Notices                      []string
}

func (f *loopFleet) view(group string) viewer {
	admin := f.adminAt(f.Addrs()[0])
	return viewer{f.t, group, admin, statuspage.New(admin, group)}
}

// look waits until the server's samples are due, and then takes new ones.
func (v viewer) look() (s sight) {
	v.t.Helper()
	time.Sleep(2 * time.Second)
	read := func(data string, into any) {
		w := httptest.NewRecorder()
		v.page.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/?"+url.Values{"data": {data}, "group": {v.group}}.Encode(), nil))
		require.NoError(v.t, json.Unmarshal(w.Body.Bytes(), into), w.Body)
	}
	var list struct{ Groups []listedRow }
	read("state", &s.page)
	read("summaries", &list)
	why, err := v.admin.State(v.t.Context(), v.group)
	require.NoError(v.t, err)
	s.why, s.row = why, list.Groups[0]
	return s
}

func (s sight) requireNotGreen(t *testing.T) {
	t.Helper()
	require.NotEmpty(t, s.page.Problems, "the page, with a lag time of %v", s.why.Keys[0].LagTime)
	require.Positive(t, s.row.Errors+s.row.Warnings+len(s.row.Holds), "the list")
	require.Equal(t, s.row.Holds, s.page.Holds)
}

func (s sight) assertGreen(t *testing.T) {
	t.Helper()
	assert.Empty(t, s.why.Problems)
	assert.Empty(t, s.page.Problems)
	assert.Zero(t, s.row.Errors+s.row.Warnings+len(s.row.Holds), "the list")
}

// A mortal is a worker on the topic "t" with a short lease, and with a network of its own.
type mortal struct {
	network
	killed atomic.Bool
	stop   func()
}

func (m *mortal) Dial(kind, addr string) (net.Conn, error) {
	return m.DialContext(context.Background(), kind, addr)
}

func (m *mortal) DialContext(ctx context.Context, kind, addr string) (net.Conn, error) {
	if m.killed.Load() {
		return nil, net.ErrClosed
	}
	return m.network.DialContext(ctx, kind, addr)
}

// kill cuts a worker off for good, which the group cannot tell from its death. Other clients connect again.
func (f *loopFleet) kill(m *mortal) {
	m.killed.Store(true)
	f.Faults().Kill("*")
}

func (f *loopFleet) runForwarder(service http.HandlerFunc) *mortal {
	m := &mortal{network: memnet.Of(f.t)}
	w := startForwarderIn(context.WithValue(f.t.Context(), networkKey{}, m), f.t,
		"-brokers", f.Addrs()[0], "-group", "orders", "-topic", "t", "-url", f.serve(service), "-lease", "3s")
	m.stop = func() { w.stop() }
	return m
}

func (f *loopFleet) runHandler(client string, handle marshal.Handler) *mortal {
	m, config := &mortal{network: memnet.Of(f.t)}, f.Config(client)
	config.Net.Proxy.Dialer = m
	member, err := marshal.NewMarshaler(client, "orders", f.Addrs(),
		marshal.WithSaramaConfig(config), marshal.WithLease(3*time.Second, 0), marshal.WithLogger(testutil.Logger(f.t)))
	require.NoError(f.t, err)
	c, err := member.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
	require.NoError(f.t, err)
	var running sync.WaitGroup
	running.Go(func() { _ = c.Run(f.t.Context(), handle, marshal.RunOptions{}) }) // it fails if the worker is killed
	m.stop = func() { member.Terminate(); running.Wait() }
	f.t.Cleanup(m.stop)
	return m
}

// wait sleeps for d, or until the test ends.
func (f *loopFleet) wait(d time.Duration) {
	select {
	case <-time.After(d):
	case <-f.t.Context().Done():
	}
}

// The worker takes three such hangs for the application's pace, and stops reporting them.
func TestOverdueMessageIsShownAfterRepeatedHangs(t *testing.T) {
	for name, hang := range map[string]time.Duration{"channel": 30 * time.Second, "forwarder": 20 * time.Second} {
		simulateSubtest(t, name, func(t *testing.T) {
			f, period, start := newSinkFleet(t, 1), hang+10*time.Second, time.Now()
			work := func() {
				if at := time.Since(start); at >= 3*period {
					f.wait(time.Hour)
				} else {
					f.wait(hang - at%period)
				}
			}
			if name == "forwarder" {
				f.runForwarder(func(http.ResponseWriter, *http.Request) { work() })
			} else {
				f.start("a", marshal.ConsumerOptions{}, func(msg *marshal.Message) {
					work()
					_ = msg.Commit() // this fails at the end of the test
				})
			}
			time.Sleep(time.Second / 2)
			v := f.view("orders")
			for time.Since(start) < 3*period {
				f.write(0, "good")
				time.Sleep(5 * time.Second)
			}
			overdue := 0
			for time.Since(start) < 3*period+time.Minute {
				f.write(0, "good")
				time.Sleep(3 * time.Second)
				if s := v.look(); s.why.Keys[0].LagTime > 15*time.Second {
					overdue++
					require.NotEmpty(t, s.why.Problems, "with a lag time of %v", s.why.Keys[0].LagTime)
					s.requireNotGreen(t)
					require.NotEmpty(t, s.page.Partitions[0].Problems)
				}
			}
			assert.GreaterOrEqual(t, overdue, 9)
		})
	}
}

func TestFailingMessageIsShownThroughARestart(t *testing.T) {
	type restart struct {
		forwarder bool
		status    int // of the service, or of what the handler calls
		kill      bool
		age       time.Duration
	}
	all := map[string]restart{}
	for _, status := range []int{http.StatusInternalServerError, http.StatusUnprocessableEntity, http.StatusServiceUnavailable} {
		for i, worker := range []string{"Run", "forwarder"} {
			for j, end := range []string{"stop", "kill"} {
				for _, age := range []time.Duration{0, 20 * time.Second} {
					all[fmt.Sprint(worker, " ", status, " ", end, " ", age)] = restart{i == 1, status, j == 1, age}
				}
			}
		}
	}
	for name, c := range rounds.Cases(t, all, "Run 500 stop 0s", "Run 500 kill 20s", "forwarder 500 stop 20s", "forwarder 503 kill 0s") {
		simulateSubtest(t, name, func(t *testing.T) {
			f := newSinkFleet(t, 1)
			var repaired atomic.Bool
			status := func() int {
				if time.Sleep(time.Second); repaired.Load() {
					return http.StatusOK
				}
				return c.status
			}
			start := func(client string) *mortal {
				if c.forwarder {
					return f.runForwarder(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status()) })
				}
				return f.runHandler(client, func(context.Context, *marshal.Message) error {
					err := fmt.Errorf("status %d", c.status)
					return map[int]error{500: err, 422: marshal.Permanent(err), 503: marshal.Unavailable(err, time.Second)}[status()]
				})
			}
			first := start("a")
			time.Sleep(time.Second)
			v := f.view("orders")
			f.write(0, "bad")
			time.Sleep(4*time.Second + c.age)
			row := v.look().row
			require.Positive(t, row.Errors+row.Warnings)

			if c.kill {
				f.kill(first)
			} else {
				first.stop()
			}
			start("b")
			for range 6 {
				s := v.look()
				s.requireNotGreen(t)
				require.True(t, c.age == 0 || len(s.why.Problems) > 0, "why must show an overdue message")
			}
			repaired.Store(true)
			if c.status == http.StatusUnprocessableEntity {
				f.run("skip -topic t -partition 0 -offset 0")
			}
			time.Sleep(15 * time.Second)
			v.look().assertGreen(t)
		})
	}
}

// startPool starts a worker with three readers. Each commits its buffer once the first message has waited for
// flush. The message "bad" hangs its reader until the result receives a value.
func (f *sinkFleet) startPool(fetch bool, flush time.Duration) chan<- struct{} {
	release := make(chan struct{})
	f.read = func(ctx context.Context, c *marshal.Consumer, _ func(*marshal.Message)) {
		next := func(ctx context.Context) *marshal.Message {
			if fetch {
				msg, _ := c.FetchMessage(ctx) // it fails when ctx ends
				return msg
			}
			select {
			case msg := <-c.ConsumeChannel():
				return msg
			case <-ctx.Done():
				return nil
			}
		}
		var pool sync.WaitGroup
		defer pool.Wait()
		for range 3 {
			pool.Go(func() {
				for first := next(ctx); first != nil; first = next(ctx) {
					var buffer []*marshal.Message
					due, cancel := context.WithTimeout(ctx, flush)
					for msg := first; msg != nil; msg = next(due) {
						buffer = append(buffer, msg)
						switch string(msg.Value) {
						case "slow":
							f.wait(400 * time.Millisecond)
						case "bad":
							select {
							case <-release:
							case <-ctx.Done():
							}
						}
					}
					cancel()
					for _, msg := range buffer {
						_ = msg.Commit() // this fails at the end of the test
					}
				}
			})
		}
	}
	f.start("a", marshal.ConsumerOptions{}, nil)
	time.Sleep(time.Second)
	return release
}

// poison keeps two readers busy, so that the third takes good messages of the first partition, and then a bad one
// of the last. It returns the flags that name the bad one.
func (f *sinkFleet) poison() string {
	f.send(0, append([]string{"slow", "slow"}, good(9)...)...)
	offset, err := f.Produce("t", f.partitions-1, testutil.Text("bad"))
	require.NoError(f.t, err)
	return fmt.Sprintf("-topic t -partition %d -offset %d", f.partitions-1, offset)
}

// advice returns the advice and the commands of Admin's problems, which must be those of the page.
func (s sight) advice(t *testing.T) (text string) {
	t.Helper()
	page := ""
	for _, p := range s.why.Problems {
		text += fmt.Sprintln(p.Advice, p.Command)
	}
	for _, p := range s.page.Problems {
		page += fmt.Sprintln(p.Advice, p.Command)
	}
	assert.Equal(t, text, page)
	return text
}

const restartAdvice = "Restart the worker"

func TestWhyAdvisesARestartAfterTheSkipOfAMessageThatHangsOneReaderOfAPool(t *testing.T) {
	type pool struct {
		fetch      bool
		partitions int32
		quiet      bool // no message arrives between the bad one and the skip
	}
	all := map[string]pool{}
	for i, read := range []string{"ConsumeChannel", "FetchMessage"} {
		for _, partitions := range []int32{1, 2} {
			all[fmt.Sprint(read, " ", partitions)] = pool{i == 1, partitions, false}
			all[fmt.Sprint(read, " ", partitions, " quiet")] = pool{i == 1, partitions, true}
		}
	}
	for name, c := range rounds.Cases(t, all, "ConsumeChannel 2", "FetchMessage 1 quiet") {
		simulateSubtest(t, name, func(t *testing.T) {
			f := newSinkFleet(t, c.partitions)
			release, v := f.startPool(c.fetch, 500*time.Millisecond), f.view("orders")
			bad := f.poison()
			if c.quiet {
				time.Sleep(8 * time.Second)
			} else {
				f.flow(8*time.Second, nil)
			}
			require.NotContains(t, v.look().advice(t), restartAdvice)

			f.run("skip %s", bad)
			for range 2 {
				f.flow(3*time.Second, nil)
				s := v.look()
				require.Contains(t, s.advice(t), restartAdvice)
				assert.NotRegexp(t, "marshal (skip|peek)", s.advice(t))
				assert.Positive(t, s.row.Errors)
			}

			release <- struct{}{}
			f.flow(2*time.Second, nil)
			v.look().assertGreen(t)

			bad = f.poison()
			f.flow(8*time.Second, nil)
			advice := v.look().advice(t)
			assert.Contains(t, advice, "marshal peek "+bad+"\n")
			assert.NotContains(t, advice, restartAdvice)
		})
	}
}

func TestWhyKeepsNamingTheBadMessageOfAPoolAfterTheSkipOfAGoodOne(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newSinkFleet(t, 1)
		f.startPool(false, 500*time.Millisecond)
		v, bad := f.view("orders"), f.poison()
		f.flow(8*time.Second, nil)
		f.run("skip -topic t -partition 0 -offset %d", v.look().why.Keys[0].Next)
		f.flow(5*time.Second, nil)
		assert.Contains(t, v.look().advice(t), "marshal peek "+bad+"\n")
	})
}

func TestWhyAdvisesNoRestartAfterASkipInABufferThatIsOnlyWaiting(t *testing.T) {
	for _, name := range []string{"a busy pool", "an idle loop"} {
		simulateSubtest(t, name, func(t *testing.T) {
			f := newSinkFleet(t, 1)
			if name == "a busy pool" {
				f.startPool(false, 20*time.Second)
			} else {
				f.aggregate("a", marshal.ConsumerOptions{}, 100)
			}
			v := f.view("orders")
			f.send(0, good(9)...)
			time.Sleep(5 * time.Second)
			f.run("skip -topic t -partition 0 -offset 8")
			for range 5 {
				assert.NotContains(t, v.look().advice(t), restartAdvice)
				f.flow(2*time.Second, nil)
			}
		})
	}
}

func TestListNamesIntendedWaits(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newSinkFleet(t, 1)
		f.runHandler("a", func(context.Context, *marshal.Message) error { return marshal.Postpone(time.Hour) })
		f.write(0, "good")
		time.Sleep(20 * time.Second)
		s := f.view("orders").look()
		require.Len(t, s.page.Problems, 1)
		assert.Equal(t, listedRow{Name: "orders", Owned: 1, Partitions: 1, Notices: []string{s.page.Problems[0].Code}}, s.row)
	})
}

func TestCommandsPageAndListAgree(t *testing.T) {
	stop := func(_ *loopFleet, m *marshal.Marshaler) { m.Terminate() }
	deleteTopic := func(f *loopFleet, _ *marshal.Marshaler) {
		require.NoError(f.t, f.DeleteTopic("t"))
		time.Sleep(time.Minute)
	}
	for name, c := range map[string]struct {
		group                     string
		whole                     bool
		event                     func(*loopFleet, *marshal.Marshaler)
		errors, owned, partitions int
	}{
		"stopped without lag": {group: "g", event: stop, errors: 2, partitions: 2},
		"killed without lag": {group: "g", errors: 2, partitions: 2, event: func(f *loopFleet, _ *marshal.Marshaler) {
			f.t.Cleanup(f.Faults().Add(testutil.Fault{Client: "w1*", Do: testutil.Cut}).Remove)
			time.Sleep(time.Minute)
		}},
		"topic deleted":       {group: "g", event: deleteTopic, errors: 1},
		"whole topic deleted": {group: "g", whole: true, event: deleteTopic, errors: 1},
		"the longest name":    {group: strings.Repeat("é", lease.MaxLabel/2), owned: 2, partitions: 2},
		"an odd name":         {group: "a&b=c; #?/../%2F+ \"<i>'\\\t\n\x00\u202e😀", owned: 2, partitions: 2},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			f := newLoopFleet(t, testutil.WithTopic("t", 2))
			m, err := marshal.NewMarshaler("w1", c.group, f.Addrs(), marshal.WithSaramaConfig(f.Config("w1")), marshal.WithLogger(testutil.Logger(t)))
			require.NoError(t, err)
			t.Cleanup(m.Terminate)
			_, err = m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{ClaimEntireTopic: c.whole})
			require.NoError(t, err)
			if time.Sleep(3 * time.Second); c.event != nil {
				c.event(f, m)
			}
			s := f.view(c.group).look()
			assert.Equal(t, listedRow{Name: c.group, Errors: c.errors, Owned: c.owned, Partitions: c.partitions}, s.row)
			assert.Len(t, s.page.Partitions, c.partitions)
			require.Len(t, s.page.Problems, len(s.why.Problems))
			for i, p := range s.why.Problems {
				assert.Equal(t, [2]string{p.Code, p.Severity}, [2]string{s.page.Problems[i].Code, s.page.Problems[i].Severity})
			}

			_, why, errs := f.command("why", "-group", c.group)
			assert.Contains(t, why, fmt.Sprintf(" %d of %d partitions owned", c.owned, c.partitions), errs)
			assert.Equal(t, c.errors > 0, strings.Contains(why, "\nERROR "), why)
			_, out, errs := f.command("groups", "-o", "json")
			var listed []groupSummary
			require.NoError(t, json.Unmarshal([]byte(out), &listed), errs)
			g := listed[slices.IndexFunc(listed, func(g groupSummary) bool { return g.Group == c.group })]
			assert.Equal(t, [3]int{c.errors, c.owned, c.partitions}, [3]int{g.Problems, g.Owned, g.Partitions})
		})
	}
}

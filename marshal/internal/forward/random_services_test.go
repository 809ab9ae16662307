package forward

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/marshal/internal/forward/flow/flowtest"
)

const cheapSeed = 5 // a seed whose service gets few messages, so it runs quickly

// TestRandomServices checks the four promises of docs/forward-limits.md against randomly generated
// services, end to end from the broker to the service. Package flow tests the same kinds of service
// against a model, which is fast enough for more messages.
func TestRandomServices(t *testing.T) {
	first := *firstSeed
	if *seeds == 0 {
		first = cmp.Or(first, cheapSeed)
	}
	for i := range cmp.Or(*seeds, rounds.Count(6, 1)) {
		t.Run(fmt.Sprint("seed ", first+i), func(t *testing.T) {
			runPlan(t, flowtest.Draw(first+i, 5), nil)
		})
	}
}

// runPlan runs the scenario that plan describes with real forwarders, and checks the four promises. It
// then calls check, unless that is nil.
func runPlan(t *testing.T, plan flowtest.Plan, check func(t *testing.T, m *modelService)) {
	simulateWithPartitions(t, max(plan.Forwarders, defaultPartitions), 0, cmp.Or(plan.Keys, manyKeys), func(t *testing.T, s *harness) {
		m := &modelService{harness: s}
		m.do(func() { m.server = plan.Start(m) })
		t.Cleanup(func() { m.do(func() { m.stopped = true }) })
		for started := 0; s.now() < plan.To; time.Sleep(time.Second) {
			m.supply(plan)
			for ; started < plan.Forwarders && s.now() >= time.Duration(started)*plan.Apart; started++ {
				s.forward(fmt.Sprint("pod-", started), nil, func(f *flags) { f.Dial = m.dial })
			}
		}
		var deadKeys []int
		for _, message := range s.deadLetterNumbers() {
			deadKeys = append(deadKeys, message%s.keys)
		}
		m.do(func() {
			report := plan.Check(m.server, deadKeys)
			t.Logf("throughput was %.2f of the best possible; promised %.2f %s", report.Share, report.Promised, report.LeftOut)
			assert.Empty(t, report.Faults, "%+v", plan)
		})
		if check != nil {
			check(t, m)
		}
	})
}

// modelService serves a flowtest.Server over HTTP, and acts as its clock.
type modelService struct {
	*harness

	serving sync.Mutex
	server  *flowtest.Server
	stopped bool
}

func (m *modelService) do(f func()) {
	m.serving.Lock()
	defer m.serving.Unlock()
	if !m.stopped {
		f()
	}
}

func (m *modelService) Now() time.Duration { return m.now() }

func (m *modelService) After(d time.Duration, f func()) { time.AfterFunc(d, func() { m.do(f) }) }

func (m *modelService) tally(from, to time.Duration) (t flowtest.Tally) {
	m.do(func() { t = m.server.Tally(from, to) })
	return t
}

// supply produces the messages that are due, or keeps a backlog in each partition.
func (m *modelService) supply(plan flowtest.Plan) {
	if plan.PerSecond > 0 {
		m.produce(int(plan.PerSecond*m.now().Seconds()) - m.produced)
		return
	}
	// One forwarder may get nearly all of the service's capacity, and most keys may be refused.
	const backlog = 5000
	if used := float64(m.tally(0, m.now()).Accepted*plan.Forwarders) / (1 - plan.Share); m.produced < int(used)+backlog/2 {
		m.produce(backlog)
	}
}

func (m *modelService) dial(context.Context, string, string) (net.Conn, error) {
	var conn *flowtest.Connection
	if m.do(func() { conn = m.server.Connect() }); conn == nil {
		return nil, errors.New("connection refused")
	}
	client, server := net.Pipe()
	go m.serveConn(server, conn)
	return client, nil
}

func (m *modelService) serveConn(pipe net.Conn, conn *flowtest.Connection) {
	defer m.do(conn.Close)
	defer pipe.Close()
	for reader := bufio.NewReaderSize(pipe, 512); ; {
		request, err := http.ReadRequest(reader)
		if err != nil {
			return
		}
		body, err := io.ReadAll(request.Body)
		if err != nil {
			return
		}
		if request.Method == http.MethodOptions { // the forwarder is checking whether the service is up
			respond(pipe, flowtest.Response{Status: http.StatusOK, Closes: true})
			return
		}
		v := m.requestArrived(newSeenRequest(request, body))
		m.do(func() {
			conn.Send(v.message, v.message%m.keys, func(r flowtest.Response) {
				m.requestEnded(v, r.Status)
				go respond(pipe, r)
			})
		})
	}
}

func respond(pipe net.Conn, r flowtest.Response) {
	if r.Status == 0 {
		pipe.Close()
		return
	}
	head := fmt.Sprintf("HTTP/1.1 %d \r\nContent-Length: 0\r\n", r.Status)
	if r.RetryAfter > 0 {
		head += fmt.Sprintf("Retry-After: %d\r\n", r.RetryAfter/time.Second)
	}
	if r.Closes {
		head += "Connection: close\r\n"
	}
	_, _ = io.WriteString(pipe, head+"\r\n") // the forwarder may have just given up
}

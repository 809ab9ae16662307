package forward

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/marshal/internal/forward/flow"
)

// These tests cover what ends an outage of the service. During an outage, the forwarder sends checks,
// which are requests without a message, such as OPTIONS *.

// dropTime is long enough for a new connection to get a request before it is closed.
const dropTime = 2 * watchTime

func TestForwarderGetsNoPartitionsIfItsServiceListensButNeverResponds(t *testing.T) {
	simulateFleet(t, 0, func(t *testing.T, f *fleet) {
		f.add(f.workingService())
		f.add(f.stoppedService())
		f.add(f.stoppedService())
		time.Sleep(5 * time.Second)
		epochSum := f.epochSum()
		f.services[1].openPort(dropTime)
		time.Sleep(55 * time.Second)
		f.services[2].openPort(dropTime)
		for range rounds.Count(30, 8) {
			time.Sleep(10 * time.Second)
			f.produce(fleetPartitions)
			f.finish(3 * time.Second)
		}
		assert.Equal(t, epochSum, f.epochSum())
	})
}

func TestNoDeadLetterWhileAllServicesDropEveryRequest(t *testing.T) {
	simulateFleet(t, 0, func(t *testing.T, f *fleet) {
		for range 2 {
			f.add(f.workingService())
		}
		f.awaitPartitionCounts(10*time.Second, 3, 3)
		f.produce(fleetKeys) // a message can be blamed for crashes only by a forwarder whose service has answered other messages
		f.finish(20 * time.Second)
		for _, to := range f.services {
			to.stop()
		}
		f.produce(1)
		time.Sleep(30 * time.Second)
		epochSum := f.epochSum()
		for _, to := range f.services {
			to.openPort(dropTime)
		}
		time.Sleep(time.Duration(rounds.Count(70, 2)) * time.Minute)
		assert.Empty(t, f.deadLetters())
		assert.Equal(t, epochSum, f.epochSum(), "no partition should move, because a move would make the message a crash suspect")

		for _, to := range f.services {
			to.resume()
		}
		f.finish(time.Minute)
		assert.Empty(t, f.deadLetters())
	})
}

func TestServiceThatHangsAtStartupGetsNoPartitions(t *testing.T) {
	simulateFleet(t, 0, func(t *testing.T, f *fleet) {
		f.add(f.workingService())
		f.add(f.stoppedService())
		time.Sleep(5 * time.Second)
		epochSum := f.epochSum()
		f.services[1].openPort(0)
		for range rounds.Count(40, 3) {
			time.Sleep(30 * time.Second)
			f.produce(fleetPartitions)
			f.finish(3 * time.Second)
		}
		assert.Equal(t, epochSum, f.epochSum())
	})
}

// addLate adds a forwarder whose service starts 5 s later. The service closes the connection on
// requests with the given HTTP methods.
func (f *fleet) addLate(drops ...string) {
	to := f.serve(&service{behavior: takes(time.Second), drops: drops})
	to.stop()
	f.add(to)
	time.AfterFunc(5*time.Second, to.resume)
}

func TestServiceThatDropsOnlyOPTIONSGetsPartitions(t *testing.T) {
	simulateFleet(t, 0, func(t *testing.T, f *fleet) {
		f.add(f.workingService())
		f.addLate(http.MethodOptions)
		f.awaitPartitionCounts(9*time.Second, 3, 3)
		assert.Empty(t, f.requests(all), "a check should not reach the service's handler")
	})
}

func TestServiceThatAnswersOnlyPOSTGetsPartitionsOnlyAsALastResort(t *testing.T) {
	simulateFleet(t, 0, func(t *testing.T, f *fleet) {
		f.add(f.workingService())
		f.addLate(http.MethodOptions, http.MethodTrace)
		time.Sleep(70 * time.Second)
		assert.Equal(t, []int{6, 0}, f.partitionCounts())
		const advice = "answers only POST, make it answer other methods with any status"
		assert.Contains(t, f.logged(), advice)
		assert.Contains(t, f.why(), advice)
		assert.ErrorContains(t, f.workers[1].consumer.Healthy(), advice)

		f.workers[0].stop()
		f.produce(fleetPartitions)
		f.finish(5 * time.Second)
	})
}

func TestTwoPOSTOnlyServicesThatStartLateHandleEveryMessage(t *testing.T) {
	for _, backlog := range rounds.First(1, []int{fleetKeys, 1, 0}) {
		simulateFleet(t, backlog, func(t *testing.T, f *fleet) {
			for range 2 {
				f.addLate(http.MethodOptions, http.MethodTrace)
			}
			time.Sleep(20 * time.Second)
			f.produce(fleetKeys)
			f.finish(10 * time.Second)
			assert.Empty(t, f.deadLetters())
		})
	}
}

// docs/forward.md describes these requests, under "When the service is down".
func TestOutageCheckSendsOPTIONSThenTRACEWithoutSecrets(t *testing.T) {
	const dropped, refused = "", "HTTP/1.1 417 Expectation Failed\r\nContent-Length: 0\r\n\r\n"
	requests := []string{"OPTIONS *", "TRACE /marshal-check"}
	for name, c := range map[string]struct {
		responses []string // one for each connection, and then the port closes
		want      flow.Contact
	}{
		"the first is answered":           {[]string{refused}, flow.Response},
		"the second is answered":          {[]string{dropped, refused}, flow.Response},
		"neither is answered":             {[]string{dropped, dropped}, flow.NoResponse},
		"the port closes after the first": {[]string{dropped}, flow.NoConnection},
	} {
		synctest.Test(t, func(t *testing.T) {
			serve := func(conn net.Conn, i int) {
				defer conn.Close()
				if r, err := http.ReadRequest(bufio.NewReader(conn)); assert.NoError(t, err) {
					assert.Equal(t, requests[i], r.Method+" "+r.RequestURI)
					r.Header.Del("User-Agent")
					assert.Equal(t, http.Header{"Expect": {"marshal-check"}, "Connection": {"close"}}, r.Header)
					fmt.Fprint(conn, c.responses[i])
				}
			}
			connections := 0
			contact, err := newClient(Config{
				URL: &url.URL{Scheme: "http", User: url.UserPassword("user", "secret"), Host: "service", Path: "/orders", RawQuery: "key=secret"},
				Dial: func(context.Context, string, string) (net.Conn, error) {
					if connections == len(c.responses) {
						return nil, errors.New("connection refused")
					}
					near, far := net.Pipe()
					go serve(far, connections)
					connections++
					return near, nil
				},
			}, 1).check(t.Context(), true)
			require.Equal(t, c.want, contact, name)
			assert.Equal(t, c.want == flow.Response, err == nil, "%s: %v", name, err)
		})
	}
}

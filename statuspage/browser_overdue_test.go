//go:build browser

package statuspage

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

// These tests check that a group's page and the list agree, and are green only if nothing is overdue.

// showSimulated plays a story of the group "billing" on the fake clock, because it takes minutes. It opens the
// page of the final state in p, and returns a tab with the list.
func showSimulated(t *testing.T, p *tab, story func(*testing.T, *testutil.Cluster)) (list *tab) {
	src := newFakeSource(0, 0, 0)
	memnet.Simulate(t, func(t *testing.T) {
		broker := startBroker(t, 0)
		story(t, broker)
		var err error
		src.state, err = dialAdmin(t, broker).State(t.Context(), "billing")
		require.NoError(t, err)
	})
	server, list := show(p, src), p.newTab(t)
	list.open(server.URL + "?groups")
	list.await("#groups tbody", " of ")
	return list
}

// trickle writes a message to pay/0 every second, for d.
func trickle(t *testing.T, broker *testutil.Cluster, d time.Duration) {
	for range d / time.Second {
		_, err := broker.Fill("pay", 0, 1, 10)
		require.NoError(t, err)
		time.Sleep(time.Second)
	}
}

func testRepeatedHangs(t *testing.T, p *tab) {
	list := showSimulated(t, p, func(t *testing.T, broker *testutil.Cluster) {
		const hang, period = 30 * time.Second, 40 * time.Second
		start := time.Now()
		startLoop(t, broker, "w1", func(m *marshal.Message) {
			if at := time.Since(start); at < 3*period {
				committingAfter(hang - at%period)(m)
			} else {
				hanging(t)(m)
			}
		})
		trickle(t, broker, 3*period+50*time.Second)
	})
	p.await("#totals", "50 s")
	p.expect("$('#problems h2').textContent", "Waiting for the application")
	p.expect("$$('#map .cell.marked.waiting').length", "1")
	list.expect("$('#groups .badges').textContent", "Waiting for the application")
	p.screenshot("repeated-hangs")
}

func testRestartWithFailingMessage(t *testing.T, p *tab) {
	broker := startBroker(t, 1)
	worker := startWorker(t, broker, "w1", "billing", returning(errHandler))
	server, list := serve(t, New(dialAdmin(t, broker), "billing")), p.newTab(t)
	p.open(server.URL)
	list.open(server.URL + "?groups")
	p.until("$$('#map .cell.error').length === 4 && $('#totals').textContent.includes('4 of 4')")
	list.await("#groups .error", "problem")

	watchForGreen(p, list)
	worker.Terminate()
	startWorker(t, broker, "w2", "billing", returning(errHandler))
	p.until("/on w2/.test($('#problems .error')?.textContent)")
	p.expect("wasGreen", "false")
	list.expect("wasGreen", "false")
}

func testSkipInPool(t *testing.T, p *tab) {
	list := showSimulated(t, p, func(t *testing.T, broker *testutil.Cluster) {
		var pool sync.WaitGroup
		t.Cleanup(pool.Wait)
		m, c := startConsumer(t, broker, "w1", "billing")
		pool.Go(func() { // this reader buffers two messages, and hangs on the third
			for range 3 {
				<-c.ConsumeChannel()
			}
			pool.Go(func() {
				for msg := range c.ConsumeChannel() {
					msg.Commit()
				}
			})
		})
		_, err := broker.Fill("pay", 0, 3, 10)
		require.NoError(t, err)
		trickle(t, broker, 10*time.Second)
		_, err = m.Admin().Skip(t.Context(), "billing", "pay", 0, 2, marshal.ControlOptions{})
		require.NoError(t, err)
		trickle(t, broker, 5*time.Second)
	})
	p.expect("/offset 2 of pay.0 was skipped.*Restart the worker/.test($('#problems .error')?.textContent)", "true")
	p.expect("$$('#problems code').length", "0")
	list.expect("$('#groups .badges').textContent", "✕ 1 problem")
}

func testStoppedGroup(t *testing.T, p *tab) {
	list := showSimulated(t, p, func(t *testing.T, broker *testutil.Cluster) {
		worker := startLoop(t, broker, "w1", committingAfter(0))
		trickle(t, broker, 3*time.Second)
		worker.Terminate()
	})
	p.expect("$('#problems h2').textContent + $('#problems h3').textContent", "4 problems✕ No workers")
	list.expect("$('#groups .badges').textContent + ', lag ' + $('#groups td:nth-child(7)').textContent", "✕ 4 problems, lag 0")
	p.screenshot("stopped")
}

func testDeletedTopic(t *testing.T, p *tab) {
	list := showSimulated(t, p, func(t *testing.T, broker *testutil.Cluster) {
		startLoop(t, broker, "w1", committingAfter(0))
		trickle(t, broker, 3*time.Second)
		require.NoError(t, broker.DeleteTopic("pay"))
		time.Sleep(time.Minute)
	})
	p.expect("$('#problems .error h3').textContent", "✕ Topic missing")
	p.expect("$$('#totals dd')[1].textContent", "0 of 0 owned")
	list.expect("$('#groups .badges').textContent + ', ' + $('#groups td:nth-child(6)').textContent", "✕ 1 problem, 0 of 0")
	p.eval("$('#problems .link').click()") // it names a partition that the map does not have
	p.screenshot("deleted-topic")
}

func testUnusualNames(t *testing.T, p *tab) {
	broker := startBroker(t, 1)
	names := []string{strings.Repeat("g", 600), strings.Repeat("é", lease.MaxLabel/2), "a&b=c; #?/../%2F+ \"<i>'\\\t\n\x00\u202e😀", " ", "..", "\ufeffg"}
	for i, name := range names {
		startWorker(t, broker, fmt.Sprint("worker-", i), name, returning(nil))
	}
	admin := dialAdmin(t, broker)
	p.resize(phoneWidth)
	for i, name := range names {
		p.open(serve(t, New(admin, name)).URL + "?groups")
		p.await("#groups tbody", "4 of 4")
		p.expect("document.documentElement.scrollWidth <= innerWidth", "true")
		p.navigate("$('#groups td a').click()")
		p.until("$('#members') !== null || $('#banner')?.textContent.length > 0")
		require.Contains(t, p.eval("document.body.textContent"), fmt.Sprint("worker-", i))
		p.expect("document.documentElement.scrollWidth <= innerWidth", "true")
		if i == 1 {
			p.screenshotOfScreen("long-name")
		}
	}
}

func testIntendedWait(t *testing.T, p *tab) {
	list := showSimulated(t, p, func(t *testing.T, broker *testutil.Cluster) {
		startWorker(t, broker, "w1", "billing", func(context.Context, *marshal.Message) error { return marshal.Postpone(time.Hour) })
		trickle(t, broker, 20*time.Second)
	})
	p.await("#problems .ok", "Healthy")
	p.await("#problems h3", "Delayed")
	list.await("#groups .ok", "None")
	list.expect("$('#groups .badges').textContent", "✓ None Delayed")
	list.screenshot("intended-wait-list")
}

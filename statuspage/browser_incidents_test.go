//go:build browser

package statuspage

import (
	"errors"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// These tests check that nothing is green unless the server has just checked it, and found nothing.

// testListInOutage shows the list in three ways at once, each in a tab, and interrupts the broker.
func testListInOutage(do testutil.Effect) func(*testing.T, *tab) {
	return func(t *testing.T, all *tab) {
		broker := startBroker(t, 1)
		worker := startWorker(t, broker, "w1", "billing", returning(nil))
		admin, mux := dialAdmin(t, broker), http.NewServeMux()
		mux.Handle("/all/", New(admin))
		mux.Handle("/one/", New(admin, "billing"))
		mux.Handle("/debug/worker/", New(worker.Admin(), worker.GroupID()))
		server := serve(t, mux)
		tabs := map[string]*tab{"/all/": all, "/one/": all.newTab(t), "/debug/worker/": all.newTab(t)}
		for path, p := range tabs {
			p.open(server.URL + path + "?groups")
		}
		for _, p := range tabs {
			p.await("#groups tbody", "✓ None")
			p.await("#groups tbody", "4 of 4")
		}

		fault := broker.Faults().Add(testutil.Fault{Do: do})
		defer fault.Remove()
		all.until("!$('#freshness').textContent.includes('Live')")
		// The page's own count of the age does not depend on how promptly this test looks.
		assert.Regexp(t, `, 1?\d s old`, all.eval("$('#freshness').textContent"))
		for _, p := range tabs {
			p.await("#banner", "cannot read from Kafka")
			p.await("#banner", "Stale: showing data from")
			p.expect("$('#groups tbody').textContent.includes('4 of 4')", "true")
			p.expect("$('main').className", "stale old")
		}
		all.screenshot("list-" + do.String())
		fault.Remove()
		for _, p := range tabs {
			p.await("#freshness", "Live")
		}
	}
}

func testUnreadableGroupInList(t *testing.T, p *tab) {
	src, broken := newManyGroups(1), newFakeSource(1, 1, 3)
	src.add("orphan", broken)
	p.open(serve(t, newHandler(src)).URL)
	p.await("#groups tbody", "3 of 3")
	broken.edit(func() { broken.err = errors.New("no leader") })
	for _, text := range []string{"Unreadable", "no leader", "Figures from", "3 of 3"} {
		p.await("#groups tbody tr", text)
	}
	p.expect("$$('#groups tbody tr').map((r) => r.querySelector('.ok') !== null).join()", "false,true")
	p.expect("$('#freshness').textContent", "✓ Live")
}

// testPausedTopic has two spaces in the group's name, which the command must keep.
func testPausedTopic(t *testing.T, p *tab) {
	broker := startBroker(t, 1)
	admin := startWorker(t, broker, "w1", "eu  west", returning(nil)).Admin()
	server := serve(t, New(admin))
	p.open(server.URL + "?groups")
	p.await("#groups tbody", "4 of 4") // Pause refuses a topic that the group has not announced yet
	_, err := admin.Pause(t.Context(), "eu  west", "pay", marshal.AllPartitions, marshal.ControlOptions{})
	require.NoError(t, err)
	p.await("#groups tbody", "Paused")
	p.expect("$$('main .ok').length", "0")
	p.open(server.URL)
	p.await("#problems", "marshal resume -group 'eu  west' -topic pay")
	p.expect("$('#problems').textContent.includes('Healthy')", "false")
}

func testCopiedCommand(t *testing.T, p *tab) {
	const command = "marshal skip -group 'eu  west' -topic topic-0 -partition 0 -offset 7"
	src := newFakeSource(1, 1, 1)
	src.state.Problems = []marshal.Problem{{Code: "blocked", Severity: "error", Topic: "topic-0", Command: command}}
	show(p, src)
	p.resize(phoneWidth) // the command wraps
	p.expect("getSelection().selectAllChildren($('#problems code')), getSelection().toString()", command)
}

func testDeadLettersInOutage(t *testing.T, p *tab) {
	broker := startBroker(t, 150)
	worker := startWorker(t, broker, "w1", "billing", returning(marshal.Permanent(errHandler)))
	p.open(serve(t, New(dialAdmin(t, broker))).URL)
	p.await("#letters", "600 dead letters waiting")
	worker.Terminate() // it could not leave the group later
	broker.Close()
	p.await("#letters", "count ")
	assert.Regexp(t, `^600 dead letters waiting▲ Counted \d+ s ago.*connection refused`, p.eval("$('#letters').textContent"))
	p.screenshot("letters-outage")
}

func testOnlyWorkerDies(t *testing.T, p *tab) {
	broker := startBroker(t, 1)
	startWorker(t, broker, "w1", "billing", returning(nil), marshal.WithLease(3*time.Second, 500*time.Millisecond))
	p.open(serve(t, New(dialAdmin(t, broker))).URL)
	p.await("#totals", "4 of 4 owned")
	defer broker.Faults().Add(testutil.Fault{Client: "w1*", Do: testutil.Cut}).Remove()
	p.await("#problems", "the lease of w1 has expired")
	p.expect("$$('#map .cell.error').length", "4")
}

// testExpiredLeases has no other worker that could evict the dead one, so its claims remain.
func testExpiredLeases(t *testing.T, p *tab) {
	broker := startBroker(t, 1)
	startWorker(t, broker, "w1", "billing", returning(nil), marshal.WithLease(3*time.Second, 500*time.Millisecond))
	server := serve(t, New(dialAdmin(t, broker), "billing"))
	p.open(server.URL + "#selected=pay/1")
	p.await("#totals", "4 of 4 owned")
	const ongoing = "$$('.lane .bar').filter((bar) => parseFloat(bar.style.left) + parseFloat(bar.style.width) > 99.99).length"
	p.until(ongoing + " === 4")
	defer broker.Faults().Add(testutil.Fault{Client: "w1*", Do: testutil.Cut}).Remove()
	p.await("#problems", "the lease of w1 has expired")
	require.Equal(t, "0 of 4 owned", p.eval("$$('#totals dd')[1].textContent"))
	p.until(ongoing + " === 0")
	p.expect("$$('.lane .bar').length", "4")
	p.await("#details", "w1 (lease expired)")
	p.screenshot("expired")
	p.resize(phoneWidth)
	p.screenshot("expired-narrow")
	p.open(server.URL + "?groups")
	p.await("#groups tbody", "Stopped")
	p.expect("$('#groups td:nth-child(6)').textContent", "0 of 4")
}

func testServiceFails(t *testing.T, p *tab) {
	broker := startBroker(t, 5)
	m := startWorker(t, broker, "w1", "billing", returning(marshal.Unavailable(errHandler, time.Minute)))
	p.open(serve(t, New(m.Admin())).URL)
	p.await("#problems", "in 4 partitions")
	p.expect("$$('#map .cell.error').length", "4")
	p.eval("$('#map .cell').click()")
	p.await("#details", "a dependency is probably down")
	p.screenshot("outage")
}

// testHungLoop also restarts the worker. The next one hangs too, but takes some seconds to report that.
func testHungLoop(t *testing.T, p *tab) {
	broker := startBroker(t, 1)
	worker := startLoop(t, broker, "w1", hanging(t))
	server, list := serve(t, New(dialAdmin(t, broker), "billing")), p.newTab(t)
	p.open(server.URL)
	p.await("#problems", "Stalled")
	p.await("#problems", "Unread")
	require.Equal(t, "Waiting for the application", p.eval("$('#problems h2').textContent"))
	p.until("$$('#map .cell.marked.waiting').length === 4")
	list.open(server.URL + "?groups")
	list.await("#groups tbody .info", "Waiting for the application")

	watchForGreen(p, list)
	worker.Terminate()
	startLoop(t, broker, "w2", hanging(t))
	p.until("/w2offset 0 was delivered/.test($('#problems').textContent)")
	p.expect("wasGreen", "false")
	list.expect("wasGreen", "false")
	for name, tab := range map[string]*tab{"hung": p, "hung-list": list} {
		tab.screenshot(name)
		tab.resize(phoneWidth)
		tab.expect("document.documentElement.scrollWidth <= innerWidth", "true")
		tab.screenshot(name + "-narrow")
	}
}

// watchForGreen makes each tab set wasGreen as soon as it shows a group or a partition as healthy.
func watchForGreen(tabs ...*tab) {
	for _, p := range tabs {
		p.eval(`{
			const check = () => (window.wasGreen ||= document.querySelector('#problems .ok, #groups .ok, #map .cell:not(.marked)') !== null);
			new MutationObserver(check).observe(document.body, {subtree: true, childList: true, attributes: true});
			check();
		}`)
	}
}

func testWaitsInLargeGroup(t *testing.T, p *tab) {
	src := newFakeSource(2, 1, 200)
	src.state.Problems = []marshal.Problem{
		{Code: "stalled", Severity: "info", Topic: "topic-0", Partition: 3}, {Code: "batching", Severity: "info", Topic: "topic-0", Partition: 4},
	}
	show(p, src)
	p.expect("$('#map .waiting')?.getAttribute('d').match(/M[^m]*/g).join()", "M30,0")
	p.expect("$('#problems').textContent.includes('Healthy')", "false")
	p.screenshot("waits-large")
}

// newBlockedGroup returns a running group with an error.
func newBlockedGroup() *fakeSource {
	f := newFakeSource(1, 1, 2)
	f.state.Problems = []marshal.Problem{{Code: "blocked", Severity: "error", Topic: "topic-0"}}
	return f
}

func newStoppedGroup(lag int64) *fakeSource {
	f := newFakeSource(1, 1, 1)
	k := &f.state.Keys[0]
	f.state.Instances, k.Instance, k.End = nil, "", k.Next+lag
	f.state.Problems = []marshal.Problem{{Code: "no_workers", Severity: "error", Topic: "topic-0"}}
	return f
}

func testListOnPhone(t *testing.T, p *tab) {
	const long = "prod.payments.reconciliation-worker.eu-west-1"
	src, paused := newManyGroups(1), newBlockedGroup()
	paused.state.Pauses = []marshal.PauseState{{Topic: "topic-0", Partition: 1}}
	src.add(long, paused)
	src.letters[long] = fakeDeadLetters{waiting: 12_345, err: errors.New("not authorized")}
	p.resize(phoneWidth)
	p.open(serve(t, newHandler(src)).URL)
	p.await("#groups tbody", "At least 12,345 waiting")
	p.expect("$$('#groups .badge').filter((b) => b.getBoundingClientRect().right > $('.scroll').getBoundingClientRect().right).length", "0")
	p.expect("$$('#groups .badges').filter((cell) => cell.scrollWidth > cell.clientWidth).length", "0")
	p.expect("document.documentElement.scrollWidth <= innerWidth", "true")
	p.screenshot("list-narrow")
}

func testListOrder(t *testing.T, p *tab) {
	src := newManyGroups(0)
	for i := range 54 {
		src.add(fmt.Sprintf("job-%02d", i), newStoppedGroup(map[int]int64{30: 500}[i]))
	}
	src.add("zebra", newBlockedGroup())
	p.open(serve(t, newHandler(src)).URL)
	p.until("$$('#groups tbody .badge').length === 50")
	const firstRows = "$$('#groups tbody tr').slice(0, 3).map((r) => r.firstChild.textContent + ' ' + r.querySelector('.badge').classList[1]).join()"
	p.expect(firstRows, "zebra error,job-30 error,job-00 error")
	p.screenshot("list-order")
	p.eval("$('#groups th button').click()")
	p.expect(firstRows, "zebra error,job-30 error,job-00 error")

	p.navigate("$('.pager :last-child').click(), $('#groups td a').click()")
	p.await("#totals", "Members")
	p.navigate("history.back()")
	p.await(".pager", "51–55")
	p.expect("$('[aria-sort]').textContent", "Problems")
}

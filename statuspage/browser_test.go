//go:build browser

package statuspage

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

const htmlClient = `<img src=x onerror="alert(1)"></script>`

func TestBrowser(t *testing.T) {
	browser := startChromium(t)
	for name, test := range map[string]func(*testing.T, *tab){
		"mounts": testMounts, "group list": testGroupList, "worker": testWorker, "healthy": testHealthy, "broken": testBroken,
		"empty": testEmpty, "keyboard": testKeyboard, "stale": testStale, "large": testLarge, "dead letters": testDeadLetters,
		"dead letters in the group list": testDeadLettersInGroupList, "expiring dead letters": testExpiringDeadLetters,

		"list with a cut broker": testListInOutage(testutil.Cut), "list with a frozen broker": testListInOutage(testutil.Freeze),
		"unreadable group in the list": testUnreadableGroupInList, "paused topic": testPausedTopic, "copied command": testCopiedCommand,
		"dead letters in an outage": testDeadLettersInOutage, "only worker dies": testOnlyWorkerDies, "service fails": testServiceFails,
		"list on a phone": testListOnPhone, "list order": testListOrder, "hung loop": testHungLoop, "waits in a large group": testWaitsInLargeGroup,

		"link to the only group": testLinkToOnlyGroup, "link to a partition": testLinkToPartition, "no false alarms": testNoFalseAlarms,
		"details follow the filter": testDetailsFollowFilter, "details on a phone": testDetailsOnPhone, "exact name": testExactName,
		"exact group name": testExactGroupName, "link on a phone": testLinkOnPhone, "counts of one": testCountsOfOne,
		"expired leases": testExpiredLeases,

		"repeated hangs": testRepeatedHangs, "restart with a failing message": testRestartWithFailingMessage, "skip in a pool": testSkipInPool,
		"stopped group": testStoppedGroup, "deleted topic": testDeletedTopic, "unusual names": testUnusualNames, "intended wait": testIntendedWait,
	} {
		t.Run(name, func(t *testing.T) { test(t, browser.newTab(t)) })
	}
}

func serve(t *testing.T, h http.Handler) *httptest.Server {
	server := httptest.NewServer(h)
	t.Cleanup(server.Close)
	return server
}

func show(p *tab, src source) *httptest.Server {
	server := serve(p.t, newHandler(src, "billing"))
	p.open(server.URL)
	p.await("#totals", "Members")
	return server
}

func testMounts(t *testing.T, p *tab) {
	h := newHandler(newFakeSource(1, 1, 1), "billing")
	mux := http.NewServeMux()
	mux.Handle("/debug/exact", h)
	mux.Handle("/tree/", h)
	mux.Handle("/stripped/", http.StripPrefix("/stripped/", h))
	mux.Handle("/bare", http.StripPrefix("/bare", h))
	server := serve(t, mux)
	for _, path := range []string{"/debug/exact", "/tree", "/stripped/", "/bare"} {
		p.open(server.URL + path)
		p.await("#members", "worker-0")
		assert.Contains(t, p.eval("location.pathname"), path)
		p.expect("getComputedStyle($('main')).display", "grid")
	}
}

func testGroupList(t *testing.T, p *tab) {
	server := serve(t, newHandler(newFakeSource(1, 1, 1)))
	p.open(server.URL)
	p.await("#groups tbody tr:last-child", "1 of 1")
	p.await("#groups tbody tr", "Unreadable")
	p.screenshot("groups")
	missing, billing := p.eval("$$('#groups a')[0].href"), p.eval("$$('#groups a')[1].href")
	p.open(missing)
	p.await("#banner", "Not found")
	p.expect("$('h1 span').textContent", "a&b #<i>")
	p.open(billing)
	p.await("#members", "worker-0")
}

// testWorker mounts the page in a real worker, and cuts that worker off from its broker.
func testWorker(t *testing.T, p *tab) {
	broker := testutil.NewCluster(t, testutil.WithTopic("orders", 2))
	m, err := marshal.NewMarshaler(htmlClient, "billing", broker.Addrs(), marshal.WithLogger(testutil.Logger(t)))
	require.NoError(t, err)
	defer m.Terminate()
	_, err = m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{})
	require.NoError(t, err)
	p.open(serve(t, New(m.Admin(), m.GroupID())).URL)
	for _, part := range []string{"#members", "#map", "#timeline"} {
		p.await(part, htmlClient)
	}
	p.expect("$$('main img').length", "0")

	cut := broker.Faults().Add(testutil.Fault{Do: testutil.Cut})
	p.await("#banner", "cannot read from Kafka")
	cut.Remove()
	p.await("#freshness", "Live")
}

// testDeadLetters follows the page of a real group through a bad deploy, a replay and a discard.
func testDeadLetters(t *testing.T, p *tab) {
	m := startWorker(t, startBroker(t, 125), "w1", "billing", func(ctx context.Context, msg *marshal.Message) error {
		if msg.Offset < 5 || !marshal.IsReplay(ctx) {
			return marshal.Permanent(errHandler)
		}
		return nil
	})
	p.open(serve(t, New(m.Admin(), m.GroupID())).URL)
	for _, text := range []string{"500 dead letters waiting", "The oldest is pay/", "can expire in 167h", "marshal deadletters -group billing"} {
		p.await("#letters", text)
	}
	p.await("#problems", "Healthy")
	p.expect("$$('#problems .ok').length", "0")
	p.screenshot("letters")

	_, err := m.Admin().Replay(t.Context(), "billing", marshal.DeadLetterFilter{}, marshal.ReplayOptions{})
	require.NoError(t, err)
	p.await("#letters", "20 dead letters waiting")
	_, err = m.Admin().Discard(t.Context(), "billing", marshal.DeadLetterFilter{}, marshal.ControlOptions{})
	require.NoError(t, err)
	p.await("#letters", "No dead letters waiting")
	p.screenshot("no-letters")
}

func testExpiringDeadLetters(t *testing.T, p *tab) {
	src := newFakeSource(2, 1, 2)
	src.letters, src.lettersErr = []*marshal.DeadLetter{newDeadLetter(3, time.Now().Add(-100*time.Hour))}, nil
	src.letters[0].Record.Topic, src.retention = "pay.dlq", &marshal.Retention{Time: 168 * time.Hour, Bytes: -1}
	show(p, src)
	for _, text := range []string{"1 problem", "Dead letters expiring", "can expire in 67h", "--entity-name pay.dlq --add-config retention.ms=-1"} {
		p.await("#problems", text)
	}
	assert.Regexp(t, `^\(1\) `, p.eval("document.title"))
	p.screenshot("expiring-letters")
}

func testDeadLettersInGroupList(t *testing.T, p *tab) {
	src := newManyGroups(4)
	src.letters["g1"], src.letters["g2"], src.letters["g3"] = fakeDeadLetters{waiting: 500}, fakeDeadLetters{}, fakeDeadLetters{err: errors.New("not authorized")}
	p.open(serve(t, newHandler(src)).URL)
	p.await("#groups tbody tr:nth-child(2) .warning", "500 waiting")
	p.expect("$$('#groups td:nth-child(4)').map((c) => c.textContent).join()", "No topic,▲ 500 waiting,0,Not counted")
	p.expect("$$('#groups tbody tr').map((r) => r.querySelector('.ok') !== null).join()", "true,false,true,false")
	p.screenshot("listed-letters")
}

func testHealthy(t *testing.T, p *tab) {
	show(p, newFakeSource(4, 2, 6))
	p.await("main > :first-child", "No problems")
	p.await("#problems .ok", "Healthy")
	p.await("#rates", "/s")
	p.expect("$$('#letters').length", "0")
	p.await("#totals", "Lag time")
	p.expect("$$('#charts .line').length", "3")
	p.expect("new Set($$('#map .cell').map((c) => getComputedStyle(c).background)).size", "4")
	p.expect("$('#members tbody td:nth-child(5)').textContent", "19%") // 8 of 43 messages per second
	p.screenshot("healthy")
	const background = "getComputedStyle(document.body).backgroundColor"
	p.setScheme("light")
	light := p.eval(background)
	p.setScheme("dark")
	assert.NotEqual(t, light, p.eval(background))
}

func testBroken(t *testing.T, p *tab) {
	src := newFakeSource(4, 2, 6)
	s, earlier := &src.state, time.Now().Add(-5*time.Minute)
	s.Instances[1].Status = "silent"
	s.Instances = append(s.Instances, marshal.InstanceState{Instance: "x", Client: htmlClient, Host: "a\u202eb", Status: "alive", LastHeartbeat: time.Now(), Drained: true})
	s.Keys[2].Next, s.Keys[2].End, s.Keys[2].Token = 1<<62, 1<<62+48_211, 1<<62+1
	s.Keys[7].Instance = ""
	s.Pauses = []marshal.PauseState{{Topic: "topic-1", Partition: 4, By: "oncall", Reason: "schema migration", Since: earlier}}
	s.Drains = []marshal.DrainState{{Client: htmlClient, By: "deploy", Reason: "kernel upgrade", Since: earlier}}
	s.Problems = []marshal.Problem{
		{Code: "stalled", Severity: "error", Topic: "topic-0", Partition: 2, Client: "worker-2", Text: "a message has been unfinished for 4m",
			Advice: "Fix the handler, or skip the message.", Command: "marshal skip -group billing -topic topic-0 -partition 2 -offset 4611686018427387904"},
		{Code: "owner_silent", Severity: "warning", Topic: "topic-0", Partition: 1, Client: "worker-1", Text: "no heartbeat for 6s"},
	}
	src.changes[2].To, src.changes[7].To = htmlClient, "worker-9"
	src.changes = append(src.changes,
		marshal.OwnershipChange{Time: earlier, Kind: "handover", Topic: "topic-0", Partition: 2, From: htmlClient, To: "worker-2", Text: "balancing by load"},
		marshal.OwnershipChange{Time: earlier.Add(3 * time.Minute), Kind: "eviction", Topic: "topic-1", Partition: 1, From: "worker-9", Text: "its lease expired"})
	show(p, src)
	for _, text := range []string{"2 problems", "marshal skip", "by oncall", "schema migration", "by deploy", "kernel upgrade"} {
		p.await("#problems", text)
	}
	p.await("#timeline tbody tr", "its lease expired")
	p.await("#members", `a\u202eb`)
	p.eval("$('#problems .link').click()")
	p.await("#details", "balancing by load")
	assert.Contains(t, p.eval("$('#details').textContent"), "4611686018427387905")
	p.expect("$$('#map i').map((mark) => mark.textContent).join('')", "▲✕II")
	p.expect("$$('main img').length", "0")
	p.screenshot("broken")
	p.resize(360)
	p.expect("document.documentElement.scrollWidth <= innerWidth", "true")
	p.screenshot("narrow")
	p.eval("$('#timeline .switcher :last-child').click()") // evictions only
	p.expect("$$('.lane .bar').map((bar) => bar.title).join()", "worker-9")
}

func testEmpty(t *testing.T, p *tab) {
	show(p, newFakeSource(0, 0, 0))
	p.await("#members", "No members")
	p.await("#timeline", "No partition moved")
	assert.NotRegexp(t, "Healthy|NaN|undefined", p.eval("document.body.innerText"))
	p.screenshot("empty")
}

func testKeyboard(t *testing.T, p *tab) {
	src := newFakeSource(4, 2, 12)
	show(p, src)
	p.tabTo("#members [title=worker-3]")
	src.edit(func() { src.state.Instances[3].Status = "silent" }) // moves its row to the top
	p.await("#members tbody tr", "Silent")
	p.expect("document.activeElement.title", "worker-3")
	p.press("Enter")
	p.expect("$$('#map .cell').length", "6")
	p.press("Escape")

	p.tabTo("#partitions .switcher :nth-child(2)")
	p.press("Enter")
	p.expect("$('#map .cell').matches('.heat-3')", "true")
	p.tabTo("#map")
	p.press("Home", "ArrowRight", "ArrowDown")
	p.expect(detailsTitle, "topic-0/7")
	p.press("End", "ArrowLeft")
	p.expect(detailsTitle, "topic-1/10")

	p.filterBy("topic-1/1")
	p.tabTo("#partitions .switcher :last-child")
	p.press("Enter")
	p.expect("$$('#partitions tbody .link').map((b) => b.textContent).join()", "topic-1/1,topic-1/10,topic-1/11")
}

func testStale(t *testing.T, p *tab) {
	src := newFakeSource(2, 1, 4)
	server := show(p, src)
	src.edit(func() { src.err = errors.New("connection refused") })
	p.await("#banner", "cannot read from Kafka: connection refused")
	server.Close()
	p.await("#banner", "The status server cannot be reached")
	assert.Contains(t, p.eval("$('#freshness').textContent"), "Stale")
	p.expect("$$('#map .cell').length", "4")
	p.screenshot("stale")
}

// testLarge measures CPU time, which depends little on how busy the host is.
func testLarge(t *testing.T, p *tab) {
	src := newFakeSource(200, 10, 1000)
	src.state.Instances[17].Status = "overdue"
	for _, k := range src.state.Keys {
		if k.Client == "worker-17" {
			src.state.Problems = append(src.state.Problems, marshal.Problem{
				Code: "owner_dead", Severity: "error", Topic: k.Topic, Partition: k.Partition, Client: k.Client, Text: "its lease has expired",
			})
		}
	}
	show(p, src)
	p.await("#timeline", "of 10,000 moves")
	spent := p.cpuTime()
	t.Logf("loading and rendering took %v of CPU time", spent)
	assert.Positive(t, spent)
	assert.Less(t, spent, time.Second)
	const cells = ".flatMap((path) => path.getAttribute('d').match(/M/g)).length"
	p.expect("$$('#map path')"+cells, "10000")
	p.expect("$$('#map .error')"+cells, "50")
	p.eval("$('#map').focus()")
	p.press("Home", "ArrowDown", "ArrowRight")
	p.expect(detailsTitle, "topic-0/131")
	p.eval(`{
		const {x, y, width} = $('#map [aria-selected]').getBoundingClientRect();
		$('#map svg').dispatchEvent(new MouseEvent('click', {clientX: x + width / 2 + 7, clientY: y + width / 2}));
	}`)
	p.expect(detailsTitle, "topic-0/132")
	p.expect("$('#members .client').textContent", "worker-17")
	p.eval("$('#map').blur()")
	p.screenshot("large")
	p.eval("$('#members .client').click()")
	p.expect("$$('#map.labelled .cell').length", "50")
}

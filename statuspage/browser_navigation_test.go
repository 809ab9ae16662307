//go:build browser

package statuspage

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal"
)

const detailsTitle = "$('#details h3').firstChild.data"

func testLinkToOnlyGroup(t *testing.T, p *tab) {
	p.open(serve(t, newHandler(newManyGroups(1))).URL + "#filter=topic-0")
	p.await("#map", "worker-0")
	link := p.eval("location.search + location.hash")
	p.open(serve(t, newHandler(newManyGroups(2))).URL + link)
	p.until("$('main section') !== null")
	p.expect("$('h1 span')?.textContent", "g0")
	p.expect("$('#filter').value", "topic-0")
}

func testDetailsFollowFilter(t *testing.T, p *tab) {
	src := newFakeSource(2, 1, 12)
	src.state.Problems = []marshal.Problem{{Code: "blocked", Severity: "error", Topic: "topic-0", Partition: 2}}
	show(p, src)
	p.eval("$$('#map .cell')[5].click()")
	p.expect(detailsTitle, "topic-0/5")
	p.filterBy("topic-0/9")
	assert.NotRegexp(t, "topic-0/5|no longer", p.eval("$('#details').textContent"))
	p.press("Enter")
	p.expect(detailsTitle, "topic-0/9")
	p.eval("$('#problems .link').click()") // the filter does not apply to problems
	p.expect(detailsTitle, "topic-0/2")

	p.until("location.hash.endsWith('2')")
	p.navigate("location.reload()")
	p.await("#details h3", "topic-0/2")
	p.eval("$('#details .client').click()") // a filter that matches the partition
	p.expect(detailsTitle, "topic-0/2")
}

// testExactName gives each kind of name a longer one that comes before it in the map.
func testExactName(t *testing.T, p *tab) {
	src := newFakeSource(3, 2, 3)
	s := &src.state
	for i, name := range []string{"w10", "w1", "w2"} {
		s.Instances[i].Client, s.Instances[i].Host = name, []string{"node-70", "node-8", "node-7"}[i]
	}
	for i := range s.Keys {
		s.Keys[i].Topic, s.Keys[i].Client = []string{"big-orders", "orders"}[i/3], s.Instances[i%3].Client
	}
	s.Instances = append(s.Instances, marshal.InstanceState{Instance: "idle", Client: "w", Status: "alive"})
	show(p, src)
	for filter, want := range map[string]string{
		"orders/1": "orders/1", "Orders/1": "orders/1", `"orders/1"`: "orders/1", "orders": "orders/0", "w1": "big-orders/1", "node-7": "big-orders/2",
		"rders/1": "big-orders/1", "w": "Highest lag",
	} {
		p.eval("document.activeElement.blur()")
		p.press("Escape")
		p.filterBy(filter)
		p.press("Enter")
		assert.Equal(t, want, p.eval(detailsTitle), filter)
	}
}

func testExactGroupName(t *testing.T, p *tab) {
	src := newManyGroups(0)
	for i := range 50 { // a page of the list
		src.names = append(src.names, fmt.Sprint("big-orders-", i))
	}
	src.names = append(src.names, "Orders", "orders")
	server := serve(t, newHandler(src))
	for filter, want := range map[string]string{"orders": "orders", "Orders": "Orders", "rders": "big-orders-0"} {
		p.open(server.URL)
		p.await("#groups", "big-orders-0")
		p.filterBy(filter)
		p.navigate("$('#filter').dispatchEvent(new KeyboardEvent('keydown', {key: 'Enter'}))")
		p.await("#totals", "Members")
		p.expect("$('h1 span').textContent", want)
	}
}

func testDetailsOnPhone(t *testing.T, p *tab) {
	p.resize(phoneWidth)
	for _, partitions := range []int{100, 900} { // cells with labels, and without
		show(p, newFakeSource(2, 1, partitions))
		p.eval("$('#map').scrollIntoView()")
		for _, event := range []string{"mousePressed", "mouseReleased"} {
			p.call("Input.dispatchMouseEvent", params{"type": event, "x": 60, "y": 700, "button": "left", "clickCount": 1}, nil)
		}
		p.await("#details", "Committed offset")
		p.expect("$('#details').getBoundingClientRect().bottom <= innerHeight + 1", "true")
		p.expect("$('#map [aria-selected=true]').getBoundingClientRect().bottom <= $('#details').getBoundingClientRect().top", "true")
	}
}

func testLinkToPartition(t *testing.T, p *tab) {
	server := serve(t, newHandler(newFakeSource(2, 1, 12)))
	for _, name := range []string{"topic-0/3", "topic-0/7"} {
		p.open(server.URL + "/?group=billing#selected=" + name)
		p.await("#details h3", name)
	}
}

// testLinkOnPhone has dead letters, whose section appears above the map after the page has scrolled.
func testLinkOnPhone(t *testing.T, first *tab) {
	for _, partitions := range []int{3, 100, 900} {
		src, p := newFakeSource(8, 1, partitions), first.newTab(t)
		src.letters, src.lettersErr = []*marshal.DeadLetter{newDeadLetter(3, time.Now())}, nil
		name := fmt.Sprint("topic-0/", partitions*2/3)
		p.resize(phoneWidth)
		p.open(serve(t, newHandler(src, "billing")).URL + "/?group=billing#selected=" + name)
		p.await("#details h3", name)
		p.await("#details", "it had no owner")
		p.await("#letters", "1 dead letter")
		const top, details = "$('#top').getBoundingClientRect()", "$('#details').getBoundingClientRect()"
		const cell = "$('#map [aria-selected=true]').getBoundingClientRect()"
		p.expect(details+".bottom <= innerHeight + 1", "true")
		p.expect(top+".bottom <= "+cell+".top && "+cell+".bottom <= "+details+".top", "true")
		p.screenshotOfScreen(fmt.Sprint("link-narrow-", partitions))

		p.eval("scrollTo(0, 0)")
		p.await("#rates", "/s") // a later sample
		p.expect("scrollY", "0")
	}
}

func testCountsOfOne(t *testing.T, p *tab) {
	src := newFakeSource(1, 1, 1)
	src.state.Keys[0].End = src.state.Keys[0].Next + 1
	src.state.Pauses = []marshal.PauseState{{Topic: "topic-0", Partition: -1, Except: []int32{0}, Since: time.Now()}}
	src.state.Problems = []marshal.Problem{{Code: "blocked", Severity: "error", Topic: "topic-0"}}
	src.letters, src.lettersErr = []*marshal.DeadLetter{newDeadLetter(3, time.Now())}, nil
	show(p, src)
	p.await("#letters", "waiting")
	p.expect("$$('#totals dd')[2].textContent", "1 message")
	assert.NotRegexp(t, `\b1 (dead )?[a-z]{2,}s\b|except partitions`, p.eval("document.body.innerText"))
}

func testNoFalseAlarms(t *testing.T, p *tab) {
	src := newFakeSource(2, 1, 2)
	src.state.Instances = append(src.state.Instances, marshal.InstanceState{Client: "marshal-resume-YUTC2JWV", Status: "alive"})
	server := serve(t, newHandler(src))
	p.open(server.URL + "?group=billing")
	p.await("#totals", "Members")
	p.expect("$('#totals dd').textContent", "2 of 2 alive")

	p.eval("$('#freeze').click()")
	p.until(`/Frozen, \d\d s/.test($('#freshness').textContent)`)
	p.eval("$('#freeze').click()")
	p.expect("$('#banner').textContent + document.title", "billing · Marshal")
	p.await("#freshness", "Live")

	p.open(server.URL + "?group=biling")
	p.await("#banner", "Not found")
	p.expect("document.title", "(no data) biling · Marshal")
}

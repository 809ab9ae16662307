//go:build integration

package integration

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/clientconfig"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/statuspage"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/secure"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// The page logs in with the ACLs that docs/security.md lists for read-only commands. The workers may do
// everything, so a refused permission affects only the page. Each topic has its only replica on a broker
// of its own, so that no election ends an outage before the page has noticed it.
func TestStatusPageSaysWhatItCannotReadAndRecovers(t *testing.T) {
	requireBrokers(t, threeBrokers)
	requireSecureListeners(t)
	s := newFixture(t, ownCoordinationTopic, func(s *fixture) { s.unwatched = true })
	topic := "orders-" + s.run
	s.createOn(s.coordination, lease.Shards, 2)
	s.createOn(topic, 2, 3)
	allowData := func() {
		s.allow(sarama.AclOperationDescribe, sarama.AclResourceTopic, topic)
		s.allow(sarama.AclOperationRead, sarama.AclResourceTopic, topic)
	}
	allowCoordination := func() { s.allow(sarama.AclOperationRead, sarama.AclResourceTopic, s.coordination) }
	allowData()
	allowCoordination()
	s.allow(sarama.AclOperationDescribe, sarama.AclResourceGroup, s.group)
	s.start(s.worker("a", []string{topic}))
	s.start(s.worker("b", []string{topic}))
	page := s.openPage(topic)
	page.awaitGreen("the start")

	script := func(args ...string) func() { return func() { kafkaScript(t, args...) } }
	t.Cleanup(script("up", "2")) // a failure must not leave later tests without a broker
	t.Cleanup(script("up", "3"))
	lagUnknown := "warning lag_unknown: the end offsets of 2 partitions cannot be read, such as that of " + topic
	cannotRead := "The server cannot read from Kafka: reading " + s.coordination
	needsRead := cannotRead + ".*grant Read on topic " + s.coordination
	for _, fault := range []struct {
		name          string
		cause, repair func()
		group, list   string // regular expressions for what they say
	}{
		// The ACLs come first, because a restart may break the connection of the fixture's admin client.
		{"no Describe on the data topic", func() { s.revoke(topic) }, allowData, lagUnknown, "[1-9] warnings"},
		{"no Read on the coordination topic", func() {
			s.revoke(s.coordination)
			s.allow(sarama.AclOperationDescribe, sarama.AclResourceTopic, s.coordination)
		}, allowCoordination, needsRead, needsRead},
		{"a crash of the data topic's broker", script("kill", "3"), script("up", "3"), lagUnknown, "[1-9] warnings"},
		{"a stop of the coordination topic's broker", script("stop", "2"), script("up", "2"), cannotRead, cannotRead},
	} {
		fault.cause()
		page.awaitReport(fault.name, fault.group, fault.list)
		fault.repair()
		page.awaitGreen("the repair of " + fault.name)
	}
}

// pageViewer reads the status page of the fixture's group, and the list of groups, as a browser does.
type pageViewer struct {
	*fixture
	handler http.Handler
	topic   string
}

// pageInterval is how often a pageViewer polls.
const pageInterval = 250 * time.Millisecond

// openPage serves the status page as the limited user. topic is the one that the group reads.
func (s *fixture) openPage(topic string) *pageViewer {
	s.t.Helper()
	file := filepath.Join(s.dir, "page.properties")
	require.NoError(s.t, os.WriteFile(file, fmt.Appendf(nil,
		"bootstrap.servers=%s\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\nsasl.username=%s\nsasl.password=%s\n",
		strings.Join(listener(s.t, secure.SASL), ","), secure.Limited, secure.Secret(secure.Limited)), 0o600))
	out, err := os.Create(workers.LogFile(s.dir, "page"))
	require.NoError(s.t, err)
	s.files = append(s.files, out)
	log := logrus.New()
	log.Out = out
	var cluster *marshal.KafkaCluster
	s.poll(pageInterval, "the brokers to apply the page's ACLs", func() bool {
		cluster, err = clientconfig.Dial(s.within(patience), "page", file,
			marshal.WithTopic(s.coordination), marshal.WithoutTopicCreation(), marshal.WithLogger(log))
		if err != nil {
			require.ErrorIs(s.t, err, marshal.ErrAuthorization)
		}
		return err == nil
	})
	s.t.Cleanup(cluster.Terminate)
	// The page looks for new groups only twice a minute.
	s.poll(pageInterval, "the group to start", func() bool {
		groups, err := cluster.Admin().Groups(s.within(patience))
		return err == nil && len(groups.Names) > 0
	})
	return &pageViewer{s, statuspage.New(cluster.Admin()), topic}
}

// get decodes one of the page's feeds, if it has data, and returns the text of the banner, if any.
func (p *pageViewer) get(feed string, data any) (banner string) {
	p.t.Helper()
	w := httptest.NewRecorder()
	p.handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/?"+url.Values{"data": {feed}, "group": {p.group}}.Encode(), nil))
	banner, err := url.PathUnescape(w.Header().Get("Marshal-Error"))
	require.NoError(p.t, err)
	if w.Header().Get("Marshal-Age") == "" {
		require.NotEmpty(p.t, banner, "a response without data should say why")
	} else {
		require.NoError(p.t, json.Unmarshal(w.Body.Bytes(), data))
	}
	return banner
}

// sight is what a viewer sees of the group, on its page or in the list.
type sight struct {
	green bool // apart from the count of dead letters, which has a feed and a pace of its own
	text  string
}

// groupPage returns what the group's page shows, and the sum of the committed offsets on it.
func (p *pageViewer) groupPage() (seen sight, committed int64) {
	p.t.Helper()
	var state struct {
		Running    int
		Holds      []string
		Problems   []struct{ Severity, Code, Text string }
		Partitions []struct {
			Next int64 `json:",string"`
		}
	}
	banner := p.get("state", &state)
	seen.green = banner == "" && state.Running > 0 && len(state.Holds) == 0
	seen.text = fmt.Sprintf("banner %q; %d running; holds %v", banner, state.Running, state.Holds)
	for _, problem := range state.Problems {
		seen.green = seen.green && problem.Severity == "info"
		seen.text += fmt.Sprintf("; %s %s: %s", problem.Severity, problem.Code, problem.Text)
	}
	for _, partition := range state.Partitions {
		committed += partition.Next
	}
	return seen, committed
}

// list returns what the list of groups shows.
func (p *pageViewer) list() sight {
	p.t.Helper()
	var list struct {
		Groups []struct {
			Name, Failure             string
			Members, Errors, Warnings int
			Holds                     []string
		}
	}
	banner := p.get("summaries", &list)
	seen := sight{text: fmt.Sprintf("banner %q", banner)}
	for _, g := range list.Groups {
		require.Equal(p.t, p.group, g.Name)
		seen.green = banner == "" && g.Failure == "" && g.Members > 0 && g.Errors+g.Warnings+len(g.Holds) == 0
		seen.text += fmt.Sprintf("; failure %q; %d running; %d errors; %d warnings; holds %v", g.Failure, g.Members, g.Errors, g.Warnings, g.Holds)
	}
	return seen
}

// watch polls the group's page and the list until done accepts them, and logs what they showed last.
func (p *pageViewer) watch(what string, done func(group, list sight, committed int64) bool) {
	p.t.Helper()
	var group, list sight
	var committed int64
	defer func() { p.t.Logf("waited for %s:\ngroup: %+v\nlist:  %+v", what, group, list) }()
	p.poll(pageInterval, what, func() bool {
		group, committed = p.groupPage()
		list = p.list()
		return done(group, list, committed)
	})
}

// awaitGreen produces messages, and waits until the page is green and shows them as committed. Figures
// from before a fault therefore do not pass for a recovery.
func (p *pageViewer) awaitGreen(after string) {
	p.t.Helper()
	begun := time.Now()
	p.fill(p.topic, 2, 10)
	produced := p.end(testutil.Place{Topic: p.topic}) + p.end(testutil.Place{Topic: p.topic, Partition: 1})
	p.watch("green after "+after, func(group, list sight, committed int64) bool {
		var letters struct {
			Count   int
			AtLeast bool
			Failure string
		}
		counted := p.get("letters", &letters) == "" && letters.Failure == "" && !letters.AtLeast
		return group.green && list.green && committed == produced && counted && letters.Count == 0
	})
	figure(p.t, "green %v after %s", time.Since(begun).Round(100*time.Millisecond), after)
}

// awaitReport waits until the group's page and the list match their regular expressions. It then checks
// that neither turns green during several further samples.
func (p *pageViewer) awaitReport(fault, groupSays, listSays string) {
	p.t.Helper()
	begun := time.Now()
	inGroup, inList := regexp.MustCompile(groupSays), regexp.MustCompile(listSays)
	p.watch("a report of "+fault, func(group, list sight, _ int64) bool {
		return inGroup.MatchString(group.text) && inList.MatchString(list.text)
	})
	figure(p.t, "reported %s after %v", fault, time.Since(begun).Round(100*time.Millisecond))
	reported := time.Now()
	p.watch("further samples during "+fault, func(group, list sight, _ int64) bool {
		require.False(p.t, group.green || list.green, "green during %s", fault)
		return time.Since(reported) > 5*time.Second
	})
}

package main

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/statuspage"
	"github.com/kafka-marshal/marshal/testutil"
)

// twoTopicGroup is a group that has consumed the topics "old" and "new" and has stopped. Its lag is 10
// on "old" and 3 on "new". The tests then drop "old": the group no longer subscribes to it.
type twoTopicGroup struct {
	*fleet
	name string
}

func newTwoTopicGroup(t *testing.T, name string, o marshal.ConsumerOptions) *twoTopicGroup {
	g := &twoTopicGroup{&fleet{t, testutil.NewCluster(t, testutil.WithTopic("old", 2), testutil.WithTopic("new", 1))}, name}
	m := g.start(o, "old", "new")
	g.waitUntilCommitted("old", 0)
	g.waitUntilCommitted("old", 1)
	g.waitUntilCommitted("new", 0)
	m.Terminate()
	for topic, n := range map[string]int{"old": 10, "new": 3} {
		_, err := g.Fill(topic, 0, n, 10)
		require.NoError(t, err)
	}
	return g
}

func (g *twoTopicGroup) waitUntilCommitted(topic string, partition int32) {
	g.waitFor("Kafka has an offset", func() bool {
		offset, _, err := g.Committed(g.name, topic, partition)
		return err == nil && offset >= 0
	})
}

func (g *twoTopicGroup) join() *marshal.Marshaler {
	m, err := marshal.NewMarshaler("w1", g.name, g.Addrs(), g.network(), marshal.WithLogger(testutil.Logger(g.t)))
	require.NoError(g.t, err)
	g.t.Cleanup(m.Terminate)
	return m
}

// start starts a worker that claims the topics and commits no message.
func (g *twoTopicGroup) start(o marshal.ConsumerOptions, topics ...string) *marshal.Marshaler {
	m := g.join()
	_, err := m.NewConsumer(topics, o)
	require.NoError(g.t, err)
	time.Sleep(3 * time.Second)
	return m
}

// deleteOffsets does what kafka-consumer-groups.sh --delete-offsets does.
func (g *twoTopicGroup) deleteOffsets(topic string, partitions ...int32) {
	client, err := kgo.NewClient(kgo.SeedBrokers(g.Addrs()...), kgo.Dialer(g.DialContext))
	require.NoError(g.t, err)
	defer client.Close()
	request := &kmsg.OffsetDeleteRequest{Group: g.name, Topics: []kmsg.OffsetDeleteRequestTopic{{Topic: topic}}}
	for _, p := range partitions {
		request.Topics[0].Partitions = append(request.Topics[0].Partitions, kmsg.OffsetDeleteRequestTopicPartition{Partition: p})
	}
	response, err := request.RequestWith(timeoutContext(g.t), client)
	require.NoError(g.t, err)
	require.Zero(g.t, response.ErrorCode)
}

func (g *twoTopicGroup) output(args ...string) string {
	g.t.Helper()
	code, out, errs := g.command(args...)
	require.Zero(g.t, code, errs)
	return out
}

// assertTotals checks the totals that marshal groups, marshal why and the status page show. old says
// whether they should include the topic "old".
func (g *twoTopicGroup) assertTotals(lag int64, old bool) {
	g.t.Helper()
	partitions, topics := 1, []string{"new"}
	if old {
		partitions, topics = 3, []string{"new", "old"}
	}
	var listed []groupSummary
	require.NoError(g.t, json.Unmarshal([]byte(g.output("groups", "-o", "json")), &listed))
	assert.Equal(g.t, [3]int64{lag, lag, int64(partitions)}, [3]int64{listed[0].Lag, listed[0].Unfinished, int64(listed[0].Partitions)})
	assert.Equal(g.t, topics, listed[0].Topics)

	why := g.output("why", "-group", g.name)
	assert.Contains(g.t, why, count(partitions, "partition")+" owned, lag "+orUnknown(lag)+",")
	assert.Equal(g.t, old, regexp.MustCompile(`\bold/\d`).MatchString(why), why)

	var page struct {
		Groups []struct {
			Lag        int64 `json:",string"`
			Partitions int
		}
	}
	require.NoError(g.t, json.Unmarshal([]byte(g.page("data=summaries")), &page))
	assert.Equal(g.t, lag, page.Groups[0].Lag)
	assert.Equal(g.t, partitions, page.Groups[0].Partitions)
}

func (g *twoTopicGroup) page(query string) string {
	g.t.Helper()
	c, err := marshal.Dial("page", g.Addrs(), g.network(), marshal.WithLogger(testutil.Logger(g.t)))
	require.NoError(g.t, err)
	defer c.Terminate()
	w := httptest.NewRecorder()
	statuspage.New(c.Admin()).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/?"+query, nil))
	require.Equal(g.t, http.StatusOK, w.Code, w.Body)
	return w.Body.String()
}

func TestUnsubscribedTopicCountsInLagUntilOffsetsAreDeleted(t *testing.T) {
	for name, c := range rounds.Cases(t, map[string]struct {
		before marshal.ConsumerOptions
		start  func(*twoTopicGroup) *marshal.Marshaler
	}{
		"partitions": {start: func(g *twoTopicGroup) *marshal.Marshaler { return g.start(marshal.ConsumerOptions{}, "new") }},
		"whole topics": {marshal.ConsumerOptions{ClaimEntireTopic: true}, func(g *twoTopicGroup) *marshal.Marshaler {
			return g.start(marshal.ConsumerOptions{ClaimEntireTopic: true}, "new")
		}},
		"pattern": {start: func(g *twoTopicGroup) *marshal.Marshaler {
			return g.start(marshal.ConsumerOptions{TopicPattern: regexp.MustCompile("^new$")})
		}},
		"manual claim": {start: func(g *twoTopicGroup) *marshal.Marshaler {
			m := g.join()
			require.True(g.t, m.ClaimPartition("new", 0))
			return m
		}},
	}, "partitions", "manual claim") {
		simulateSubtest(t, name, func(t *testing.T) {
			g := newTwoTopicGroup(t, "g", c.before)
			m := c.start(g)
			g.output("pause", "-group", "g", "-topic", "old")
			g.assertTotals(13, true)
			command := "kafka-consumer-groups.sh --delete-offsets --group g --topic old"
			assert.Contains(t, g.output("why", "-group", "g"), "    "+command+" --bootstrap-server "+g.Addrs()[0]+"\n")
			assert.Contains(t, g.page("data=state&group=g"), command)
			before := time.Now()

			g.deleteOffsets("old", 0)
			g.assertTotals(13, true)
			g.deleteOffsets("old", 1)
			g.assertTotals(3, false)
			assert.NotContains(t, g.page("data=state&group=g"), `"old`)
			assert.NotContains(t, g.output("groups"), "pause")
			assert.Regexp(t, `(?s)old is not counted.*No problem found`, g.output("why", "-group", "g", "-topic", "old"))
			assert.Regexp(t, `"dropped":true.*"problems":\[\]`, g.output("why", "-group", "g", "old/0", "-o", "json"))
			assert.Regexp(t, `(?s)PAUSED old.*\nold +0 .* 0 +10 +10 [^\n]*dropped`, g.output("state", "-group", "g"), "state should still show where the group would resume")
			assert.NotContains(t, g.output("state", "-group", "g", "-at", before.Format(time.RFC3339Nano)), "dropped")

			m.Terminate()
			g.assertTotals(3, false)
			g.start(c.before, "old", "new")
			g.assertTotals(13, true)
		})
	}
}

func TestDeletedTopicIsLeftOutOfLagUnlessSubscribed(t *testing.T) {
	simulate(t, func(t *testing.T) {
		g := newTwoTopicGroup(t, "g", marshal.ConsumerOptions{})
		m := g.start(marshal.ConsumerOptions{}, "old", "new")
		require.NoError(t, g.DeleteTopic("old"))
		time.Sleep(time.Minute)
		assert.Contains(t, g.output("why", "-group", "g"), "topic_missing: old")
		m.Terminate()
		g.assertTotals(3, false)
		g.start(marshal.ConsumerOptions{}, "new")
		g.assertTotals(3, false)
	})
}

func TestAGroupWithoutWorkersKeepsItsLagWhenItsOffsetsExpire(t *testing.T) {
	simulate(t, func(t *testing.T) {
		g := newTwoTopicGroup(t, "g", marshal.ConsumerOptions{})
		g.assertTotals(13, true)
		g.deleteOffsets("old", 0, 1)
		g.deleteOffsets("new", 0)
		g.assertTotals(13, true)
		assert.NotContains(t, g.output("why", "-group", "g"), "--delete-offsets")
		g.join() // a worker that has started, but has not subscribed yet
		g.assertTotals(13, true)
	})
}

func TestTopicWithDeletedOffsetsStaysOutOfLagDuringRestart(t *testing.T) {
	simulate(t, func(t *testing.T) {
		g := newTwoTopicGroup(t, "g", marshal.ConsumerOptions{})
		g.deleteOffsets("old", 0, 1)
		m := g.join()
		c, err := m.NewConsumer([]string{"new"}, marshal.ConsumerOptions{})
		require.NoError(t, err)
		time.Sleep(3 * time.Second)
		c.Terminate(false)
		m.Terminate()
		assert.Contains(t, g.output("why", "-group", "g"), "owner_parked: new/0")
		g.assertTotals(3, false)
	})
}

func TestUnsubscribedTopicCountsInLagIfOffsetFetchFails(t *testing.T) {
	for _, refusal := range []*kerr.Error{kerr.GroupAuthorizationFailed, kerr.CoordinatorLoadInProgress} {
		simulateSubtest(t, refusal.Message, func(t *testing.T) {
			g := newTwoTopicGroup(t, "g", marshal.ConsumerOptions{})
			g.start(marshal.ConsumerOptions{}, "new")
			g.deleteOffsets("old", 0, 1)
			defer g.Kfake().Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetFetch}, Err: refusal, Count: -1}).Remove()
			g.assertTotals(13, true)
			assert.Contains(t, g.output("why", "-group", "g"), "it is unknown whether Kafka still has the group's offsets for it: fetch offsets")
		})
	}
}

func TestWhyShellQuotesTheDeleteOffsetsCommand(t *testing.T) {
	simulate(t, func(t *testing.T) {
		g := newTwoTopicGroup(t, "-a b;$c", marshal.ConsumerOptions{})
		g.start(marshal.ConsumerOptions{}, "new")
		config := tempFile(t, "bootstrap.servers=INTERNAL://"+g.Addrs()[0])
		code, out, errs := runCommand(t, "why", "-group="+g.name, "old/1", "-config", config)
		require.Zero(t, code, errs)
		assert.Contains(t, out, "    kafka-consumer-groups.sh --delete-offsets --group='-a b;$c' --topic old --bootstrap-server "+g.Addrs()[0]+" --command-config ")
	})
}

//go:build integration

package integration

import (
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/replay"
)

// verify checks the group's records in the coordination topic, as `marshal verify` does.
func (s *fixture) verify() {
	log := logrus.New()
	log.SetOutput(io.Discard)
	options := []marshal.Option{marshal.WithLogger(log), marshal.WithoutTopicCreation()}
	if s.coordination != "" {
		options = append(options, marshal.WithTopic(s.coordination))
	}
	c, err := marshal.DialContext(s.within(patience), "verify", s.addrs, options...)
	if !assert.NoError(s.t, err, "connecting to verify the coordination topic") {
		return
	}
	defer c.Terminate()
	r, err := replay.Log(s.within(patience), c, s.group)
	assert.NoError(s.t, err)
	found := len(r.Findings)
	r.Findings = slices.DeleteFunc(r.Findings, s.excused)
	assert.NoError(s.t, r.Err())
	s.t.Logf("verify: %d records, %d replayed, %d findings, of these %d excused by a loss", r.Records, r.Replayed, found, found-len(r.Findings))
}

// excused reports whether a loss of coordination records explains a protocol violation. A member that
// has not yet noticed the loss can write records that depend on a lost one, such as its own Join or
// Claim. Its heartbeat can also carry a hash of the group's history that includes lost records. That
// hash is reported as wrong only if heartbeats queued during the outage have already reused the lost
// offsets.
func (s *fixture) excused(f replay.Finding) bool {
	at := testutil.Now() - time.Since(f.Time).Nanoseconds()
	within := slices.ContainsFunc(s.losses, func(l testutil.Loss) bool { return at >= l.Elected && at <= l.To })
	return within && (strings.HasSuffix(f.Text, "has never joined") || strings.Contains(f.Text, "which it was never granted") ||
		strings.Contains(f.Text, "has read a different history"))
}

// linearize checks with porcupine that each partition had one owner at a time.
func (s *fixture) linearize() {
	logs, err := testutil.ReadHandoutLogs(s.dir)
	if !assert.NoError(s.t, err) {
		return
	}
	l := testutil.Linearize(testutil.Evidence{Logs: logs, FastReclaim: s.fastReclaim, Recreated: s.recreated, Losses: s.losses})
	s.t.Logf("porcupine: %d operations, %s, %d left out", l.Operations, l.Line(), l.LeftOut)
	if l.Keys > 0 { // some tests deliver no messages
		assert.NoError(s.t, l.Err())
	}
}

// corruptVariable names the environment variable that tells TestFixtureCorruptionHelper what to corrupt.
const corruptVariable = "MARSHAL_SPOIL"

// The fixture checks the coordination topic and the delivery logs at the end of every test, whatever
// the test itself asserts. This test corrupts each of them in a child process, which must then fail.
func TestFixtureCleanupDetectsCorruption(t *testing.T) {
	runInParallel(t)
	self, err := os.Executable()
	require.NoError(t, err)
	for corruption, says := range map[string]string{
		"nothing": "porcupine: ",
		"log":     "foreign: a message of 8 bytes that cannot be read",
		"history": "not linearizable",
	} {
		run := exec.CommandContext(t.Context(), self, "-test.run", "^TestFixtureCorruptionHelper$", "-test.v")
		run.Env = append(os.Environ(), corruptVariable+"="+corruption)
		out, err := run.CombinedOutput()
		assert.Equal(t, corruption == "nothing", err == nil, "%s: %s", corruption, out)
		assert.Contains(t, string(out), says)
	}
}

// TestFixtureCorruptionHelper is not a test of its own. It is the child process in which
// TestFixtureCleanupDetectsCorruption corrupts a log.
func TestFixtureCorruptionHelper(t *testing.T) {
	what := os.Getenv(corruptVariable)
	if what == "" {
		t.Skip("runs only as a child process of TestFixtureCleanupDetectsCorruption")
	}
	s := newFixture(t, ownCoordinationTopic)
	topic := s.topic("t", 1, nil)
	s.fill(topic, 1, 10)
	s.start(s.worker("a", []string{topic}))
	s.awaitBalanced(1, 1)
	s.finish()
	switch what {
	case "log":
		p := s.client.NewProducer(s.coordination, s.shard())
		defer p.Close()
		_, err := p.Append(s.within(patience), []kafka.Message{{Key: []byte(s.group), Value: []byte("nonsense")}})
		require.NoError(t, err)
	case "history":
		place := testutil.Place{Topic: topic}
		_, token := s.delivered(place, 0)
		now := testutil.Now()
		s.eventLog.Handout(now, now+1, topic, 0, token, 10)
	}
}

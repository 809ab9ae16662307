//go:build integration

package integration

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

const serviceVariable = "MARSHAL_TEST_SERVICE"

// serveForwarder makes this process a service for marshal forward, if serviceVariable holds its
// address. It replies with the partition and the offset of each message, in two parts, so that a kill
// can interrupt a reply.
func serveForwarder() {
	addr := os.Getenv(serviceVariable)
	if addr == "" {
		return
	}
	log.Fatal(http.ListenAndServe(addr, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Header.Get("Marshal-Partition"), " ")
		_ = http.NewResponseController(w).Flush()
		time.Sleep(20 * time.Millisecond)
		fmt.Fprint(w, r.Header.Get("Marshal-Offset"))
	})))
}

// program is a process that a test can kill and start again.
type program struct {
	s    *fixture
	name string
	args []string
	env  []string
	cmd  *exec.Cmd
}

func (p *program) start() {
	out, err := os.OpenFile(workers.LogFile(p.s.dir, p.name), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	require.NoError(p.s.t, err)
	defer out.Close()
	cmd := exec.CommandContext(p.s.t.Context(), p.args[0], p.args[1:]...)
	cmd.Stderr, cmd.Env = out, p.env
	require.NoError(p.s.t, cmd.Start())
	p.s.t.Cleanup(func() { _ = cmd.Wait() })
	p.cmd = cmd
}

func (p *program) kill() {
	require.NoError(p.s.t, p.cmd.Process.Kill())
	require.ErrorContains(p.s.t, p.cmd.Wait(), "killed", "%s exited before it was killed", p.name)
}

func TestForwardStaysExactlyOnceThroughKills(t *testing.T) {
	p := openPipeline(t)
	deadLetters := p.topic("letters", 1, nil)
	command := buildCommand(t)
	self, err := os.Executable()
	require.NoError(t, err)

	var forwarders, services []*program
	for i := range 3 {
		addr := testenv.ReservedAddr(t)
		services = append(services, &program{s: p.fixture, name: fmt.Sprint("service-", i), args: []string{self}, env: []string{serviceVariable + "=" + addr}})
		forwarders = append(forwarders, &program{s: p.fixture, name: fmt.Sprint("forwarder-", i), args: []string{
			command, "forward", "-brokers", strings.Join(p.addrs, ","), "-group", p.group, "-topic", p.in, "-url", "http://" + addr,
			"-output-topic", p.out, "-exactly-once", "-dead-letter-topic", deadLetters, "-concurrency", "32",
		}})
		forwarders[i].start()
		services[i].start()
	}

	// Each kill comes in the middle of new messages. A killed forwarder's partitions move after its lease.
	for i := range 3 {
		for _, victim := range []*program{services[i], forwarders[i]} {
			p.awaitBalanced(3, inputPartitions)
			before := p.fed
			p.feed(2000)
			p.wait("some outputs", func() bool { return p.count() > before })
			victim.kill()
			t.Logf("killed %s after %d of %d outputs", victim.name, p.count(), p.fed)
			victim.start()
			p.wait("the outputs after the kill of "+victim.name, func() bool { return p.count() >= p.fed })
		}
	}

	for _, f := range forwarders {
		require.NoError(t, f.cmd.Process.Signal(syscall.SIGTERM))
		require.NoError(t, f.cmd.Wait())
	}
	p.check()
	require.Positive(t, p.countLogged("the connection broke")+p.countLogged("cannot connect to the service"))
}

func TestForwardPostsOnlyCommittedRecordsAndWhyExplainsItsWait(t *testing.T) {
	runInParallel(t)
	s := newFixture(t)
	topic, brokers, command := s.topic("t", 1, nil), strings.Join(s.addrs, ","), buildCommand(t)
	producer, err := kgo.NewClient(kgo.SeedBrokers(s.addrs...), kgo.TransactionalID("forward-"+s.run), kgo.TransactionTimeout(5*time.Minute))
	require.NoError(t, err)
	defer producer.Close()
	begin := func(value string) {
		require.NoError(t, producer.BeginTransaction())
		require.NoError(t, producer.ProduceSync(t.Context(), &kgo.Record{Topic: topic, Key: []byte("key"), Value: []byte(value)}).FirstErr())
	}
	begin("committed")
	require.NoError(t, producer.EndTransaction(t.Context(), kgo.TryCommit))
	begin("aborted")
	require.NoError(t, producer.EndTransaction(t.Context(), kgo.TryAbort))
	begin("open")

	var mu sync.Mutex
	var values []string
	posted := func() []string {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(values)
	}
	service := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		value, _ := io.ReadAll(r.Body)
		mu.Lock()
		defer mu.Unlock()
		values = append(values, string(value))
	}))
	defer service.Close()
	(&program{s: s, name: "forwarder", args: []string{command, "forward", "-brokers", brokers, "-group", s.group, "-topic", topic, "-url", service.URL}}).start()

	require.EventuallyWithT(t, func(c *assert.CollectT) {
		why, _ := exec.CommandContext(t.Context(), command, "why", "-brokers", brokers, "-group", s.group).CombinedOutput()
		assert.Contains(c, string(why), "behind an open transaction that begins at offset 4")
	}, time.Minute, time.Second)
	assert.Equal(t, []string{"committed"}, posted())

	require.NoError(t, producer.EndTransaction(t.Context(), kgo.TryCommit))
	s.wait("the record of the last transaction", func() bool { return len(posted()) > 1 })
	assert.Equal(t, []string{"committed", "open"}, posted())
}

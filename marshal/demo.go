package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/replay"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

const aboutDemo = `
Runs worker processes on a topic under load while they join, stop, crash, freeze and restart. It
then checks their delivery logs for lost messages, overlapping owners and offsets that go back.

With -brokers or -config it checks your own cluster. It says which topics it will create, and sets
its leases by the round trip. It deletes its data topic, also after a failure or Ctrl-C, and never
the coordination topic. Before the verdict it prints what the cluster supports. It needs Create,
Write, Read and Delete on topics with the prefix demo-, Read on groups with that prefix, and a
worker's permissions on the coordination topic.

The last line is the verdict. lost, overlaps, regressions and findings must be 0.
  lost          messages never delivered, or skipped while uncommitted
  overlaps      times that two workers received one partition at once
  regressions   offsets or tokens that went backwards, and unexplained duplicates
  duplicates    redeliveries; the crash and the freeze cause some
  linearizable  partitions for which porcupine found a single-owner history; must be all
  findings      problems that marshal verify would report
`

// demoFaults are the faults that testutil.Plant can add to the delivery logs.
var demoFaults = []string{"overlap", "loss", "regression", "stale", "released"}

const (
	demoPartitions = 12
	demoEvery      = 4 * time.Millisecond // a message to each partition, if a write is that fast
)

// demo runs worker processes against a steady load and disturbs them; then the judge looks at what they wrote down.
func demo(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	f := newFlags("demo", aboutDemo, stdout, stderr)
	t := &tool{flags: f, stdout: stdout, stderr: &sharedWriter{w: stderr}}
	t.brokers = f.String("brokers", "", "comma-separated bootstrap `addresses` (host:port); defaults to MARSHAL_BROKERS, then to\n"+
		"bootstrap.servers in the -config file, and without -config to an embedded broker")
	t.config = f.String("config", "", "properties `file` of Kafka's Java client or of kcat, with the TLS and SASL settings")
	t.topic = f.String("log-topic", marshal.MarshalTopic, "coordination `topic`; it is created if it is missing, and never deleted")
	t.timeout = f.Duration("timeout", 10*time.Second, "time limit for connecting")
	plant := f.String("plant", "", "add a `fault` to the delivery logs to show that it is caught: "+strings.Join(demoFaults, ", "))
	keep := f.String("dir", "", "`directory` in which to keep the delivery logs; by default they are deleted")
	if err := parse(f, args); err != nil {
		return err
	}
	if err := cmp.Or(f.readVariables(os.Getenv), f.setFromVariable("plant", "PLANT", os.Getenv)); err != nil {
		return err
	}
	switch {
	case *plant != "" && !slices.Contains(demoFaults, *plant):
		return usagef("-plant %s: use one of %s", *plant, strings.Join(demoFaults, ", "))
	case !isTopicName(*t.topic):
		return usagef("-log-topic %q: use up to 249 letters, digits, dots, underscores and dashes", *t.topic)
	case !isSet(f, "brokers") && os.Getenv("MARSHAL_BROKERS") != "":
		return usagef("MARSHAL_BROKERS is blank: use host:port, or unset it")
	case isSet(f, "config") && *t.config == "": // such as an unset variable; a verdict on the embedded broker would mislead
		return usagef("-config needs a file")
	case !canFreeze:
		return errors.New("the demo stops and freezes its workers with signals that Windows lacks; run it on Linux, on macOS or in WSL")
	}
	ctx, stop := outliveTerminal(ctx)
	defer stop()
	s := &stage{tool: t, logTopic: *t.topic, dir: *keep}
	defer s.close()
	if *t.brokers == "" && *t.config == "" {
		var err error
		if s.own, err = testutil.Start(); err != nil {
			return err
		}
		*t.brokers = strings.Join(s.own.Addrs(), ",")
	}
	if err := t.loadConnection(); err != nil {
		return err
	}
	err := s.run(ctx, *plant)
	switch {
	case err != nil && ctx.Err() != nil: // Ctrl-C also reaches the workers, whose exit is then no news
		return errors.New("interrupted")
	case kafka.Unauthorized(err):
		return fmt.Errorf("%w\n%s", err, s.permissions())
	}
	return err
}

// outliveTerminal lets the demo clean up when its terminal or the reader of its output has gone, as tee does on
// Ctrl-C. A hangup ends the context, and a write to a broken pipe only fails.
func outliveTerminal(ctx context.Context) (context.Context, context.CancelFunc) {
	broken := make(chan os.Signal, 1)
	signal.Notify(broken, syscall.SIGPIPE)
	stop := func() {}
	if !signal.Ignored(syscall.SIGHUP) { // as under nohup
		ctx, stop = signal.NotifyContext(ctx, syscall.SIGHUP)
	}
	return ctx, func() {
		stop()
		signal.Stop(broken)
	}
}

// stage is what the play needs: a broker, a topic under load, a watcher, and the workers.
type stage struct {
	*tool
	own    *testutil.Cluster // the embedded broker, if there is one
	client *kafka.Client

	group, topic, logTopic string
	logMissing             bool        // the coordination topic did not exist
	data, log              kafka.Topic // the metadata of topic and logTopic
	mustDelete             bool        // the demo may have created topic, and has not tried to delete it
	ttl                    time.Duration
	support                support

	began      time.Time
	dir        string
	temp       bool
	cluster    *marshal.KafkaCluster
	watcher    *marshal.Marshaler
	loadClient *kafka.Client // closing it stops the load at once, even if no broker responds
	load       *workers.Load
	show       *show
	notes      *testutil.HandoutLog
	workers    []*workers.Process
	judged     int
}

// run takes the demo from the first connection to the verdict. Whatever fails, it deletes the data topic and
// prints what it has found out about the cluster.
func (s *stage) run(ctx context.Context, plant string) error {
	err := s.prepare(ctx)
	if err == nil {
		err = s.play(ctx)
	}
	s.halt()
	if s.support.commits != "" {
		s.checkTransactions(ctx)
	}
	s.deleteDataTopic(ctx)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	s.support.print(s.stdout, s.logTopic)
	if err != nil {
		return err
	}
	return s.judge(ctx, plant)
}

// prepare connects, creates the topics and starts the load. The coordination topic is created last, so that a
// missing permission leaves nothing behind.
func (s *stage) prepare(ctx context.Context) (err error) {
	if err := s.openDir(); err != nil {
		return err
	}
	if s.client, err = s.connect(ctx); err != nil {
		return err
	}
	steps := []func(context.Context) error{
		s.survey, s.announce, s.createDataTopic, s.checkTopicIDs, s.measure, s.checkDataRead, s.checkCommits,
		s.createLogTopic, s.checkLogAccess,
	}
	for _, step := range steps {
		limited, cancel := context.WithTimeout(ctx, stepLimit+s.ttl)
		err := step(limited)
		cancel()
		if err != nil {
			return err
		}
	}
	if err := s.watch(ctx); err != nil {
		return err
	}
	if s.loadClient, err = s.connect(ctx); err != nil {
		return err
	}
	fmt.Fprintf(s.stdout, "demo: group %s, %d partitions, a message to each every %v at most, ttl %v\n\n", s.group, demoPartitions, demoEvery, s.ttl)
	s.began = time.Now()
	s.load = workers.StartLoad(ctx, s.loadClient, s.topic, 0, demoPartitions, demoEvery)
	s.show = startShow(s)
	return nil
}

// openDir prepares the directory of the delivery logs.
func (s *stage) openDir() (err error) {
	if s.temp = s.dir == ""; s.temp {
		if s.dir, err = os.MkdirTemp("", "marshal-demo-"); err != nil {
			return fmt.Errorf("cannot store the delivery logs: %w; make %s writable, or name another directory with -dir", err, os.TempDir())
		}
	} else {
		err = os.MkdirAll(s.dir, 0o755)
	}
	if err == nil {
		s.notes, err = testutil.OpenHandoutLog(s.dir, "stage", "stage")
	}
	return err
}

// watch joins the group as a member that consumes nothing.
func (s *stage) watch(ctx context.Context) (err error) {
	ctx = coordlog.LogProgress(ctx, s.flags.note)
	ctx, cancel := coordlog.WithIdleLimit(ctx, stepLimit+lease.MaxTTL) // a new group may have to wait out the longest lease
	defer cancel()
	log := logrus.New()
	log.Out, log.Level = s.stderr, logrus.ErrorLevel
	s.cluster, err = marshal.DialContext(ctx, "watcher", s.addresses(), marshal.WithSaramaConfig(s.sarama),
		marshal.WithTopic(s.logTopic), marshal.WithoutTopicCreation(), marshal.WithLease(s.ttl, 0), marshal.WithLogger(log))
	if err == nil {
		s.watcher, err = s.cluster.NewMarshalerContext(ctx, "watcher", s.group)
	}
	return err
}

// halt stops everything that uses the data topic.
func (s *stage) halt() {
	for _, w := range s.workers {
		w.Kill()
	}
	if s.show != nil {
		s.show.stop()
	}
	if s.load != nil {
		_ = s.loadClient.Close()
		_, _ = s.load.Stop() // where it matters it was stopped before
	}
}

func (s *stage) close() {
	if s.cluster != nil {
		s.cluster.Terminate()
	}
	if s.client != nil {
		_ = s.client.Close()
	}
	if s.notes != nil {
		_ = s.notes.Close()
	}
	if s.own != nil {
		s.own.Close()
	}
	if s.temp {
		_ = os.RemoveAll(s.dir)
	}
}

// play is what happens, act by act.
func (s *stage) play(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 80*time.Second+20*s.ttl)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = s.loadClient.Close() })()
	acts := []func(context.Context) error{s.start, s.join, s.end, s.crash, s.freeze, s.restart, s.finish}
	for _, act := range acts {
		if err := act(ctx); err != nil {
			return err
		}
		if err := s.failures(); err != nil {
			return err
		}
	}
	return nil
}

func (s *stage) say(format string, args ...any) { s.show.say(fmt.Sprintf(format, args...)) }

func (s *stage) start(ctx context.Context) error {
	s.say("four workers start")
	for _, name := range []string{"w1", "w2", "w3", "w4"} {
		if err := s.launch(name, name); err != nil {
			return err
		}
	}
	if err := s.balanced(ctx, 4); err != nil {
		return err
	}
	return s.rest(ctx, 2*time.Second)
}

func (s *stage) join(ctx context.Context) error {
	s.say("a fifth worker joins")
	begin := time.Now()
	if err := s.launch("w5", "w5"); err != nil {
		return err
	}
	if err := s.balanced(ctx, 5); err != nil {
		return err
	}
	s.say("w5 owns its partitions %v after starting", time.Since(begin).Round(time.Millisecond))
	return s.rest(ctx, 2*time.Second)
}

func (s *stage) end(ctx context.Context) error {
	s.say("w1 gets SIGTERM: it drains and hands over")
	w := s.worker("w1")
	if err := w.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	if err := w.Wait(ctx); err != nil {
		return err
	}
	if err := s.balanced(ctx, 4); err != nil {
		return err
	}
	return s.rest(ctx, 2*time.Second)
}

func (s *stage) crash(ctx context.Context) error {
	s.say("w2 gets kill -9: the others wait for its lease to expire")
	s.notes.NoteOf("w2", testutil.Killed)
	s.worker("w2").Kill()
	if err := s.balanced(ctx, 3); err != nil {
		return err
	}
	return s.rest(ctx, 2*time.Second)
}

func (s *stage) freeze(ctx context.Context) error {
	s.say("w3 is frozen (SIGSTOP) for longer than its lease")
	w := s.worker("w3")
	s.notes.NoteOf("w3", testutil.Frozen)
	if err := w.Signal(freezeSignal); err != nil {
		return err
	}
	if err := s.balanced(ctx, 2); err != nil {
		return err
	}
	if err := s.rest(ctx, time.Second); err != nil {
		return err
	}
	s.say("w3 wakes up, finds its lease gone, and joins again")
	s.notes.NoteOf("w3", testutil.Woken)
	if err := w.Signal(wakeSignal); err != nil {
		return err
	}
	if err := s.balanced(ctx, 3); err != nil {
		return err
	}
	return s.rest(ctx, 2*time.Second)
}

func (s *stage) restart(ctx context.Context) error {
	s.say("w4 gets kill -9 and restarts at once under its client id (FastReclaim)")
	s.notes.NoteOf("w4", testutil.Killed)
	before := look(s.watcher.State()).runs["w4"]
	s.worker("w4").Kill()
	begin := time.Now()
	if err := s.launch("w4b", "w4"); err != nil {
		return err
	}
	if err := s.until(ctx, "the restarted w4 owns its partitions", func(v view) bool {
		return v.runs["w4"] != before && v.members == 3 && v.free == 0 && v.even()
	}); err != nil {
		return err
	}
	s.say("w4 owns its partitions again %v after the crash", time.Since(begin).Round(time.Millisecond))
	return s.rest(ctx, 2*time.Second)
}

func (s *stage) finish(ctx context.Context) error {
	s.say("the producer stops; the workers catch up and exit")
	produced, err := s.load.Stop()
	if err != nil {
		return err
	}
	s.show.produced = produced
	if err := s.until(ctx, "nothing is left to read", s.caughtUp(produced)); err != nil {
		return err
	}
	for _, w := range s.workers {
		if w.Alive() {
			if err := w.Signal(syscall.SIGTERM); err != nil {
				return err
			}
		}
	}
	var errs []error
	for _, w := range s.workers {
		errs = append(errs, w.Wait(ctx))
	}
	return errors.Join(errs...)
}

// rest lets the load run for d. On a slow link it takes longer, so that new owners receive messages before the
// next act.
func (s *stage) rest(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(max(d, s.ttl/2))
	defer t.Stop()
	select {
	case <-t.C:
		s.summary()
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// summary says which moves the last act brought.
func (s *stage) summary() {
	logs, err := testutil.ReadHandoutLogs(s.dir)
	if err != nil {
		s.say("reading the delivery logs: %v", err)
		return
	}
	v := testutil.Judge(testutil.Evidence{Logs: logs})
	fresh := v.Handovers[min(s.judged, len(v.Handovers)):]
	if len(v.Handovers) > s.judged {
		took := &testutil.Verdict{Handovers: fresh}
		p50, most := took.HandoverTimes()
		s.say("%d planned handovers: p50 %.1f ms, longest %.1f ms", len(fresh), float64(p50)/1e6, float64(most)/1e6)
	}
	s.judged = len(v.Handovers)
}

// judge gives the verdict in one line: of the judge and of porcupine on what the workers wrote down, and of the rules of marshal verify
// on the log.
func (s *stage) judge(ctx context.Context, plant string) error {
	logs, err := testutil.ReadHandoutLogs(s.dir)
	if err != nil {
		return err
	}
	e := testutil.Evidence{Logs: logs, Produced: s.show.produced, CommitWithin: s.ttl, FastReclaim: true}
	if plant != "" {
		if err := testutil.Plant(&e, plant); err != nil {
			return err
		}
		fmt.Fprintf(s.stdout, "planted: %s\n", plant)
	}
	v := testutil.Judge(e)
	for _, f := range v.Failovers {
		what := "another worker"
		if f.Restart {
			what = "restarted"
		}
		fmt.Fprintf(s.stdout, "  failover %v: %s -> %s (%s) %.0f ms after the crash\n", f.Place, f.From, f.To, what, float64(f.Took)/1e6)
	}
	for _, d := range v.Repeats {
		fmt.Fprintf(s.stdout, "  duplicates %v: offsets %v of %s redelivered to %s: %s\n", d.Place, d.Offsets, d.From, d.To, d.Cause)
	}
	l := testutil.Linearize(e)
	log, err := s.verify(ctx)
	if err != nil {
		return err
	}
	for _, f := range slices.Concat(v.Findings, l.Findings) {
		fmt.Fprintln(s.stdout, "  FAULT", f)
	}
	for _, f := range log.Findings {
		fmt.Fprintln(s.stdout, "  FAULT", f)
	}
	fmt.Fprintf(s.stdout, "  verified %d coordination records; checked %d operations for linearizability\n", log.Replayed, l.Operations)
	fmt.Fprintf(s.stdout, "demo: %s %s findings=%d\n", v.Line(), l.Line(), len(log.Findings))
	return errors.Join(v.Err(), l.Err(), log.Err())
}

// verify checks the records that the group has left in the coordination topic.
func (s *stage) verify(ctx context.Context) (replay.Result, error) {
	s.watcher.Terminate()
	ctx, cancel := coordlog.WithIdleLimit(coordlog.LogProgress(ctx, s.flags.note), 2*time.Minute)
	defer cancel()
	return replay.Log(ctx, s.cluster, s.group)
}

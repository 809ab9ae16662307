package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// testbed holds what one measurement needs: a topic, a group, the processes, and the messages that they received.
type testbed struct {
	ctx        context.Context
	admin      *kgo.Client
	dir        string
	brokers    []string
	topic      string
	partitions int
	group      string
	binary     string // the program of its processes, if it is not this one

	loadedTopic *loadedTopic // the shared topic that it uses, or nil if it has its own
	processes   []*process
	lines       timeline
}

// process is a child process of this program.
type process struct {
	name    string
	cmd     *exec.Cmd
	orders  io.WriteCloser
	answers *bufio.Reader
	journal *reader
	path    string
	gone    bool
	marks   map[int32]time.Time // the latest time of each mark
}

func emptyTestbed(ctx context.Context, admin *kgo.Client, dir, name string, partitions int) *testbed {
	s := &testbed{ctx: ctx, admin: admin, dir: dir, brokers: splitAddresses(*brokers), partitions: partitions, lines: make(timeline, partitions)}
	s.group = fmt.Sprintf("control-%s-%d", name, time.Now().UnixNano())
	return s
}

// newTestbed returns a testbed with a topic of its own.
func newTestbed(ctx context.Context, admin *kgo.Client, dir, name string, partitions int) (*testbed, error) {
	s := emptyTestbed(ctx, admin, dir, name, partitions)
	s.topic = s.group
	return s, createTopic(ctx, admin, s.topic, partitions)
}

// all lists the topic's partitions.
func (s *testbed) all() []int32 {
	all := make([]int32, s.partitions)
	for i := range all {
		all[i] = int32(i)
	}
	return all
}

// start starts this program again, in another role.
func (s *testbed) start(name, role, argument string) (*process, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	p := &process{name: name, cmd: exec.Command(cmp.Or(s.binary, self), "-role", role, "-argument", argument), marks: map[int32]time.Time{}}
	p.cmd.Stderr = os.Stderr
	if *roleProfile != "" && role == "member" {
		p.cmd.Args = append(p.cmd.Args, "-cpuprofile", fmt.Sprintf("%s-%s.pprof", *roleProfile, name))
	}
	if p.orders, err = p.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := p.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	p.answers = bufio.NewReader(out)
	return p, p.cmd.Start()
}

// loadedTopic is a topic under steady load. Many testbeds share it, because creating and deleting
// hundreds of partitions keeps a broker busy for a long time.
type loadedTopic struct {
	topic string
	feed  *process // the process that writes the load
}

// loadedTopic returns the topic with this partition count, and creates it on first use.
func (p *program) loadedTopic(partitions int) (*loadedTopic, error) {
	if f := p.loadedTopics[partitions]; f != nil {
		return f, nil
	}
	s, err := newTestbed(p.ctx, p.admin, p.dir, fmt.Sprint(partitions), partitions)
	if err != nil {
		return nil, err
	}
	f := &loadedTopic{topic: s.topic}
	p.loadedTopics[partitions] = f
	if err := warm(p.ctx, p.admin, s.topic, s.all()); err != nil {
		return nil, err
	}
	text, err := json.Marshal(load{Brokers: s.brokers, Topic: s.topic, Partitions: partitions, Period: periods[partitions]})
	if err != nil {
		return nil, err
	}
	f.feed, err = s.start("load", "load", string(text))
	return f, err
}

// close ends the load, and removes the topics.
func (p *program) close() {
	for _, f := range p.loadedTopics {
		if f.feed != nil {
			f.feed.end()
		}
		deleteTopic(p.admin, f.topic)
	}
}

// newRun returns a testbed that uses a loadedTopic.
func (p *program) newRun(client string, partitions int) (*testbed, error) {
	f, err := p.loadedTopic(partitions)
	if err != nil {
		return nil, err
	}
	s := emptyTestbed(p.ctx, p.admin, p.dir, fmt.Sprintf("%s-%d", client, partitions), partitions)
	s.loadedTopic, s.topic = f, f.topic
	return s, nil
}

// startMember starts a member process, which does not join yet, and returns its index.
func (s *testbed) startMember(t task) (int, error) {
	t.Brokers, t.Group, t.Topic = s.brokers, s.group, s.topic
	if t.Name == "" {
		t.Name = fmt.Sprint("member", len(s.processes))
	}
	if *logs != "" && t.Client == "ours" {
		t.LogTo = fmt.Sprintf("%s/%s-%s.log", *logs, s.group, t.Name)
	}
	journal, path, err := newReader(s.dir, s.group+"-"+t.Name)
	if err != nil {
		return 0, err
	}
	t.Journal = path
	text, err := json.Marshal(t)
	if err != nil {
		return 0, err
	}
	p, err := s.start(t.Name, "member", string(text))
	if err != nil {
		return 0, err
	}
	p.journal, p.path = journal, path
	s.processes = append(s.processes, p)
	return len(s.processes) - 1, nil
}

// order sends an order to a process, and returns its response.
func (s *testbed) order(who int, order string) (string, error) {
	p := s.processes[who]
	if _, err := fmt.Fprintln(p.orders, order); err != nil {
		return "", fmt.Errorf("%s: %w", p.name, err)
	}
	answer, err := p.answers.ReadString('\n')
	if err != nil {
		return "", fmt.Errorf("%s ended: %w", p.name, err)
	}
	return strings.TrimSpace(answer), nil
}

// join starts a process and makes it join. It returns the process's index and the time when it began to join.
func (s *testbed) join(t task) (who int, at time.Time, err error) {
	if who, err = s.startMember(t); err != nil {
		return 0, at, err
	}
	if _, err = s.order(who, orderJoin); err != nil {
		return 0, at, err
	}
	s.readJournals()
	return who, s.processes[who].marks[begun], nil
}

// leave makes a process leave, and returns the time when it began to leave.
func (s *testbed) leave(who int) (time.Time, error) {
	_, err := s.order(who, orderLeave)
	s.readJournals()
	return s.processes[who].marks[leaving], err
}

// kill ends a process as kill -9 does.
func (s *testbed) kill(who int) time.Time {
	at := time.Now()
	s.processes[who].kill()
	return at
}

func (p *process) kill() {
	if p.gone {
		return
	}
	p.gone = true
	_ = p.cmd.Process.Signal(syscall.SIGKILL) // it may have exited already
	_ = p.cmd.Wait()                          // only reports that it was killed
}

// end asks a process to exit, and kills it if it has not done so after ten seconds.
func (p *process) end() {
	if p.gone {
		return
	}
	_ = p.orders.Close() // it exits when its input ends
	killer := time.AfterFunc(10*time.Second, func() { _ = p.cmd.Process.Kill() })
	_ = p.cmd.Wait() // the exit status does not matter
	killer.Stop()
	p.gone = true
}

// readJournals reads the new events of every journal.
func (s *testbed) readJournals() {
	for who, p := range s.processes {
		p.journal.read(func(at time.Time, partition int32, offset int64) {
			if partition < 0 {
				p.marks[partition] = at
				return
			}
			s.lines[partition] = append(s.lines[partition], delivery{at, offset, who})
		})
	}
}

// until polls the journals until ok returns true. It returns false if that takes longer than limit.
func (s *testbed) until(limit time.Duration, ok func() bool) (bool, error) {
	again := time.NewTicker(pollInterval)
	defer again.Stop()
	deadline := time.Now().Add(limit)
	for {
		s.readJournals()
		switch {
		case ok():
			return true, nil
		case time.Now().After(deadline):
			return false, nil
		}
		select {
		case <-again.C:
		case <-s.ctx.Done():
			return false, s.ctx.Err()
		}
	}
}

// pass waits for d, and reads the journals meanwhile.
func (s *testbed) pass(d time.Duration) error {
	_, err := s.until(d, func() bool { return false })
	return err
}

// close ends everything that was started.
func (s *testbed) close() {
	for _, p := range s.processes {
		p.end()
		p.journal.close()
		_ = os.Remove(p.path) // so that the folder does not grow; it is removed at the end anyway
	}
	if s.loadedTopic == nil {
		deleteTopic(s.admin, s.topic)
	}
}

const pollInterval = 50 * time.Millisecond

var errNever = errors.New("it never came to rest")

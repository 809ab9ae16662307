package testutil

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// HandoutLog writes the delivery log of one run of a process. The log records the messages that the
// process received and finished, its claims and its lifecycle events. [ReadHandoutLogs] reads the
// logs for [Judge] and [Linearize].
//
// A HandoutLog is safe for concurrent use. It writes each line to the file at once, so SIGKILL
// loses at most one line.
//
// Each line is a letter followed by space-separated fields. Times come from [Now].
//
//	p <process> <client id>
//	h <before> <after> <topic> <partition> <token> <first offset> <last offset>
//	c <at> <topic> <partition> <token> <first offset> <last offset>
//	r <at> <topic> <partition> <token> <first offset> <last offset>
//	k <since> <noted> <topic> <partition> <token>
//	x <since> <noted> <topic> <partition> <token>
//	e <at> <event> <process>
//
// The p line names the process. The other lines record a delivery (h), finished messages (c), a
// failed commit (r), the start (k) and the end (x) of a claim, and an [Event] (e).
type HandoutLog struct {
	process string

	mu  sync.Mutex
	f   *os.File
	buf []byte
	err error
}

// Event is a lifecycle event of a process.
type Event string

// The lifecycle events. Killed and Frozen justify redeliveries, and Woken lets [Linearize] accept
// [BeforeAFreeze]. The process that causes one of these three records it just beforehand, with
// [HandoutLog.NoteOf].
const (
	Started Event = "started" // the process is running
	Ready   Event = "ready"   // the process has its first claims; optional
	Ending  Event = "ending"  // the process was asked to stop and is draining
	Ended   Event = "ended"   // the process stopped cleanly
	Killed  Event = "killed"  // the process was killed with SIGKILL
	Frozen  Event = "frozen"  // the process was stopped with SIGSTOP, or disconnected
	Woken   Event = "woken"   // the process was resumed with SIGCONT, or reconnected
	// Offered indicates that the process reads from ConsumeChannel, which may deliver one late
	// message after a freeze.
	Offered Event = "offered"

	// Concurrent indicates that the process uses Consumer.Run or Consumer.RunBatch, which start
	// messages out of offset order.
	Concurrent Event = "concurrent"
)

// OpenHandoutLog creates the delivery log of one run, as the file <process>.handouts in dir. Each
// run needs its own process name, even if a restarted process keeps its client ID.
func OpenHandoutLog(dir, process, clientID string) (*HandoutLog, error) {
	if process == "" || strings.ContainsAny(process, " \n/") || strings.ContainsAny(clientID, " \n") {
		return nil, fmt.Errorf("delivery log of process %q, client %q: names must not contain whitespace, and the process needs a name without slashes", process, clientID)
	}
	f, err := os.OpenFile(filepath.Join(dir, process+logSuffix), os.O_CREATE|os.O_EXCL|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return nil, fmt.Errorf("delivery log: %w", err)
	}
	l := &HandoutLog{process: process, f: f}
	l.write(func(b []byte) []byte { return fmt.Appendf(b, "p %s %s\n", process, clientID) })
	return l, l.Err()
}

const logSuffix = ".handouts"

// Handout records that a call delivered one message. The call started at the time before and
// returned at the time after.
func (l *HandoutLog) Handout(before, after int64, topic string, partition int32, token, offset int64) {
	l.Handouts(before, after, topic, partition, token, offset, offset)
}

// Handouts is like [HandoutLog.Handout] for a call that delivered the offsets from first to last,
// inclusive.
func (l *HandoutLog) Handouts(before, after int64, topic string, partition int32, token, first, last int64) {
	l.write(func(b []byte) []byte {
		b = append(b, 'h', ' ')
		b = append(strconv.AppendInt(b, before, 10), ' ')
		return appendRun(b, after, topic, partition, token, first, last)
	})
}

// Finished records that the offsets from first to last have been processed. Call it before Commit,
// so that every committed message is in the log.
func (l *HandoutLog) Finished(topic string, partition int32, token, first, last int64) {
	l.write(func(b []byte) []byte {
		return appendRun(append(b, 'c', ' '), Now(), topic, partition, token, first, last)
	})
}

// Refused records that Commit failed for finished messages because the claim had ended. Those
// messages will be redelivered.
func (l *HandoutLog) Refused(topic string, partition int32, token, first, last int64) {
	l.write(func(b []byte) []byte {
		return appendRun(append(b, 'r', ' '), Now(), topic, partition, token, first, last)
	})
}

// Held records that this process owns a partition under a fencing token. Partition -1 means the
// whole topic. since is the time at which the process learned of the claim.
func (l *HandoutLog) Held(since int64, topic string, partition int32, token int64) {
	l.holding('k', since, topic, partition, token)
}

// Over records that this process no longer owns a partition or topic. since is the time at which
// the process learned that the claim had ended.
func (l *HandoutLog) Over(since int64, topic string, partition int32, token int64) {
	l.holding('x', since, topic, partition, token)
}

func (l *HandoutLog) holding(kind byte, since int64, topic string, partition int32, token int64) {
	l.write(func(b []byte) []byte {
		return fmt.Appendf(b, "%c %d %d %s %d %d\n", kind, since, Now(), topic, partition, token)
	})
}

// Note records an event of this process.
func (l *HandoutLog) Note(e Event) { l.NoteOf(l.process, e) }

// NoteOf records an event that the caller causes in another process.
func (l *HandoutLog) NoteOf(process string, e Event) {
	l.write(func(b []byte) []byte { return fmt.Appendf(b, "e %d %s %s\n", Now(), e, process) })
}

func appendRun(b []byte, at int64, topic string, partition int32, token, first, last int64) []byte {
	b = append(strconv.AppendInt(b, at, 10), ' ')
	b = append(append(b, topic...), ' ')
	b = append(strconv.AppendInt(b, int64(partition), 10), ' ')
	b = append(strconv.AppendInt(b, token, 10), ' ')
	b = append(strconv.AppendInt(b, first, 10), ' ')
	return append(strconv.AppendInt(b, last, 10), '\n')
}

func (l *HandoutLog) write(line func([]byte) []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return
	}
	l.buf = line(l.buf[:0])
	_, l.err = l.f.Write(l.buf)
}

// Err returns the first write error. After an error the log is incomplete and must not be checked.
func (l *HandoutLog) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}

// Close closes the file and returns the log's first error.
func (l *HandoutLog) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return errors.Join(l.err, l.f.Close())
}

// Place identifies a partition of a topic.
type Place struct {
	Topic     string
	Partition int32
}

// String returns the topic and the partition, such as "orders/0".
func (p Place) String() string { return fmt.Sprintf("%s/%d", p.Topic, p.Partition) }

// Handout is a delivery: one call that returned messages to the application.
type Handout struct {
	Place
	Before, After int64 // when the call started and when it returned
	Token         int64 // the claim's fencing token
	First, Last   int64 // the delivered offsets, inclusive
}

// Finish records that a process finished a range of messages.
type Finish struct {
	Place
	At          int64 // when the process logged it
	Token       int64 // the claim's fencing token
	First, Last int64 // the finished offsets, inclusive
}

// Holding records the start or the end of a claim.
type Holding struct {
	Place              // partition -1 means the whole topic
	Since, Noted int64 // when the process learned of the change, and when it logged it
	Token        int64 // the claim's fencing token
	Over         bool  // true for the end of the claim, false for its start
}

// Happening records an [Event], its time and the process that it happened to.
type Happening struct {
	At      int64
	What    Event
	Process string
}

// ProcessLog is the parsed content of one delivery log; see [HandoutLog].
type ProcessLog struct {
	Process, Client string      // the process name and the client ID
	Handouts        []Handout   // deliveries
	Finishes        []Finish    // finished messages
	Refusals        []Finish    // finished messages whose Commit failed
	Holdings        []Holding   // starts and ends of claims
	Happenings      []Happening // lifecycle events
	Torn            bool        // the last line was incomplete and was skipped
}

// ReadHandoutLogs reads all delivery logs in dir, ordered by name.
func ReadHandoutLogs(dir string) ([]ProcessLog, error) {
	names, err := filepath.Glob(filepath.Join(dir, "*"+logSuffix))
	if err != nil {
		return nil, err
	}
	slices.Sort(names)
	var logs []ProcessLog
	for _, name := range names {
		l, err := readFile(name)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", filepath.Base(name), err)
		}
		logs = append(logs, l)
	}
	return logs, nil
}

func readFile(name string) (ProcessLog, error) {
	f, err := os.Open(name)
	if err != nil {
		return ProcessLog{}, err
	}
	defer f.Close()
	return ReadHandoutLog(f)
}

// ReadHandoutLog parses one log. It skips an incomplete last line; any other invalid line is an
// error.
func ReadHandoutLog(r io.Reader) (ProcessLog, error) {
	var l ProcessLog
	in := bufio.NewReaderSize(r, 1<<16)
	topics := make(map[string]string)
	for n := 1; ; n++ {
		line, err := in.ReadSlice('\n')
		if errors.Is(err, io.EOF) {
			l.Torn = len(line) > 0
			return l, nil
		}
		if err != nil {
			return l, fmt.Errorf("line %d: %w", n, err)
		}
		if err := l.add(bytes.Fields(line), topics); err != nil {
			return l, fmt.Errorf("line %d (%q): %w", n, line, err)
		}
	}
}

var errLine = errors.New("invalid delivery log line")

// add parses one line, given as its fields, into l. topics interns the topic names.
func (l *ProcessLog) add(f [][]byte, topics map[string]string) error {
	if len(f) == 0 {
		return errLine
	}
	switch kind := string(f[0]); {
	case kind == "p" && len(f) >= 2 && len(f) <= 3:
		l.Process = string(f[1])
		if len(f) == 3 {
			l.Client = string(f[2])
		}
	case kind == "h" && len(f) == 8:
		before, err := strconv.ParseInt(string(f[1]), 10, 64)
		if err != nil {
			return err
		}
		r, err := parseRun(f[2:], topics)
		if err != nil {
			return err
		}
		l.Handouts = append(l.Handouts, Handout{r.Place, before, r.At, r.Token, r.First, r.Last})
	case (kind == "c" || kind == "r") && len(f) == 7:
		r, err := parseRun(f[1:], topics)
		if err != nil {
			return err
		}
		if kind == "c" {
			l.Finishes = append(l.Finishes, r)
		} else {
			l.Refusals = append(l.Refusals, r)
		}
	case (kind == "k" || kind == "x") && len(f) == 6:
		var n [4]int64
		for i, b := range [...][]byte{f[1], f[2], f[4], f[5]} {
			v, err := strconv.ParseInt(string(b), 10, 64)
			if err != nil {
				return err
			}
			n[i] = v
		}
		place := Place{intern(topics, f[3]), int32(n[2])}
		l.Holdings = append(l.Holdings, Holding{Place: place, Since: n[0], Noted: n[1], Token: n[3], Over: kind == "x"})
	case kind == "e" && len(f) == 4:
		at, err := strconv.ParseInt(string(f[1]), 10, 64)
		if err != nil {
			return err
		}
		l.Happenings = append(l.Happenings, Happening{at, Event(f[2]), string(f[3])})
	default:
		return errLine
	}
	return nil
}

// parseRun parses the fields of a delivery log line that describes a range of offsets, as appendRun wrote them.
func parseRun(f [][]byte, topics map[string]string) (Finish, error) {
	var n [6]int64
	for i, b := range f {
		if i == 1 {
			continue
		}
		v, err := strconv.ParseInt(string(b), 10, 64)
		if err != nil {
			return Finish{}, err
		}
		n[i] = v
	}
	if n[5] < n[4] {
		return Finish{}, errLine
	}
	return Finish{Place{intern(topics, f[1]), int32(n[2])}, n[0], n[3], n[4], n[5]}, nil
}

func intern(topics map[string]string, name []byte) string {
	topic, ok := topics[string(name)]
	if !ok {
		topic = string(name)
		topics[topic] = topic
	}
	return topic
}

package problems

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/sirupsen/logrus"
)

// AsyncLogger writes log lines on its own goroutine, so that a slow logger never blocks a caller or
// runs under a caller's lock. When the queue is full, it drops lines and logs their number.
type AsyncLogger struct {
	log      logrus.FieldLogger
	entries  chan logEntry
	dropped  atomic.Int64
	behind   atomic.Bool  // LogNow has waited in vain, and the logger has not caught up since
	late     atomic.Int32 // goroutines started by writeLate
	Problems Problems     // problems that belong to no single group
	repeats  Limiter      // used by WarnAtOnce

	wg   sync.WaitGroup
	quit chan struct{} // closed to make run flush and return
	done chan struct{} // closed when run has returned
}

// logEntry holds lines that are written together.
type logEntry struct {
	level   logrus.Level
	fields  logrus.Fields
	texts   []string
	written chan struct{} // closed after the last line; may be nil
}

const (
	QueueSize    = 4096
	maxLate      = 64          // the most goroutines that a blocked logger can hold after Close
	FlushTimeout = time.Second // how long Close and LogNow wait for the logger
)

// NewAsyncLogger starts an AsyncLogger. The caller must close it.
func NewAsyncLogger(log logrus.FieldLogger) *AsyncLogger {
	l := &AsyncLogger{log: log, repeats: Limiter{Every: ReportEvery}, entries: make(chan logEntry, QueueSize), quit: make(chan struct{}), done: make(chan struct{})}
	l.wg.Go(l.run)
	return l
}

func (l *AsyncLogger) run() {
	defer close(l.done)
	for {
		select {
		case e := <-l.entries:
			l.write(e)
		case <-l.quit:
			for end := time.Now().Add(FlushTimeout); time.Now().Before(end); {
				select {
				case e := <-l.entries:
					l.write(e)
				default:
					return
				}
			}
			return
		}
	}
}

// Close flushes the queue for up to FlushTimeout. A blocked logger leaks only the goroutine.
func (l *AsyncLogger) Close() {
	close(l.quit)
	await(l.done, FlushTimeout)
}

// Closed reports whether Close has been called.
func (l *AsyncLogger) Closed() bool { return isClosed(l.quit) }

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// LogNow is like Log, but waits up to FlushTimeout until the lines are written. Once it has waited in
// vain, it does not wait again until the logger has caught up.
func (l *AsyncLogger) LogNow(level logrus.Level, fields logrus.Fields, texts ...string) {
	if l.behind.Load() {
		l.Log(level, fields, texts...)
		return
	}
	e := logEntry{level: level, fields: fields, texts: texts, written: make(chan struct{})}
	if !l.writeInTurn(e, time.After(FlushTimeout)) {
		l.behind.Store(true)
		if isClosed(e.written) { // write may have cleared the flag just before it was set
			l.behind.Store(false)
		}
	}
}

// writeInTurn writes an entry after the queued ones, and reports whether it finished before the timeout.
func (l *AsyncLogger) writeInTurn(e logEntry, timeout <-chan time.Time) bool {
	for queue := l.entries; !isClosed(l.done); {
		select {
		case queue <- e:
			queue = nil
		case <-e.written:
			return true
		case <-l.done:
		case <-timeout:
			if queue != nil {
				l.dropped.Add(int64(len(e.texts)))
			}
			return false
		}
	}
	if isClosed(e.written) {
		return true
	}
	select { // run has returned without the entry
	case <-l.writeLate(e):
		return true
	case <-timeout:
		return false
	}
}

// writeLate writes an entry on a goroutine of its own. The channel is closed once the entry has been
// written or dropped.
func (l *AsyncLogger) writeLate(e logEntry) <-chan struct{} {
	done := make(chan struct{})
	l.wg.Go(func() {
		defer close(done)
		defer l.late.Add(-1)
		if l.late.Add(1) > maxLate {
			l.dropped.Add(int64(len(e.texts)))
			return
		}
		l.write(e)
	})
	return done
}

// await waits up to d for done to be closed.
func await(done <-chan struct{}, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-done:
	case <-t.C:
	}
}

func (l *AsyncLogger) write(e logEntry) {
	if n := l.dropped.Swap(0); n > 0 {
		l.log.WithField("lines", n).Warn("marshal: log lines were dropped because the logger is too slow")
	}
	log := l.log.WithFields(e.fields)
	for _, text := range e.texts {
		switch e.level {
		case logrus.ErrorLevel:
			log.Error(text)
		case logrus.WarnLevel:
			log.Warn(text)
		case logrus.DebugLevel:
			log.Debug(text)
		default:
			log.Info(text)
		}
	}
	if e.written != nil {
		close(e.written)
	}
	if len(l.entries) == 0 || l.Closed() { // Close may leave entries in the queue
		l.behind.Store(false)
	}
}

// Log queues lines, which are either written consecutively or all dropped.
func (l *AsyncLogger) Log(level logrus.Level, fields logrus.Fields, texts ...string) {
	e := logEntry{level: level, fields: fields, texts: texts}
	if l.Closed() {
		l.writeLate(e)
		return
	}
	select {
	case l.entries <- e:
	default:
		l.dropped.Add(int64(len(texts)))
	}
}

// Info queues a line at info level.
func (l *AsyncLogger) Info(f logrus.Fields, text string) { l.Log(logrus.InfoLevel, f, text) }

// Warn queues a warning.
func (l *AsyncLogger) Warn(f logrus.Fields, text string) { l.Log(logrus.WarnLevel, f, text) }

// WarnIfLasting records a recurring problem that belongs to no single group. It logs text once the
// problem has lasted for 2 s, and then every 10 s.
func (l *AsyncLogger) WarnIfLasting(key string, f logrus.Fields, text string) {
	now := time.Now()
	if l.Problems.Report(key, errors.New(text), 0, now, now) {
		l.Warn(f, text)
	}
}

// WarnAtOnce is like WarnIfLasting, but also logs the first occurrence. It is for a failure that is
// not retried, so that it may never recur.
func (l *AsyncLogger) WarnAtOnce(key string, f logrus.Fields, text string) {
	now, err := time.Now(), errors.New(text)
	l.Problems.Report(key, err, 0, now, now)
	if l.repeats.Allow(key+" "+CauseOf(err), now) {
		l.Warn(f, text)
	}
}

package problems

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"
)

// slowLog is an application's log in which each write takes delay.
type slowLog struct {
	delay time.Duration
	text  strings.Builder
}

func (w *slowLog) Write(p []byte) (int, error) {
	time.Sleep(w.delay)
	return w.text.Write(p)
}

// logger returns an AsyncLogger that writes to w through slog, at every level.
func (w *slowLog) logger() *AsyncLogger {
	return NewAsyncLogger(FromSlog(slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{Level: slog.LevelDebug}))))
}

func TestAsyncLoggerPassesLevelAndFieldsToSlog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log slowLog
		l := log.logger()
		for _, level := range []logrus.Level{logrus.DebugLevel, logrus.InfoLevel, logrus.WarnLevel, logrus.ErrorLevel} {
			l.Log(level, logrus.Fields{"group": "g"}, level.String())
		}
		l.Close()
		assert.Regexp(t, `level=DEBUG msg=debug group=g\n.*level=INFO msg=info group=g\n`+
			`.*level=WARN msg=warning group=g\n.*level=ERROR msg=error group=g\n\z`, log.text.String())
	})
}

func TestWarningIsLoggedOnlyOnceTheProblemHasLasted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log slowLog
		l := log.logger()
		l.WarnIfLasting("metadata", logrus.Fields{"attempt": 1}, "no broker answers")
		time.Sleep(LastsAfter)
		l.WarnIfLasting("metadata", logrus.Fields{"attempt": 2}, "no broker answers")
		l.WarnIfLasting("metadata", logrus.Fields{"attempt": 3}, "no broker answers")
		l.Close()
		assert.Regexp(t, `\A\S+ level=WARN msg="no broker answers" attempt=2\n\z`, log.text.String())
	})
}

func TestCloseStopsWritingToASlowLoggerAfterTheFlushTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := slowLog{delay: FlushTimeout / 4}
		l := log.logger()
		for range 100 {
			l.Info(nil, "queued")
		}
		began := time.Now()
		l.Close()
		assert.Equal(t, FlushTimeout, time.Since(began))
		l.wg.Wait()
		written := strings.Count(log.text.String(), "queued")
		assert.GreaterOrEqual(t, written, 4)
		assert.Less(t, written, 100)
	})
}

func TestSynchronousLoggingWaitsForRoomInTheQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := slowLog{delay: FlushTimeout / (2 * QueueSize)}
		l := log.logger()
		defer l.Close()
		l.Info(nil, "being written")
		synctest.Wait()
		for range QueueSize {
			l.Info(nil, "queued")
		}
		l.LogNow(logrus.InfoLevel, nil, "last")
		assert.True(t, strings.HasSuffix(log.text.String(), "msg=last\n"))
		assert.Equal(t, QueueSize+2, strings.Count(log.text.String(), "\n"))
	})
}

func TestSynchronousLoggingCountsLinesDroppedFromAFullQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := slowLog{delay: 2 * FlushTimeout}
		l := log.logger()
		l.Info(nil, "being written")
		synctest.Wait()
		for range QueueSize {
			l.Info(nil, "queued")
		}
		l.LogNow(logrus.InfoLevel, nil, "one", "two")
		time.Sleep(log.delay)
		l.Close()
		l.wg.Wait()
		assert.Contains(t, log.text.String(), `too slow" lines=2`)
	})
}

func TestSynchronousLogLineDuringCloseIsWrittenOnceAfterQueuedLines(t *testing.T) {
	for _, queued := range []int{0, 75, 500} { // Close drops most of the 500 lines
		synctest.Test(t, func(t *testing.T) {
			log := slowLog{delay: FlushTimeout / 100}
			l := log.logger()
			for range queued {
				l.Info(nil, "queued")
			}
			go l.Close()
			time.Sleep(FlushTimeout / 2)
			began := time.Now()
			l.LogNow(logrus.InfoLevel, nil, "last")
			assert.LessOrEqual(t, time.Since(began), FlushTimeout)
			l.wg.Wait()
			assert.True(t, strings.HasSuffix(log.text.String(), "msg=last\n"), log.text.String())
			assert.Equal(t, 1, strings.Count(log.text.String(), "last"))
		})
	}
}

func TestSynchronousLoggingKeepsWaitingIfEachWriteEndsJustAtTheTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := slowLog{delay: FlushTimeout}
		l := log.logger()
		defer l.Close()
		for range 100 {
			began := time.Now()
			l.LogNow(logrus.InfoLevel, nil, "line")
			synctest.Wait()
			assert.Equal(t, FlushTimeout, time.Since(began))
		}
	})
}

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

// slowLog is an application's log, to which each write takes a while.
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

func TestALineKeepsItsLevelAndFieldsInSlog(t *testing.T) {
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

func TestWarnIfLastingLogsOnlyOnceTheProblemHasLasted(t *testing.T) {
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

package test

import (
	"strings"
	"testing"

	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

// blockedWriter is a log output whose writes block until free is closed.
type blockedWriter struct{ free <-chan struct{} }

func (s blockedWriter) Write(p []byte) (int, error) {
	<-s.free
	return len(p), nil
}

func TestAsyncLoggerReportsDroppedLines(t *testing.T) {
	log, seen := logrus.New(), &testenv.Logs{}
	free := make(chan struct{})
	log.SetOutput(blockedWriter{free})
	log.AddHook(seen)
	r := problems.NewAsyncLogger(log)
	for range problems.QueueSize + 10 {
		r.Log(logrus.InfoLevel, nil, "x", "y")
	}
	close(free)
	eventually(t, "a warning about the dropped lines", func() bool { return seen.Has("warning", "log lines were dropped") })
	r.Close()
	assert.LessOrEqual(t, strings.Count(strings.Join(seen.Lines(), "\n"), "info: x"), problems.QueueSize+2)
}

package test

import (
	"strings"
	"testing"

	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

// stuck is what a logger writes to that blocks until the test ends.
type stuck struct{ free <-chan struct{} }

func (s stuck) Write(p []byte) (int, error) {
	<-s.free
	return len(p), nil
}

func TestDroppedLinesAreCounted(t *testing.T) {
	log, seen := logrus.New(), &testenv.Logs{}
	free := make(chan struct{})
	log.SetOutput(stuck{free})
	log.AddHook(seen)
	r := problems.NewAsyncLogger(log)
	for range problems.QueueSize + 10 {
		r.Log(logrus.InfoLevel, nil, "x", "y")
	}
	close(free)
	eventually(t, "the count", func() bool { return seen.Has("warning", "log lines were dropped") })
	r.Close()
	assert.LessOrEqual(t, strings.Count(strings.Join(seen.Lines(), "\n"), "info: x"), problems.QueueSize+2)
}

package main

import (
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"

	"github.com/IBM/sarama"
	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/neterr"
)

// notef prints a note or warning on stderr, where it does not disturb -o json.
func (t *tool) notef(format string, args ...any) { t.flags.note(fmt.Sprintf(format, args...)) }

// noteTypos prints the warnings about mistyped values in the -config file, which may be why the
// command cannot connect. It returns c without them, so that -v does not repeat them.
func (t *tool) noteTypos(c *sarama.Config) *sarama.Config {
	file := kafka.FileSettingsOf(c)
	for _, warning := range file.Typos {
		t.flags.warn(warning)
	}
	file.Typos = nil
	return file.AttachTo(c)
}

// noteUnreachable says, once, that the command is waiting for a broker that it cannot reach.
func (t *tool) noteUnreachable(reason error) {
	t.troubled.Store(true)
	advice := ""
	switch op, ok := errors.AsType[*net.OpError](reason); {
	case neterr.NoDescriptor(reason):
		advice = "; raise the limit with ulimit -n"
	case errors.Is(reason, kafka.ErrAdvertised): // it includes its advice
	case errors.As(reason, new(*kafka.UnreachableError)):
		advice = "; check -brokers and -config"
	case ok && op.Op == "dial":
		advice = "; check that broker"
	default:
		return
	}
	t.noted.Do(func() { t.notef("%v%s (retrying; -timeout is %v)", reason, advice, *t.timeout) })
}

// warningHook is a logrus hook that receives the errors of the library's warnings.
type warningHook func(error)

func (warningHook) Levels() []logrus.Level { return []logrus.Level{logrus.WarnLevel} }

func (h warningHook) Fire(e *logrus.Entry) error {
	if err, ok := e.Data[logrus.ErrorKey].(error); ok {
		h(err)
	}
	return nil
}

// progressHook is a logrus hook that receives the progress of the library's long searches.
type progressHook func(text string)

func (progressHook) Levels() []logrus.Level { return []logrus.Level{logrus.InfoLevel} }

func (h progressHook) Fire(e *logrus.Entry) error {
	if text := strings.TrimPrefix(e.Message, "marshal: "); strings.HasPrefix(text, coordlog.Searching) {
		h(text)
	}
	return nil
}

// sharedWriter serializes writes from the command and the library's goroutines.
type sharedWriter struct {
	mu sync.Mutex
	w  io.Writer
}

func (s *sharedWriter) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.w.Write(b)
}

package problems

import (
	"context"
	"io"
	"log/slog"
	"maps"
	"slices"

	"github.com/sirupsen/logrus"
)

// FromSlog returns a logrus logger that passes every entry to l, or nil if l is nil.
func FromSlog(l *slog.Logger) *logrus.Logger {
	if l == nil {
		return nil
	}
	bridge := slogBridge{l.Handler()}
	log := logrus.New()
	log.SetOutput(io.Discard)
	log.SetFormatter(bridge)
	log.SetLevel(logrus.DebugLevel) // the handler filters, and its level can change at run time
	log.AddHook(bridge)
	return log
}

type slogBridge struct{ handler slog.Handler }

func (slogBridge) Levels() []logrus.Level { return logrus.AllLevels }

// Format spares logrus the formatting of lines that it would discard.
func (slogBridge) Format(*logrus.Entry) ([]byte, error) { return nil, nil }

func (b slogBridge) Fire(e *logrus.Entry) error {
	level := slog.LevelError
	switch e.Level {
	case logrus.DebugLevel:
		level = slog.LevelDebug
	case logrus.InfoLevel:
		level = slog.LevelInfo
	case logrus.WarnLevel:
		level = slog.LevelWarn
	}
	ctx := context.Background()
	if !b.handler.Enabled(ctx, level) {
		return nil
	}
	record := slog.NewRecord(e.Time, level, e.Message, 0)
	for _, name := range slices.Sorted(maps.Keys(e.Data)) {
		record.AddAttrs(slog.Any(name, e.Data[name]))
	}
	return b.handler.Handle(ctx, record)
}

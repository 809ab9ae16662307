package main

import (
	"context"
	"errors"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/admin/explain"
	"github.com/kafka-marshal/marshal/internal/typed"
)

// withAdmin connects and calls use with a context that -timeout limits.
func (t *tool) withAdmin(ctx context.Context, use func(context.Context, *marshal.Admin) error) error {
	start := time.Now()
	c, end, err := t.dial(ctx)
	if err != nil {
		return err
	}
	defer end()
	t.dialTime = time.Since(start)
	ctx, cancel := t.limit(ctx)
	defer cancel()
	return use(ctx, c.Admin())
}

// adminError rewords an error of the Admin API for the terminal.
func adminError(err error) error {
	text := strings.ReplaceAll(strings.TrimPrefix(err.Error(), "marshal: "), "\n", "; ")
	reworded := errors.New(printable(strings.ReplaceAll(text, context.DeadlineExceeded.Error(), "-timeout has expired")))
	if errors.Is(err, context.DeadlineExceeded) || errors.As(err, new(timeoutError)) {
		return timeoutError{reworded}
	}
	return reworded
}

// timeoutError is an error that already names -timeout as its cause.
type timeoutError struct{ error }

// queryError is like adminError, and selects the exit code of a failed query.
func queryError(err error) error {
	if missing, ok := errors.AsType[*marshal.NotFoundError](err); ok && missing.Kind != "group" {
		return adminError(err)
	}
	return &unreadableError{adminError(err)}
}

// connectionFlags returns the flags that make another command use the same cluster.
func (t *tool) connectionFlags() (flags string) {
	if !slices.Equal(typed.Split(*t.brokers), typed.Split(os.Getenv("MARSHAL_BROKERS"))) {
		flags += explain.Flag("brokers", *t.brokers)
	}
	if *t.config != "" {
		flags += explain.Flag("config", *t.config)
	}
	if *t.topic != marshal.MarshalTopic {
		flags += explain.Flag("log-topic", *t.topic)
	}
	return flags
}

// kafkaToolFlags is like connectionFlags for one of Kafka's tools.
func (t *tool) kafkaToolFlags() string {
	flags := explain.Flag("-bootstrap-server", strings.Join(t.addresses(), ","))
	if *t.config != "" {
		flags += explain.Flag("-command-config", *t.config)
	}
	return flags
}

// completeAdvice adds the connection flags to the commands that problems recommend.
func (t *tool) completeAdvice(problems []marshal.Problem) {
	flags, kafkaFlags := t.connectionFlags(), t.kafkaToolFlags()
	for i := range problems {
		if p := &problems[i]; p.Command != "" && p.Code == diagnose.NoSubscriber.String() { // its command runs one of Kafka's tools
			p.Command += kafkaFlags
		} else if p.Command != "" {
			p.Command += flags
		}
	}
}

// isTopicName reports whether Kafka allows a topic of that name, by the library's own check.
func isTopicName(name string) bool {
	return name != "" && marshal.RunOptions{DeadLetterTopic: name}.Validate() == nil
}

// checkPartition validates a -partition flag for which -1 means all.
func checkPartition(partition int) error {
	if partition < -1 || partition > math.MaxInt32 {
		return usagef("-partition %d: use a partition number, or -1 for all", partition)
	}
	return nil
}

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/IBM/sarama"
	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/clientconfig"
	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/neterr"
	"github.com/kafka-marshal/marshal/internal/typed"
)

// tool holds the flags and connection settings that state, log, verify and seek share.
type tool struct {
	flags          *flagSet
	stdout, stderr io.Writer
	brokers        *string
	config         *string
	topic          *string
	output         *string
	asJSON         *bool // nil unless the command has -json
	timeout        *time.Duration
	verbose        *bool
	fileBrokers    []string
	sarama         *sarama.Config
	dialTime       time.Duration // how long withAdmin took to connect
	noted          sync.Once     // see noteUnreachable
	troubled       atomic.Bool   // a request or a dial was overdue, or an error has shown a lasting problem
}

// aboutSearchLimit ends the help text of -timeout.
const aboutSearchLimit = ";\nunless it is set, it does not end a search of the coordination topic that advances"

// newTool defines the shared flags. about is the command's help text.
func newTool(name, about string, stdout, stderr io.Writer) *tool {
	stderr = &sharedWriter{w: stderr}
	t := &tool{flags: newFlags(name, about, stdout, stderr), stdout: stdout, stderr: stderr}
	f := t.flags
	t.brokers = f.String("brokers", "", "comma-separated bootstrap `addresses` (host:port);\ndefaults to MARSHAL_BROKERS, then to bootstrap.servers in the -config file")
	t.config = f.String("config", "", "properties `file` of Kafka's Java client or of kcat, with the TLS and SASL settings")
	t.topic = f.String("log-topic", marshal.MarshalTopic, "coordination `topic`")
	t.output = f.String("o", "table", "output `format`: table or json")
	t.timeout = f.Duration("timeout", 30*time.Second, "time limit for connecting, and for looking up or setting offsets"+aboutSearchLimit)
	t.verbose = f.Bool("v", false, "print the library's log on stderr")
	return t
}

// unreadableError is a failure to reach or read Kafka. It leads to exit code 3.
type unreadableError struct{ err error }

func (e *unreadableError) Error() string { return e.err.Error() }
func (e *unreadableError) Unwrap() error { return e.err }

// parse reads the flags, the variables and the file of -config.
func (t *tool) parse(args []string) error {
	if err := parse(t.flags, args); err != nil {
		return err
	}
	if err := t.flags.readVariables(os.Getenv); err != nil {
		return err
	}
	return t.checkSharedFlags()
}

// checkSharedFlags checks the flags of newTool, and reads the file of -config.
func (t *tool) checkSharedFlags() error {
	if *t.output != "table" && *t.output != "json" {
		return usagef("-o %s: use table or json", *t.output)
	}
	if t.asJSON != nil && *t.asJSON {
		if isSet(t.flags, "o") && !t.json() {
			return usagef("-json and -o %s cannot be combined", *t.output)
		}
		*t.output = "json"
	}
	return t.loadConnection()
}

// loadConnection checks the flags that say how to connect, and reads the file of -config.
func (t *tool) loadConnection() error {
	if *t.timeout <= 0 {
		return usagef("-timeout %v: must be positive", *t.timeout)
	}
	if *t.config != "" {
		file, err := clientconfig.Load(*t.config)
		if err != nil {
			return usagef("-config: %v", err)
		}
		t.fileBrokers, t.sarama = file.Brokers, t.noteTypos(file.Sarama)
	}
	return t.checkBrokers()
}

// json reports whether the output is for programs.
func (t *tool) json() bool { return *t.output == "json" }

// logger writes what the library does to stderr, if that is wanted.
func (t *tool) logger() *logrus.Logger {
	log := logrus.New()
	log.Out, log.Formatter = t.stderr, &logrus.TextFormatter{DisableColors: true, FullTimestamp: true}
	if !*t.verbose {
		log.Out = io.Discard
		log.AddHook(warningHook(t.noteUnreachable))
		log.AddHook(progressHook(t.flags.note))
	}
	return log
}

// options returns the options for Dial. The commands never create the coordination topic.
func (t *tool) options(ctx context.Context, more ...marshal.Option) []marshal.Option {
	return append([]marshal.Option{
		marshal.WithTopic(*t.topic), marshal.WithSaramaConfig(t.saramaConfig(ctx)), marshal.WithLogger(t.logger()), marshal.WithoutTopicCreation(),
	}, more...)
}

// limit returns a context that -timeout ends. The default starts again whenever a search advances.
func (t *tool) limit(ctx context.Context) (context.Context, context.CancelFunc) {
	if isSet(t.flags, "timeout") {
		return context.WithTimeout(ctx, *t.timeout)
	}
	return coordlog.WithIdleLimit(ctx, *t.timeout)
}

// dial connects and returns a function that disconnects.
func (t *tool) dial(ctx context.Context, more ...marshal.Option) (*marshal.KafkaCluster, func(), error) {
	ctx, cancel := t.limit(ctx)
	defer cancel()
	c, err := marshal.DialContext(ctx, "marshal-command", t.addresses(), t.options(ctx, more...)...)
	if err != nil {
		return nil, nil, t.dialError(err)
	}
	if err := t.keepExactGroup(ctx, c.Admin()); err != nil {
		c.Terminate()
		return nil, nil, err
	}
	return c, c.Terminate, nil
}

// keepExactGroup puts back the white space around -group if a group has exactly that name.
func (t *tool) keepExactGroup(ctx context.Context, admin *marshal.Admin) error {
	exact, trimmed := t.flags.untrimmed["group"]
	if !trimmed {
		return nil
	}
	_, err := admin.State(ctx, exact)
	if _, missing := errors.AsType[*marshal.NotFoundError](err); missing {
		return nil
	} else if err != nil {
		return &unreadableError{adminError(err)}
	}
	return t.useExactGroup(exact)
}

func (t *tool) useExactGroup(exact string) error {
	delete(t.flags.untrimmed, "group")
	t.notef("a group is named %q, with that white space, so it is used instead of %q", exact, typed.Trim(exact))
	return t.flags.Set("group", exact)
}

// dialError explains a failed connection and names the flag to check.
func (t *tool) dialError(err error) error {
	if unreachable, ok := errors.AsType[*kafka.UnreachableError](err); ok && len(unreachable.Tried) > 0 {
		var reasons []string
		for _, attempt := range unreachable.Tried {
			reason := attempt.Err
			if neterr.Refused(reason) {
				reason = syscall.ECONNREFUSED // the same short text on every platform
			}
			reasons = append(reasons, fmt.Sprintf("%s: %v", attempt.Addr, reason))
		}
		advice := "; check -brokers and -config"
		if errors.Is(err, kafka.ErrAuthentication) {
			advice = "; check -config"
		} else if errors.Is(err, context.DeadlineExceeded) {
			advice = fmt.Sprintf(" (tried for %v)%s", *t.timeout, advice)
		}
		err = fmt.Errorf("cannot connect to %s%s", strings.Join(reasons, "; "), advice)
	} else if errors.Is(err, kafka.ErrUnknownTopic) {
		err = fmt.Errorf("coordination topic %s does not exist; start a worker first, or check -brokers and -log-topic", *t.topic)
	}
	return &unreadableError{err}
}

package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/IBM/sarama"
	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/clientconfig"
	"github.com/kafka-marshal/marshal/internal/kafka"
)

// tool holds the flags and connection settings that state, log, verify and seek share.
type tool struct {
	flags          *flag.FlagSet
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
	noted          sync.Once // see noteUnreachable
}

// newTool defines the shared flags. about is the command's help text.
func newTool(name, about string, stdout, stderr io.Writer) *tool {
	t := &tool{flags: newFlags(name, about, stdout), stdout: stdout, stderr: &sharedWriter{w: stderr}}
	f := t.flags
	t.brokers = f.String("brokers", os.Getenv("MARSHAL_BROKERS"), "comma-separated bootstrap `addresses` (host:port);\ndefaults to MARSHAL_BROKERS, then to bootstrap.servers in the -config file")
	t.config = f.String("config", "", "properties `file` of Kafka's Java client or of kcat, with the TLS and SASL settings")
	t.topic = f.String("log-topic", marshal.MarshalTopic, "coordination `topic`")
	t.output = f.String("o", "table", "output `format`: table or json")
	t.timeout = f.Duration("timeout", 30*time.Second, "time limit for connecting, and for looking up or setting offsets")
	t.verbose = f.Bool("v", false, "print the library's log on stderr")
	return t
}

// unreadableError is a failure to reach or read Kafka. It leads to exit code 3.
type unreadableError struct{ err error }

func (e *unreadableError) Error() string { return e.err.Error() }
func (e *unreadableError) Unwrap() error { return e.err }

// parse reads the flags and the file of -config.
func (t *tool) parse(args []string) error {
	if err := parseNoting(t.flags, args, func(note string) { t.notef("%s", note) }); err != nil {
		return err
	}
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
	if strings.Contains(*t.brokers, "@") {
		return usagef("-brokers: use host:port, and put credentials in the -config file")
	}
	if strings.Contains(strings.ToUpper(*t.brokers), "SSL://") && (t.sarama == nil || !t.sarama.Net.TLS.Enable) {
		return usagef("-brokers asks for TLS: set security.protocol in a -config file")
	}
	if len(t.addresses()) == 0 {
		return usagef("no brokers: use -brokers, MARSHAL_BROKERS, or bootstrap.servers in the -config file")
	}
	return checkAddresses(t.addresses())
}

// checkAddresses returns a usage error unless every address is a valid host:port.
func checkAddresses(addrs []string) error {
	for _, addr := range addrs {
		host, port, err := net.SplitHostPort(addr)
		if err != nil || host == "" || port == "" {
			return usagef("broker %s: use host:port, as in %s:9092", addr, cmp.Or(host, strings.Trim(addr, ":"), "localhost"))
		}
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
			return usagef("broker %s: the port must be a number from 1 to 65535", addr)
		}
	}
	return nil
}

// addresses returns the bootstrap addresses.
func (t *tool) addresses() []string {
	if *t.brokers == "" {
		return t.fileBrokers
	}
	return splitAddresses(protocolPrefix.ReplaceAllString(*t.brokers, ""))
}

var protocolPrefix = regexp.MustCompile(`(?i)\b(SASL_)?(PLAINTEXT|SSL)://`)

func splitAddresses(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' || r == ' ' })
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
	}
	return log
}

// options returns the options for Dial. The commands never create the coordination topic.
func (t *tool) options(more ...marshal.Option) []marshal.Option {
	return append([]marshal.Option{
		marshal.WithTopic(*t.topic), marshal.WithSaramaConfig(t.sarama), marshal.WithLogger(t.logger()), marshal.WithoutTopicCreation(),
	}, more...)
}

// dial connects and returns a function that disconnects.
func (t *tool) dial(ctx context.Context, more ...marshal.Option) (*marshal.KafkaCluster, func(), error) {
	ctx, cancel := context.WithTimeout(ctx, *t.timeout)
	defer cancel()
	c, err := marshal.DialContext(ctx, "marshal-command", t.addresses(), t.options(more...)...)
	if err != nil {
		return nil, nil, t.dialError(err)
	}
	return c, c.Terminate, nil
}

// dialError explains a failed connection and names the flag to check.
func (t *tool) dialError(err error) error {
	if unreachable, ok := errors.AsType[*kafka.UnreachableError](err); ok && len(unreachable.Tried) > 0 {
		var reasons []string
		for _, attempt := range unreachable.Tried {
			reason := attempt.Err
			if errno, ok := errors.AsType[syscall.Errno](reason); ok && errno == syscall.ECONNREFUSED {
				reason = errno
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

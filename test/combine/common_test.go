package combine

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/klauspost/compress/zstd"
	"github.com/sirupsen/logrus"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

const (
	ms = time.Millisecond
	kB = 1000
	mB = 1000 * kB
)

var (
	bg        = context.Background()
	errDown   = errors.New("the dependency is down")
	noOptions marshal.ControlOptions
)

func TestMain(m *testing.M) {
	// The simulation's heap is small and short-lived, so with the default settings the garbage
	// collector would run all the time.
	debug.SetGCPercent(800)
	debug.SetMemoryLimit(768 << 20)
	m.Run()
}

// bubble runs f in a testing/synctest bubble, with the fake clock and an in-memory network. It panics
// if f leaks a goroutine.
func bubble(t *testing.T, f func(*testing.T)) {
	memnet.Simulate(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // timers may still end goroutines
		f(t)
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// sleep waits for d, and returns the context's error if that ends first.
func sleep(ctx context.Context, d time.Duration) error {
	if d == 0 {
		return ctx.Err()
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}

// within reports whether ok returns true within d.
func within(d time.Duration, ok func() bool) bool {
	end := time.Now().Add(d)
	for !ok() {
		if time.Now().After(end) {
			return false
		}
		time.Sleep(20 * ms)
	}
	return true
}

// link is a worker's connection to the network. A test can disconnect it.
type link struct {
	k    *testutil.Cluster
	via  *gateway // nil for direct connections
	down atomic.Bool
	gone atomic.Bool // the process was killed, so the link stays down

	configure func(*sarama.Config) // if set, edits the worker's settings
}

func (l *link) Dial(network, addr string) (net.Conn, error) {
	if l.gone.Load() {
		time.Sleep(5 * time.Second) // a killed process need not redial often
	}
	if l.down.Load() {
		return nil, errors.New("the network is unplugged")
	}
	if l.via != nil {
		return l.via.dial(network, addr)
	}
	return l.k.DialContext(bg, network, addr)
}

// quietLogger returns a logger that writes nothing.
func quietLogger() *logrus.Logger {
	logger := logrus.New()
	logger.SetOutput(io.Discard)
	return logger
}

// refuse makes the brokers deny writes to a topic, as they would without the ACL.
func refuse(k *testutil.Cluster, topic string) (allow func()) {
	denial := kfake.Fault{Keys: testutil.Writes, Topic: topic, Err: kerr.TopicAuthorizationFailed, Count: -1}
	return k.Kfake().Fault(denial).Remove
}

// joinGroup joins group g with the client ID id. Network faults select its connections by the name client.
func joinGroup(l *link, client, id string, log io.Writer, options ...marshal.Option) (*marshal.Marshaler, error) {
	logger := logrus.New()
	logger.SetFormatter(&logrus.TextFormatter{DisableTimestamp: true})
	logger.SetOutput(log)
	config := l.k.Config(client)
	config.Net.Proxy.Enable = true
	config.Net.Proxy.Dialer = l
	if l.configure != nil {
		l.configure(config)
	}
	options = append(options, marshal.WithLogger(logger), marshal.WithSaramaConfig(config))
	return marshal.NewMarshaler(id, "g", l.k.Addrs(), options...)
}

// decompressor uses franz-go's decompressor, except for zstd. franz-go's zstd decoder has a finalizer,
// which would close a channel from outside its synctest bubble and so crash the process.
type decompressor struct {
	others kgo.Decompressor
	zstd   func() (*zstd.Decoder, error)
}

func newDecompressor() decompressor {
	return decompressor{kgo.DefaultDecompressor(), sync.OnceValues(func() (*zstd.Decoder, error) {
		return zstd.NewReader(nil, zstd.WithDecoderConcurrency(1))
	})}
}

func (d decompressor) Decompress(src []byte, codec kgo.CompressionCodecType) ([]byte, error) {
	if codec != kgo.CodecZstd {
		return d.others.Decompress(src, codec)
	}
	decoder, err := d.zstd()
	if err != nil {
		return nil, err
	}
	return decoder.DecodeAll(src, nil)
}

// readCommitted returns the records of a topic as a read_committed franz-go consumer sees them. It
// appends a marker to each partition, and reads up to that marker.
func readCommitted(k *testutil.Cluster, topic string, partitions int32) ([]*kgo.Record, error) {
	const markerPrefix = "end "
	marker := fmt.Sprint(markerPrefix, time.Now().UnixNano())
	for p := range partitions {
		if _, err := k.Produce(topic, p, testutil.Text(marker)); err != nil {
			return nil, err
		}
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(k.Addrs()...), kgo.Dialer(k.DialContext), kgo.ConsumeTopics(topic),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.DisableClientMetrics(), kgo.FetchMaxWait(200*ms),
		kgo.WithDecompressor(newDecompressor()))
	if err != nil {
		return nil, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(bg, 2*time.Minute)
	defer cancel()
	var all []*kgo.Record
	for left := partitions; left > 0; {
		if ctx.Err() != nil {
			return all, fmt.Errorf("the end of %s is not visible after 2 minutes", topic)
		}
		for _, r := range client.PollFetches(ctx).Records() {
			if string(r.Value) == marker {
				left--
			} else if !bytes.HasPrefix(r.Value, []byte(markerPrefix)) {
				all = append(all, r)
			}
		}
	}
	return all, nil
}

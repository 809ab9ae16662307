package marshal

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/IBM/sarama"
	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/admin/inspection"
	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/consume/groupoffsets"
	"github.com/kafka-marshal/marshal/internal/consume/hooks"
	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/coord/follow"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/run"
)

// KafkaCluster is a connection to a Kafka cluster and its coordination topic. It follows the groups
// that its Marshalers belong to. It is safe for concurrent use.
type KafkaCluster struct {
	name     string
	group    string // the one that the process has dialed for, or "" if that is unknown
	settings settings
	clock    clock.Clock
	client   *kafka.Client
	logger   *problems.AsyncLogger
	follower *follow.Follower
	hooks    hooks.Registry

	ctx    context.Context // cancelled by Close
	cancel context.CancelFunc

	mu         sync.Mutex
	marshalers map[*Marshaler]struct{}
	closing    bool
	closed     chan struct{} // closed when Close has finished
}

// Dial is like [DialContext] with a timeout of 30 s, or the sarama configuration's Net.DialTimeout
// if that is longer. With [WithAllGroups], the timeout does not end a search for groups that advances.
func Dial(name string, brokers []string, options ...Option) (*KafkaCluster, error) {
	return dialWithTimeout(context.Background(), name, brokers, options)
}

func dialWithTimeout(ctx context.Context, name string, brokers []string, options []Option) (*KafkaCluster, error) {
	set, err := newSettings(options)
	if err != nil {
		return nil, err
	}
	ctx, cancel := coordlog.WithIdleLimit(ctx, set.dialTimeout)
	defer cancel()
	return DialContext(ctx, name, brokers, options...)
}

// DialContext connects to a cluster through its bootstrap brokers ("host:port") and creates or
// validates the coordination topic. The name appears in log lines and is the default client.id. The
// brokers must run Kafka 2.4 or later.
//
// A scheme in an address, as in "PLAINTEXT://host:port", is dropped. Only [WithSaramaConfig] sets up TLS
// and a login, so an address is invalid if it has credentials, or suggests TLS while that is off.
//
// Addresses with one colon that are not host:port, such as "tls://gateway" or "deploy@bastion:9092", are dialed
// unchanged. They need a dialer of your own (Net.Proxy) or a plain host:port beside them, and no scheme://host:port
// in the same list. They are invalid if they have user:password@, or a setting that is named like a secret.
// Errors show the others in full.
//
// It retries unreachable brokers until ctx is done. It fails immediately on an invalid argument, an
// unsafe coordination topic or [ErrAuthentication], and returns [ErrAuthorization] if an ACL is
// missing. An error says what was tried, and leaves no connection or goroutine behind.
//
// If the topic is missing and cannot get three replicas, DialContext waits until Kafka has enough brokers
// for its own topic __consumer_offsets. So a worker can start together with a new cluster.
//
// A request that describes, creates or grows the topic is not repeated while it is pending. If the
// topic's settings take over 5 s to arrive, DialContext warns and continues without checking them,
// unless it has to add partitions.
func DialContext(ctx context.Context, name string, brokers []string, options ...Option) (*KafkaCluster, error) {
	if ctx == nil {
		return nil, ErrNilContext
	}
	set, err := newSettings(options)
	if err != nil {
		return nil, err
	}
	if len(brokers) == 0 {
		return nil, errors.New("marshal: no broker address given")
	}
	if err := checkName("name", name); err != nil {
		return nil, err
	}
	client, seen, err := reach(ctx, name, brokers, set, set.topic)
	if err != nil {
		return nil, fmt.Errorf("marshal: %w", err)
	}
	set.sarama = nil // the client has a copy; printing a cluster must not reveal a password
	c := &KafkaCluster{
		name: name, group: kafka.GroupOf(ctx), settings: set, clock: clock.New(), client: client,
		marshalers: map[*Marshaler]struct{}{}, closed: make(chan struct{}),
	}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.logger = problems.NewAsyncLogger(set.log.WithField("process", name))
	client.SetLogger(clientLogger(c.logger))
	topic, err := c.ensureTopic(ctx, seen)
	if err != nil {
		c.cancel()
		c.logger.Close()
		return nil, errors.Join(fmt.Errorf("marshal: %w", err), client.Close())
	}
	c.follower = c.newFollower(topic.ID)
	client.OnMove(c.forgetCluster)
	if set.observes {
		if err := c.follower.Observe(ctx); err != nil {
			return nil, errors.Join(fmt.Errorf("marshal: %w", err), c.Close(ctx))
		}
	}
	return c, nil
}

// clientLogger passes a Kafka client's lines to logger.
func clientLogger(logger *problems.AsyncLogger) kafka.Logger {
	return kafka.Logger{
		Info: func(text string) { logger.Info(nil, "marshal: "+text) },
		Warn: func(text string) { logger.Warn(nil, "marshal: "+text) },
	}
}

// reach connects to a broker, and returns the metadata of topics. It warns about ignored settings,
// and if connecting takes long.
func reach(ctx context.Context, name string, brokers []string, set settings, topics ...string) (*kafka.Client, map[string]kafka.Topic, error) {
	log := set.log.WithField("process", name)
	if ignored := kafka.IgnoredSettings(set.sarama); len(ignored) > 0 {
		log.Warnf("marshal: only connection settings and compression are taken from the sarama configuration; ignoring %s", strings.Join(ignored, "; "))
	}
	warn := func(text string) { log.Warn("marshal: " + text) }
	problems.WarnOfTinyDurations("the heartbeat of WithLease", set.heartbeat, warn)
	if set.sarama != nil {
		problems.WarnOfTinyDurations("sarama's Net", set.sarama.Net, warn)
	}
	set.sarama = logFileProblems(set.sarama, log)
	var warnings problems.Limiter
	ctx = kafka.OnDelay(ctx, func(reason error) {
		if warnings.Allow(problems.CauseOf(reason), time.Now()) {
			log.WithError(reason).Warnf("marshal: cannot connect to any of %v yet; still trying", brokers)
		}
	})
	return kafka.DialForTopics(ctx, name, brokers, set.sarama, topics...)
}

// logFileProblems logs the warnings about the properties file that c comes from, if any. It returns
// a configuration that also logs each new reason why the file's certificates or login cannot be renewed.
func logFileProblems(c *sarama.Config, log logrus.FieldLogger) *sarama.Config {
	file := kafka.FileSettingsOf(c)
	for _, warning := range slices.Concat(file.Typos, file.Warnings) {
		log.Warn("marshal: " + warning)
	}
	if file.RenewTLS == nil && file.RenewLogin == nil {
		return c
	}
	warnAbout := func(what string) func(error) {
		var last atomic.Value
		return func(err error) {
			if text := fmt.Sprint(err); last.Swap(text) != text && err != nil {
				log.Warn("marshal: cannot read " + what + " again, so the last good ones stay in use: " + text)
			}
		}
	}
	file.OnRenewal, file.OnLoginRenewal = warnAbout("the TLS certificates"), warnAbout("the SASL user and password")
	return file.AttachTo(c)
}

// NewMarshaler is like [KafkaCluster.NewMarshalerContext] with a timeout of 40 s, plus the amount
// by which the sarama configuration's Net.DialTimeout exceeds 30 s. The timeout starts again whenever
// the search for the group's history advances.
func (c *KafkaCluster) NewMarshaler(clientID, groupID string) (*Marshaler, error) {
	c.mustBeReal()
	ctx, cancel := coordlog.WithIdleLimit(context.Background(), joinLimit+c.settings.dialTimeout-dialLimit)
	defer cancel()
	return c.NewMarshalerContext(ctx, clientID, groupID)
}

// NewMarshalerContext joins a group and returns the new member. The clientID identifies the process
// across restarts and must be unique among the group's running processes. Other kinds of consumers
// should not use groupID, except while migrating from a consumer group. Both IDs must be 1 to 1,024
// bytes of UTF-8.
//
// It blocks until it has read the group's history and read back its own join, or until ctx is done.
// That normally takes a few round trips and some megabytes. It takes longer in two cases, and log lines
// explain both:
//   - A new or stopped group reads what other groups have written to its partition of the coordination
//     topic, unless a worker has indexed that. Each busy worker adds about 100 MB a week. See [WithTopic].
//   - It can wait for 30 s, the longest lease, if retention has deleted the start of the coordination
//     topic, no snapshot is left and no member is running.
//
// It returns [ErrTerminated] after Terminate, and [ErrUpgradeNeeded] if a member writes a newer
// protocol version.
func (c *KafkaCluster) NewMarshalerContext(ctx context.Context, clientID, groupID string) (*Marshaler, error) {
	c.mustBeReal()
	if ctx == nil {
		return nil, ErrNilContext
	}
	if err := errors.Join(checkName("client id", clientID), checkName("group id", groupID)); err != nil {
		return nil, err
	}
	if c.settings.observes {
		return nil, errors.New("marshal: a cluster dialed with WithAllGroups only observes; dial without it to join a group")
	}
	m := newMarshaler(c, clientID, groupID)
	m.forwarder = run.ForwarderOf(ctx)
	c.mu.Lock()
	if c.closing {
		c.mu.Unlock()
		return nil, ErrTerminated
	}
	c.marshalers[m] = struct{}{}
	m.group = groupOf(c.follower.Acquire(groupID))
	c.mu.Unlock()
	c.client.PrepareCoordinator(groupID)
	if err := m.join(ctx); err != nil {
		short, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		return nil, errors.Join(fmt.Errorf("marshal: joining group %s: %w", lease.Printable(groupID), err), m.Close(short))
	}
	return m, nil
}

// Log reads a group's records from the start of the coordination topic and yields each with its effects
// and violations. If group is empty, it reads all groups, one shard after another. Each shard is read
// to the end that it has when its reading begins. Log writes nothing.
//
// A truncated shard is read twice, first to find the record from which the state can be rebuilt. Memory
// use depends on the state of one shard's groups, not on the length of the topic.
//
// An error ends the sequence. It means that ctx is done, that the topic was unreadable for 10 s, or
// that it was truncated or re-created meanwhile. After Terminate the error is [ErrTerminated].
//
// Log can also read a copy of a coordination topic that preserves its offsets. Name the copy with
// [WithTopic].
func (c *KafkaCluster) Log(ctx context.Context, group string) iter.Seq2[LogRecord, error] {
	c.mustBeReal()
	return func(yield func(LogRecord, error) bool) {
		if ctx == nil {
			yield(LogRecord{}, ErrNilContext)
			return
		}
		ctx, release := c.client.Bind(ctx)
		defer release()
		log := inspection.Log{Client: c.client, Topic: c.settings.topic, NewReader: c.newShardReader}
		err := log.Audit(ctx, group, func(a inspection.Audited) bool {
			if a.Skipped != nil {
				return yield(skippedBatch(a.Shard, group, a.Skipped), nil)
			}
			return yield(newLogRecord(a.Shard, a.Message, a.Analysis), nil)
		})
		if err != nil {
			if c.Terminated() {
				err = ErrTerminated
			} else if kafka.Moved(ctx) {
				err = kafka.ErrClusterChanged
			}
			yield(LogRecord{}, fmt.Errorf("marshal: reading %s: %w", c.settings.topic, err))
		}
	}
}

// Terminated reports whether Terminate or Close has been called.
func (c *KafkaCluster) Terminated() bool {
	must(c != nil, zeroCluster)
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.closing
}

// Terminate calls [KafkaCluster.Close] with a timeout of 10 s and logs any error.
func (c *KafkaCluster) Terminate() {
	c.mustBeReal()
	ctx, cancel := context.WithTimeout(context.Background(), callLimit)
	defer cancel()
	if err := c.Close(ctx); err != nil {
		c.logger.LogNow(logrus.WarnLevel, nil, "marshal: terminated without confirmation: "+err.Error())
	}
}

// Close closes every Marshaler (see [Marshaler.Close]) and then the connections. If ctx is done
// first, it still stops everything, and the error says what was not confirmed. A second call waits
// for the first and returns nil.
func (c *KafkaCluster) Close(ctx context.Context) error {
	c.mustBeReal()
	if ctx == nil {
		return ErrNilContext
	}
	if c.hooks.Detach(ctx, c, c.Close) {
		return nil
	}
	c.mu.Lock()
	if c.closing {
		c.mu.Unlock()
		select {
		case <-c.closed:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	c.closing = true
	members := make([]*Marshaler, 0, len(c.marshalers))
	for m := range c.marshalers {
		members = append(members, m)
	}
	c.mu.Unlock()

	errs := make([]error, len(members)+1)
	var wg sync.WaitGroup
	for i, m := range members {
		wg.Go(func() { errs[i] = m.Close(ctx) })
	}
	wg.Wait()
	c.cancel()
	errs[len(members)] = c.client.CloseContext(ctx)
	c.follower.Wait()
	c.logger.Close()
	close(c.closed)
	return errors.Join(errs...)
}

func (c *KafkaCluster) newFollower(topicID lease.TopicID) *follow.Follower {
	return follow.New(c.ctx, follow.Config{
		Client: c.client, Clock: c.clock, Logger: c.logger, Topic: c.settings.topic, TopicID: topicID, Heartbeat: c.settings.heartbeat,
		NewReader: c.newShardReader, NewListener: c.newGroup,
		EnsureTopic: func(ctx context.Context) (kafka.Topic, error) { return c.ensureTopic(ctx, nil) },
		LatestToken: func(ctx context.Context, group string) (int64, error) {
			return groupoffsets.LatestToken(ctx, c.client, group)
		},
	})
}

func (c *KafkaCluster) forget(m *Marshaler) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.marshalers, m)
}

// forgetCluster makes the members start over when the Kafka client moves to another cluster. It ends every
// instance and claim, and drops the offsets that outlast a claim. The client has by then stopped all work
// on the old cluster; see kafka.Client.OnMove.
func (c *KafkaCluster) forgetCluster(notice string) {
	notice += "; all claims are lost, and each group starts again from the offsets that it has there"
	c.logger.Warn(nil, "marshal: "+notice)
	c.follower.ForgetCluster()
	c.mu.Lock()
	members := slices.Collect(maps.Keys(c.marshalers))
	c.mu.Unlock()
	for _, m := range members {
		m.forgetCluster(notice)
	}
}

// newShardReader returns a reader of one partition of the coordination topic, whatever its ID.
func (c *KafkaCluster) newShardReader(shard int32) *coordlog.Reader {
	return coordlog.NewReader(c.client, c.settings.topic, lease.TopicID{}, shard, func(bad *records.Error) {
		c.logger.WarnAtOnce(fmt.Sprint("batch", shard), nil,
			fmt.Sprintf("marshal: %s/%d: skipping a batch that cannot be read: %v", c.settings.topic, shard, bad))
	})
}

// ensureTopic creates or validates the coordination topic. seen is as in kafka.TopicSpec.
func (c *KafkaCluster) ensureTopic(ctx context.Context, seen map[string]kafka.Topic) (kafka.Topic, error) {
	topic, warnings, err := c.client.EnsureTopic(ctx, kafka.TopicSpec{
		Name: c.settings.topic, Partitions: shards, Retention: logRetention, MayCreate: c.settings.createsTopic, Group: c.group, Seen: seen,
	}, func(t kafka.Topic) error { return inspection.CheckExpandable(ctx, len(t.Partitions), c.newShardReader) })
	// Only Dial passes seen. A running worker tries again after an error, so it leaves the warnings
	// to the attempt that succeeds.
	if willRetry := seen == nil && err != nil; willRetry {
		return topic, err
	}
	for _, w := range warnings {
		c.logger.Warn(nil, "marshal: coordination topic "+c.settings.topic+": "+w)
	}
	return topic, err
}

// retryPause returns a jittered delay between two attempts of a request.
func retryPause() time.Duration { return 50*time.Millisecond + rand.N(50*time.Millisecond) }

// retryAfter returns the delay after err. It is longer for a missing ACL, which only an
// administrator can fix.
func retryAfter(err error) time.Duration {
	if kafka.Unauthorized(err) {
		return time.Second + retryPause()
	}
	return retryPause()
}

package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"time"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/kafka-marshal/marshal"
)

// liveModes call a handler until they fail. They start at the end of a topic that has a producer.
var liveModes = map[string]func(context.Context, content, handleFunc) error{
	"marshal-channel": liveChannel, "marshal-batches": liveBatches, "marshal-run": liveRun,
	"franz-group": liveFranz, "franz-pool": liveFranzPool, untrackedMode: liveFranz,
	"sarama-group": liveSarama, "kafkago-reader": liveKafkago, "floor": floor,
}

// untrackedMode is a franz-go group whose pool marks no records. It autocommits what it has polled, so
// a crash can lose messages.
const untrackedMode = "franz-untracked"

// pooled returns a function that has one of n goroutines call work, or work itself if n is 0.
func pooled[T any](n int, work func(T)) func(T) {
	if n == 0 {
		return work
	}
	queue := make(chan T, n)
	for range n {
		go func() {
			for m := range queue {
				work(m)
			}
		}()
	}
	return func(m T) { queue <- m }
}

// startOffset returns the start of c as a ListOffsets timestamp, which the peers accept.
func (c content) startOffset() int64 {
	if c.Rate > 0 {
		return sarama.OffsetNewest
	}
	return sarama.OffsetOldest
}

func openLive(c content) (*marshal.Consumer, error) {
	var options []marshal.Option
	if c.Secure {
		trust, err := trustBroker()
		if err != nil {
			return nil, err
		}
		config := sarama.NewConfig()
		config.Net.TLS.Enable, config.Net.TLS.Config = true, trust
		config.Net.SASL.Enable, config.Net.SASL.User, config.Net.SASL.Password = true, saslUser, saslPassword
		config.Net.Proxy.Enable, config.Net.Proxy.Dialer = true, linkDialer{}
		options = append(options, marshal.WithSaramaConfig(config))
	}
	start := marshal.StartEarliest
	if c.Rate > 0 {
		start = marshal.StartLatest
	}
	_, consumer, err := openWith(marshal.ConsumerOptions{StartOffset: start}, options...)
	return consumer, err
}

func liveChannel(_ context.Context, c content, handle handleFunc) error {
	consumer, err := openLive(c)
	if err != nil {
		return err
	}
	failed := make(chan error)
	for range max(c.Workers, 1) {
		go func() {
			for m := range consumer.ConsumeChannel() {
				handle(m.Value, m.Partition, m.Offset)
				if err := consumer.Commit(m); err != nil {
					failed <- err
				}
			}
		}()
	}
	return <-failed
}

func liveBatches(ctx context.Context, c content, handle handleFunc) error {
	consumer, err := openLive(c)
	if err != nil {
		return err
	}
	for b, err := range consumer.Batches(ctx) {
		if err != nil {
			return err
		}
		for i := range b.Messages {
			m := &b.Messages[i]
			handle(m.Value, m.Partition, m.Offset)
		}
		if err := b.Commit(); err != nil {
			return err
		}
	}
	return ctx.Err()
}

func liveRun(ctx context.Context, c content, handle handleFunc) error {
	consumer, err := openLive(c)
	if err != nil {
		return err
	}
	return consumer.Run(ctx, func(_ context.Context, m *marshal.Message) error {
		handle(m.Value, m.Partition, m.Offset)
		return nil
	}, marshal.RunOptions{Concurrency: cmp.Or(c.Workers, concurrency(c.Delay))})
}

// liveFranz marks records only if it has a pool, where autocommit would commit unhandled ones.
// In untrackedMode it never does.
func liveFranz(ctx context.Context, c content, handle handleFunc) error {
	options := []kgo.Opt{
		kgo.SeedBrokers(addresses()...), kgo.ConsumeTopics(*topic), kgo.ConsumerGroup(group), kgo.AutoCommitInterval(time.Second),
		kgo.ConsumeResetOffset(kgo.NewOffset().At(c.startOffset())),
	}
	marks := c.Workers > 0 && *mode != untrackedMode
	if marks {
		options = append(options, kgo.AutoCommitMarks())
	}
	if c.Secure {
		trust, err := trustBroker()
		if err != nil {
			return err
		}
		options = append(options, kgo.SASL(plain.Auth{User: saslUser, Pass: saslPassword}.AsMechanism()),
			kgo.Dialer(func(ctx context.Context, network, _ string) (net.Conn, error) {
				return (&tls.Dialer{Config: trust}).DialContext(ctx, network, *link)
			}))
	}
	cl, err := kgo.NewClient(options...)
	if err != nil {
		return err
	}
	work := pooled(c.Workers, func(r *kgo.Record) {
		handle(r.Value, r.Partition, r.Offset)
		if marks {
			cl.MarkCommitRecords(r)
		}
	})
	for {
		fetches := cl.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		fetches.EachRecord(work)
	}
}

func liveFranzPool(ctx context.Context, c content, handle handleFunc) error {
	return feedKeyedPool(ctx, c.startOffset(), func(r *kgo.Record) { handle(r.Value, r.Partition, r.Offset) })
}

func liveSarama(ctx context.Context, c content, handle handleFunc) error {
	config := sarama.NewConfig()
	config.Version = sarama.MaxVersion
	config.Consumer.Offsets.Initial = c.startOffset()
	g, err := sarama.NewConsumerGroup(addresses(), group, config)
	if err != nil {
		return err
	}
	return g.Consume(ctx, []string{*topic}, &saramaHandler{workers: c.Workers, handle: handle})
}

type saramaHandler struct {
	workers int
	handle  handleFunc
	work    func(*sarama.ConsumerMessage)
}

func (h *saramaHandler) Setup(session sarama.ConsumerGroupSession) error {
	h.work = pooled(h.workers, func(m *sarama.ConsumerMessage) {
		h.handle(m.Value, m.Partition, m.Offset)
		session.MarkMessage(m, "")
	})
	return nil
}

func (*saramaHandler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (h *saramaHandler) ConsumeClaim(_ sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for m := range claim.Messages() {
		h.work(m)
	}
	return nil
}

func liveKafkago(ctx context.Context, c content, handle handleFunc) error {
	r := kafkagoGroup(c.startOffset())
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	work := pooled(c.Workers, func(m kafka.Message) {
		handle(m.Value, int32(m.Partition), m.Offset)
		if err := r.CommitMessages(ctx, m); err != nil {
			fail(err)
		}
	})
	for ctx.Err() == nil {
		if m, err := r.FetchMessage(ctx); err != nil {
			fail(err)
		} else {
			work(m)
		}
	}
	return context.Cause(ctx)
}

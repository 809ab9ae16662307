package main

import (
	"context"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal"
)

func marshalOnce(ctx context.Context, s *keyedSink) error {
	return marshalCopy(ctx, s, marshal.ConsumerOptions{ExactlyOnce: true})
}

func marshalEmit(ctx context.Context, s *keyedSink) error {
	return marshalCopy(ctx, s, marshal.ConsumerOptions{})
}

func marshalZstd(ctx context.Context, s *keyedSink) error {
	config := sarama.NewConfig()
	config.Producer.Compression = sarama.CompressionZSTD
	return marshalCopy(ctx, s, marshal.ConsumerOptions{}, marshal.WithSaramaConfig(config))
}

func marshalCopy(ctx context.Context, s *keyedSink, consumer marshal.ConsumerOptions, options ...marshal.Option) error {
	if *link != "" {
		config := sarama.NewConfig()
		config.Net.Proxy.Enable, config.Net.Proxy.Dialer = true, &traffic
		options = append(options, marshal.WithSaramaConfig(config))
		consumer.DrainTimeout = time.Minute // the outputs that remain after the last call can take seconds
	}
	m, c, err := openWith(consumer, options...)
	if err != nil {
		return err
	}
	defer m.Terminate()
	var run marshal.RunOptions
	if *delay > 0 {
		run.Concurrency = 256
	}
	out := outputTopic(*topic)
	return c.Run(ctx, func(_ context.Context, m *marshal.Message) error {
		s.handle(m.Key, m.Partition, m.Offset)
		return m.Emit(marshal.Output{Topic: out, Key: m.Key, Value: m.Value})
	}, run)
}

package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// fill creates a topic and writes its messages. It builds the record batches itself instead of using a
// producer, so that they are exactly as c specifies in every run.
func fill(ctx context.Context, c content) error { return fillCounting(ctx, c, new(atomic.Int64)) }

// fillCounting is fill, and adds the size of the record batches to stored.
func fillCounting(ctx context.Context, c content, stored *atomic.Int64) error {
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(kmsg.NewPtrProduceRequest().Key(), 9) // later versions identify topics by ID
	cl, err := kgo.NewClient(kgo.SeedBrokers(addresses()...), kgo.MaxVersions(versions))
	if err != nil {
		return err
	}
	defer cl.Close()
	create := kmsg.NewPtrCreateTopicsRequest()
	create.TimeoutMillis = 10_000
	t := kmsg.NewCreateTopicsRequestTopic()
	t.Topic, t.NumPartitions, t.ReplicationFactor = c.topic(), c.partitions(), 1
	forever := kmsg.NewCreateTopicsRequestTopicConfig()
	forever.Name, forever.Value = "retention.ms", new("-1") // the records have a fixed, old timestamp
	t.Configs = append(t.Configs, forever)
	create.Topics = append(create.Topics, t)
	response, err := create.RequestWith(ctx, cl)
	if err != nil {
		return err
	}
	if err := kerr.ErrorForCode(response.Topics[0].ErrorCode); err != nil {
		return fmt.Errorf("create topic %s: %w", c.topic(), err)
	}
	if err := fillPartitions(ctx, cl, c, stored); err != nil {
		return errors.Join(fmt.Errorf("fill %s: %w", c.topic(), err), remove(c))
	}
	return nil
}

func fillPartitions(ctx context.Context, cl *kgo.Client, c content, stored *atomic.Int64) error {
	var filling sync.WaitGroup
	errs := make(chan error, c.partitions())
	free := make(chan struct{}, runtime.GOMAXPROCS(0))
	for p := range c.partitions() {
		filling.Go(func() {
			free <- struct{}{}
			errs <- fillPartition(ctx, cl, c, p, stored)
			<-free
		})
	}
	filling.Wait()
	close(errs)
	var all error
	for err := range errs {
		all = errors.Join(all, err)
	}
	return all
}

func fillPartition(ctx context.Context, cl *kgo.Client, c content, partition int32, stored *atomic.Int64) error {
	codec, err := kgo.DefaultCompressor(map[string]kgo.CompressionCodec{
		"none": kgo.NoCompression(), "lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(), "snappy": kgo.SnappyCompression(), "gzip": kgo.GzipCompression(),
	}[c.Codec])
	if err != nil {
		return err
	}
	w := newWriter(c, partition)
	to := partitionLeader{client: cl, topic: c.topic(), partition: partition}
	var records []byte
	var n int32
	for w.left > 0 {
		records, n = w.batch(records[:0])
		b := kmsg.RecordBatch{PartitionLeaderEpoch: -1, Magic: 2, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1,
			FirstTimestamp: writtenAt, MaxTimestamp: writtenAt, NumRecords: n, LastOffsetDelta: n - 1, Records: records}
		if codec != nil {
			squeezed, kind := codec.Compress(new(bytes.Buffer), records)
			b.Records, b.Attributes = squeezed, int16(kind)
		}
		batch := seal(b.AppendTo(nil))
		if err := to.send(ctx, batch); err != nil {
			return err
		}
		stored.Add(int64(len(batch)))
	}
	return nil
}

// seal fills in the length and the checksum of a batch.
func seal(b []byte) []byte {
	const lengthAt, crcAt, attributesAt = 8, 17, 21
	binary.BigEndian.PutUint32(b[lengthAt:], uint32(len(b)-lengthAt-4))
	binary.BigEndian.PutUint32(b[crcAt:], crc32.Checksum(b[attributesAt:], crc32.MakeTable(crc32.Castagnoli)))
	return b
}

// partitionLeader writes to the leader of a partition.
type partitionLeader struct {
	client    *kgo.Client
	topic     string
	partition int32
	broker    *kgo.Broker // nil until the leader is known
}

// find looks the leader up.
func (l *partitionLeader) find(ctx context.Context) error {
	r := kmsg.NewPtrMetadataRequest()
	r.Topics = []kmsg.MetadataRequestTopic{{Topic: &l.topic}}
	response, err := r.RequestWith(ctx, l.client)
	if err != nil {
		return err
	}
	for _, p := range response.Topics[0].Partitions {
		if p.Partition == l.partition && p.Leader >= 0 {
			l.broker = l.client.Broker(int(p.Leader))
			return nil
		}
	}
	return kerr.LeaderNotAvailable
}

func (l *partitionLeader) produce(ctx context.Context, r *kmsg.ProduceRequest) error {
	if l.broker == nil {
		if err := l.find(ctx); err != nil {
			return err
		}
	}
	response, err := r.RequestWith(ctx, l.broker)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode)
}

// send writes a batch. It retries while the leader of a new topic is not ready.
func (l *partitionLeader) send(ctx context.Context, batch []byte) error {
	p := kmsg.NewProduceRequestTopicPartition()
	p.Partition, p.Records = l.partition, batch
	t := kmsg.NewProduceRequestTopic()
	t.Topic, t.Partitions = l.topic, append(t.Partitions, p)
	r := kmsg.NewPtrProduceRequest()
	r.Acks, r.TimeoutMillis = -1, 30_000
	r.Topics = append(r.Topics, t)
	again := time.NewTicker(50 * time.Millisecond)
	defer again.Stop()
	for range 200 {
		if err := l.produce(ctx, r); !kerr.IsRetriable(err) {
			return err
		}
		l.broker = nil
		select {
		case <-again.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return fmt.Errorf("nobody leads partition %d", l.partition)
}

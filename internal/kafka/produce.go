package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Message is a record for Append.
type Message struct{ Key, Value []byte }

// Producer appends to one partition with acks=all. Only one Append may run at a time.
type Producer struct {
	c         *Client
	stay      *stay
	topic     string
	partition int32
	refresh   bool // refresh metadata before the next try

	ctx    context.Context // ends when the producer or the client is closed
	cancel context.CancelFunc
}

// slowUplink, in bytes per second, gives a large append more time before it is overdue.
const slowUplink = 256 << 10

// NewProducer returns a producer for the cluster in use. It does not connect.
func (c *Client) NewProducer(topic string, partition int32) *Producer {
	p := &Producer{c: c, stay: c.stay.Load(), topic: topic, partition: partition}
	p.ctx, p.cancel = context.WithCancel(c.ctx)
	return p
}

// Append writes the messages as one batch and returns the offset of the first. It does not retry
// after an error, but it repeats an overdue request, so the batch may be written more than once.
// After an error the batch may have been written, unless the error is Refused.
func (p *Producer) Append(ctx context.Context, ms []Message) (first int64, err error) {
	if len(ms) == 0 {
		return -1, refused{fmt.Errorf("append to %s/%d: no messages", p.topic, p.partition)}
	}
	if p.ctx.Err() != nil {
		return -1, refused{ErrClosed}
	}
	ctx, release := p.stay.hold(ctx)
	defer release()
	ctx, cancel := context.WithTimeout(ctx, p.c.RequestTimeout())
	defer cancel()
	stop := context.AfterFunc(p.ctx, cancel)
	defer stop()
	first, err = p.append(ctx, ms)
	if err == nil {
		return first, nil
	}
	p.refresh = p.refresh || StaleMetadata(err)
	sent := !Refused(err)
	if p.ctx.Err() != nil {
		err = ErrClosed
	}
	err = p.c.endedOr(ctx, fmt.Errorf("append to %s/%d: %w", p.topic, p.partition, err))
	if !sent && !Refused(err) {
		err = refused{err}
	}
	return -1, err
}

// append sends the request. Its error is Refused if the batch was certainly not written.
func (p *Producer) append(ctx context.Context, ms []Message) (int64, error) {
	addr, err := p.leaderAddress(ctx)
	if err != nil {
		return -1, refused{err}
	}
	req := kmsg.NewPtrProduceRequest()
	req.Acks = -1
	req.TimeoutMillis = int32(p.c.set.readTimeout.Milliseconds())
	rt, rp := kmsg.NewProduceRequestTopic(), kmsg.NewProduceRequestTopicPartition()
	rt.Topic, rp.Partition = p.topic, p.partition
	rp.Records = recordBatch(ms, time.Now())
	rt.Partitions = append(rt.Partitions, rp)
	req.Topics = append(req.Topics, rt)
	r := &request{
		msg: req, lo: 3, hi: 12, wait: time.Duration(len(rp.Records)) * time.Second / slowUplink,
		urgent:   true, // a lease depends on it
		obsolete: func() bool { return p.c.leaderMoved(topicPartition{p.topic, p.partition}, addr) },
	}
	first := int64(-1)
	resp, err := p.c.sendTo(ctx, addr, r)
	if err == nil {
		first, err = p.read(resp.(*kmsg.ProduceResponse))
	}
	if refusal, ok := errors.AsType[refused](err); ok && r.repeated {
		err = refusal.error // the other attempt may have been written
	}
	return first, err
}

func (p *Producer) read(r *kmsg.ProduceResponse) (int64, error) {
	for _, b := range r.Brokers {
		p.c.updateAddress(b.NodeID, b.Host, b.Port)
	}
	for _, t := range r.Topics {
		for _, rp := range t.Partitions {
			if t.Topic != p.topic || rp.Partition != p.partition {
				continue
			}
			if err := brokerError(rp.ErrorCode, rp.ErrorMessage); err != nil {
				p.c.updateLeader(p.topic, p.partition, rp.CurrentLeader.LeaderID, rp.CurrentLeader.LeaderEpoch)
				if errorClasses[rp.ErrorCode].notWritten {
					err = refused{err}
				}
				return -1, withACLHint(err, "Write", "topic", p.topic)
			}
			return rp.BaseOffset, nil
		}
	}
	return -1, ErrIncomplete
}

func (p *Producer) leaderAddress(ctx context.Context) (string, error) {
	leader, ok := p.c.Leader(p.topic, p.partition)
	if !ok || p.refresh {
		ts, err := p.c.Topics(ctx, p.topic)
		if err = cmp.Or(err, ts[p.topic].Err); err != nil {
			return "", err
		}
		if leader, ok = p.c.Leader(p.topic, p.partition); !ok {
			return "", ErrNotLeader
		}
	}
	addr, ok := p.c.address(leader.Leader)
	if !ok {
		return "", ErrUnknownBroker
	}
	p.refresh = false
	return addr, nil
}

// Close makes a running Append, and all later ones, fail with ErrClosed.
func (p *Producer) Close() error {
	p.cancel()
	return nil
}

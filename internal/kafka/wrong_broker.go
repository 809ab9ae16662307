package kafka

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A stale DNS record or a reused IP address can lead a connection to another broker of the same
// cluster. Brokers do not tell a client who they are, so the only sign is that the broker keeps
// refusing requests that metadata says are meant for it. Such a connection is replaced.

const (
	// minRefusals is the number of refusals in a row before a connection is replaced.
	minRefusals = 3
	// Refusals must last for IOLimit at first. That doubles up to maxRefusalPatience while new
	// connections do not help, as when a partition is offline.
	maxRefusalPatience = 30 * time.Second
)

// refusals counts the refusals in a row that one connection received for one subject.
type refusals struct {
	since time.Time
	count int
}

// meansWrongBroker reports whether an error code is one that the wrong broker would return.
func meansWrongBroker(code int16) bool {
	const unknownTopicID = 100
	switch sarama.KError(code) {
	case sarama.ErrNotLeaderForPartition, sarama.ErrReplicaNotAvailable, sarama.ErrUnknownTopicOrPartition, unknownTopicID,
		sarama.ErrNotCoordinatorForConsumer, sarama.ErrNotController:
		return true
	}
	return false
}

// WithWrongBrokerHint adds a likely cause to an error that has lasted, if the broker denied being the
// leader or the coordinator.
func WithWrongBrokerHint(err error) error {
	denied := errors.Is(err, sarama.ErrNotLeaderForPartition) || errors.Is(err, sarama.ErrNotCoordinatorForConsumer)
	if !denied || errors.Is(err, errWrongBroker) {
		return err
	}
	return fmt.Errorf("%w; %w", err, errWrongBroker)
}

var errWrongBroker = errors.New("if the cluster is healthy, all brokers' addresses may lead to one broker, " +
	"as with kubectl port-forward or a load balancer; each needs an address of its own")

// recordResult records whether the broker refused a request about subject. It sets n.suspect if that
// has gone on for too long.
func (n *conn) recordResult(subject topicPartition, refused bool) {
	if !refused {
		delete(n.refusals, subject)
		return
	}
	r, ok := n.refusals[subject]
	if !ok {
		r.since = time.Now()
	}
	r.count++
	if n.refusals == nil {
		n.refusals = map[topicPartition]refusals{}
	}
	n.refusals[subject] = r
	if r.count >= minRefusals && time.Since(r.since) >= n.refusalPatience {
		n.suspect, n.refusals = true, nil
		n.pool.distrust(n)
	}
}

// recordRefusals is recordResult for a response other than Fetch. The subject is the kind of request.
func (n *conn) recordRefusals(resp kmsg.Response) {
	refused := false
	forEachErrorCode(resp, func(code int16) { refused = refused || meansWrongBroker(code) })
	n.recordResult(topicPartition{partition: int32(resp.Key())}, refused)
}

// forEachErrorCode visits the error codes of the responses that only a certain broker can give.
func forEachErrorCode(resp kmsg.Response, visit func(code int16)) {
	switch r := resp.(type) {
	case *kmsg.ProduceResponse:
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				visit(p.ErrorCode)
			}
		}
	case *kmsg.ListOffsetsResponse:
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				visit(p.ErrorCode)
			}
		}
	case *kmsg.OffsetForLeaderEpochResponse:
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				visit(p.ErrorCode)
			}
		}
	case *kmsg.OffsetCommitResponse:
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				visit(p.ErrorCode)
			}
		}
	default:
		forEachTopLevelErrorCode(resp, visit)
	}
}

// forEachTopLevelErrorCode is forEachErrorCode for responses that refuse a whole group or topic.
func forEachTopLevelErrorCode(resp kmsg.Response, visit func(code int16)) {
	switch r := resp.(type) {
	case *kmsg.OffsetFetchResponse:
		visit(r.ErrorCode)
		for _, g := range r.Groups {
			visit(g.ErrorCode)
		}
	case *kmsg.InitProducerIDResponse:
		visit(r.ErrorCode)
	case *kmsg.DescribeGroupsResponse:
		for _, g := range r.Groups {
			visit(g.ErrorCode)
		}
	case *kmsg.ConsumerGroupDescribeResponse:
		for _, g := range r.Groups {
			visit(g.ErrorCode)
		}
	case *kmsg.CreateTopicsResponse:
		for _, t := range r.Topics {
			visit(t.ErrorCode)
		}
	case *kmsg.CreatePartitionsResponse:
		for _, t := range r.Topics {
			visit(t.ErrorCode)
		}
	}
}

// distrust closes the idle connections, which may lead to the same broker as suspect does, and gives
// the next ones longer before they become suspect too.
func (p *pool) distrust(suspect *conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, n := range p.idle {
		n.close()
	}
	p.idle = nil
	p.distrustedAt, p.refusalPatience = time.Now(), min(2*suspect.refusalPatience, maxRefusalPatience)
}

// nextRefusalPatience returns how long a new connection may be refused. It requires p.mu.
func (p *pool) nextRefusalPatience() time.Duration {
	if time.Since(p.distrustedAt) > maxRefusalPatience {
		return IOLimit
	}
	return p.refusalPatience
}

// replaceSuspect moves f to another connection, with a new fetch session, if its own is suspect or the
// metadata has named another address for the broker. If none can be had soon, f keeps its connection,
// which may still serve some partitions. No response may be due.
func (f *FetchConn) replaceSuspect() {
	if addr, known := f.c.address(f.broker); known && addr != f.addr {
		f.addr = addr
	} else if !f.conn.suspect {
		return
	}
	f.conn.suspect = false
	ctx, cancel := context.WithTimeout(f.ctx, IOLimit+f.c.SlowestDial())
	defer cancel()
	n, err := f.c.pool(f.addr).acquire(ctx, need{dedicated: true, aliveSince: time.Now().Add(-maxFetchIdle)})
	if err != nil {
		f.conn.refusalPatience = min(2*f.conn.refusalPatience, maxRefusalPatience)
		return
	}
	f.conn.pool.endSession(f.session.id)
	f.switchTo(n)
	f.session = session{}
}

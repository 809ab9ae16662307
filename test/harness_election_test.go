package test

import (
	"encoding/binary"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// electionEnv is a cluster of three brokers with a topic t, all of whose partitions have the same leader.
//
// The embedded broker can neither truncate a log nor check a leader epoch, so electionEnv keeps the logs of t and
// serves them itself. It has fetch sessions, and redirects a client that states its rack to a follower.
type electionEnv struct {
	*testEnv
	logger  marshal.Option
	logs    *testenv.Logs
	topicID [16]byte
	ended   chan struct{} // closed when the test ends

	mu         sync.Mutex
	leader     int32 // -1 while there is none
	epoch      int32
	partitions []*partitionLog
	produced   int           // counts messages, and so numbers them
	changed    chan struct{} // closed and replaced to end the long polls
	sessions   []fetchSession
	served     servedCounts
}

// servedCounts counts what the brokers have sent.
type servedCounts struct {
	byLeader, byFollower int // records
	followerErrors       int // responses in which a follower rejects an offset or its epoch
}

// partitionLog is the log of one partition.
type partitionLog struct {
	start   int64
	records []loggedRecord // by offset, including the deleted ones
	rewind  rewindAdvice   // the latest; zero if there is none
}

// rewindAdvice is a response in which the leader of an epoch tells a client to go back to an offset.
type rewindAdvice struct {
	epoch int32
	to    int64
}

type loggedRecord struct {
	epoch  int32
	number int // unique among all messages, and the message's value
}

// fetchSession holds the partitions of a session, by number.
type fetchSession map[int32]*sessionPartition

type sessionPartition struct {
	asked kmsg.FetchRequestTopicPartition
	end   int64 // as last reported, or -1
}

const (
	rackBroker     = 2       // the follower in the clients' rack; brokers 0 and 1 lead in turn
	firstSessionID = 1 << 30 // above the IDs of the embedded broker's own sessions
	batchRecords   = 10      // the most records in a batch
)

// newElectionEnv returns a cluster in which t has one partition with 100 messages of epoch 0.
func newElectionEnv(t *testing.T) *electionEnv {
	e := newEmptyElectionEnv(t, 1)
	e.produce(0, 100)
	return e
}

func newEmptyElectionEnv(t *testing.T, partitions int32) *electionEnv {
	e := &electionEnv{testEnv: newEnvWith(t, testutil.WithBrokers(3)), ended: make(chan struct{}), changed: make(chan struct{})}
	t.Cleanup(func() {
		close(e.ended)
		synctest.Wait() // kfake deadlocks if it is closed while two requests are still in SleepControl
	})
	logger, logs := testenv.CaptureLogs(t)
	e.logger, e.logs = marshal.WithLogger(logger), logs
	require.NoError(t, e.CreateTopic("t", partitions, nil))
	for range partitions {
		e.partitions = append(e.partitions, &partitionLog{})
	}
	k := e.Kfake()
	e.topicID = k.TopicInfo("t").TopicID
	for key, serve := range map[kmsg.Key]func(kmsg.Request) kmsg.Response{
		kmsg.Fetch: e.serveFetch, kmsg.ListOffsets: e.serveOffsets, kmsg.OffsetForLeaderEpoch: e.serveEpochEnds,
	} {
		k.ControlKey(int16(key), func(r kmsg.Request) (kmsg.Response, error, bool) {
			k.KeepControl()
			resp := serve(r)
			return resp, nil, resp != nil
		})
	}
	e.OnResponse(e.correctMetadata)
	return e
}

// change runs f under the lock, and then ends the long polls.
func (e *electionEnv) change(f func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	f()
	close(e.changed)
	e.changed = make(chan struct{})
}

// produce appends n messages to a partition.
func (e *electionEnv) produce(partition int32, n int) {
	e.change(func() {
		l := e.partitions[partition]
		for range n {
			l.records = append(l.records, loggedRecord{epoch: e.epoch, number: e.produced})
			e.produced++
		}
	})
}

// deleteRecords empties every partition, as retention does.
func (e *electionEnv) deleteRecords() {
	e.change(func() {
		for _, l := range e.partitions {
			l.start = l.end()
		}
	})
}

// loseLeader leaves the partitions without a leader until the next election.
func (e *electionEnv) loseLeader() { e.change(func() { e.leader = -1 }) }

// elect makes the other broker the leader. It has only the records below end.
func (e *electionEnv) elect(end int64) { e.electWith(func(*partitionLog) int64 { return end }) }

// electCleanly makes the other broker the leader. It has all records.
func (e *electionEnv) electCleanly() { e.electWith((*partitionLog).end) }

// electWith is like elect, with an end for each partition.
func (e *electionEnv) electWith(end func(*partitionLog) int64) {
	e.change(func() {
		e.epoch++
		e.leader = e.epoch % 2
		for _, l := range e.partitions {
			l.records = l.records[:min(end(l), l.end())]
		}
	})
}

// counts returns what the brokers have sent so far.
func (e *electionEnv) counts() servedCounts {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.served
}

func (l *partitionLog) end() int64 { return int64(len(l.records)) }

// epochEnd returns the latest epoch up to the given one that a replica knows, and where it ends. The replica
// knows the epochs of its records, and a leader also its own. Both results are -1 for an epoch above latest.
func (l *partitionLog) epochEnd(epoch, latest int32) (known int32, end int64) {
	switch {
	case epoch > latest:
		return -1, -1
	case epoch == latest:
		return epoch, l.end()
	}
	for known, end = epoch, l.start; end < l.end() && l.records[end].epoch <= epoch; end++ {
		known = l.records[end].epoch
	}
	return known, end
}

// lastEpoch returns the epoch of the newest record, even if that is deleted, or -1 if there never was one.
func (l *partitionLog) lastEpoch() int32 {
	if l.end() == 0 {
		return -1
	}
	return l.records[l.end()-1].epoch
}

// read returns the record batches from an offset that fit in maxBytes, and at least one if maxBytes is positive.
// It also counts their records.
func (l *partitionLog) read(from int64, maxBytes int32) (batches []byte, n int) {
	for maxBytes > 0 && from < l.end() {
		now := time.Now().UnixMilli()
		b := kmsg.RecordBatch{
			FirstOffset: from, PartitionLeaderEpoch: l.records[from].epoch, Magic: 2, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1,
			FirstTimestamp: now, MaxTimestamp: now,
		}
		for ; from < l.end() && l.records[from].epoch == b.PartitionLeaderEpoch && b.NumRecords < batchRecords; from++ {
			number := l.records[from].number
			r := kmsg.Record{OffsetDelta: b.NumRecords, Key: []byte(strconv.Itoa(number % 5)), Value: []byte(strconv.Itoa(number))}
			r.Length = int32(len(r.AppendTo(nil)) - 1) // a length of 0 takes one byte
			b.Records, b.LastOffsetDelta, b.NumRecords = r.AppendTo(b.Records), b.NumRecords, b.NumRecords+1
		}
		encoded := b.AppendTo(nil)
		if n > 0 && len(batches)+len(encoded) > int(maxBytes) {
			break
		}
		binary.BigEndian.PutUint32(encoded[8:], uint32(len(encoded)-12))
		batches, n = append(batches, testenv.FixChecksum(encoded)...), n+int(b.NumRecords)
	}
	return batches, n
}

// correctMetadata gives the partitions of t their leader and epoch.
func (e *electionEnv) correctMetadata(r kmsg.Response) {
	resp, ok := r.(*kmsg.MetadataResponse)
	if !ok {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, topic := range resp.Topics {
		for i := range topic.Partitions {
			if p := &topic.Partitions[i]; topic.Topic != nil && *topic.Topic == "t" {
				p.Leader, p.LeaderEpoch = e.leader, e.epoch
				if e.leader < 0 {
					p.LeaderEpoch, p.ErrorCode = e.epoch+1, kerr.LeaderNotAvailable.Code
				}
			}
		}
	}
}

// leaderError returns the error code for a request that names a leader epoch, or -1 for none. The caller holds e.mu.
func (e *electionEnv) leaderError(mayServe bool, epoch int32) int16 {
	switch {
	case e.leader < 0 || !mayServe:
		return kerr.NotLeaderForPartition.Code
	case epoch > e.epoch:
		return kerr.UnknownLeaderEpoch.Code
	case epoch >= 0 && epoch < e.epoch:
		return kerr.FencedLeaderEpoch.Code
	}
	return 0
}

// serveOffsets responds to a ListOffsets request for t. It returns nil for other topics.
func (e *electionEnv) serveOffsets(r kmsg.Request) kmsg.Response {
	req, broker := r.(*kmsg.ListOffsetsRequest), e.Kfake().CurrentNode()
	if len(req.Topics) != 1 || req.Topics[0].Topic != "t" {
		return nil
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	topic := kmsg.ListOffsetsResponseTopic{Topic: "t"}
	for _, asked := range req.Topics[0].Partitions {
		l, p := e.partitions[asked.Partition], kmsg.NewListOffsetsResponseTopicPartition()
		p.Partition, p.ErrorCode, p.Offset = asked.Partition, e.leaderError(broker == e.leader, asked.CurrentLeaderEpoch), l.start
		if asked.Timestamp == sarama.OffsetNewest {
			p.Offset = l.end()
		}
		topic.Partitions = append(topic.Partitions, p)
	}
	return &kmsg.ListOffsetsResponse{Version: req.Version, Topics: []kmsg.ListOffsetsResponseTopic{topic}}
}

// serveEpochEnds responds to an OffsetForLeaderEpoch request for t. It returns nil for other topics.
func (e *electionEnv) serveEpochEnds(r kmsg.Request) kmsg.Response {
	req, broker := r.(*kmsg.OffsetForLeaderEpochRequest), e.Kfake().CurrentNode()
	if len(req.Topics) != 1 || req.Topics[0].Topic != "t" {
		return nil
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	topic := kmsg.OffsetForLeaderEpochResponseTopic{Topic: "t"}
	for _, asked := range req.Topics[0].Partitions {
		p := kmsg.NewOffsetForLeaderEpochResponseTopicPartition()
		p.Partition, p.ErrorCode = asked.Partition, e.leaderError(broker == e.leader, asked.CurrentLeaderEpoch)
		p.LeaderEpoch, p.EndOffset = e.partitions[asked.Partition].epochEnd(asked.LeaderEpoch, e.epoch)
		topic.Partitions = append(topic.Partitions, p)
	}
	return &kmsg.OffsetForLeaderEpochResponse{Version: req.Version, Topics: []kmsg.OffsetForLeaderEpochResponseTopic{topic}}
}

// serveFetch responds to a Fetch request for t, and waits if there is nothing to report. It returns nil for other topics.
func (e *electionEnv) serveFetch(r kmsg.Request) kmsg.Response {
	req, broker := r.(*kmsg.FetchRequest), e.Kfake().CurrentNode()
	if req.SessionID < firstSessionID && (len(req.Topics) != 1 || req.Topics[0].TopicID != e.topicID) {
		return nil
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	session, id := e.sessionOf(req)
	var parts []kmsg.FetchResponseTopicPartition
	var sent servedCounts
	for deadline := time.Now().Add(time.Duration(req.MaxWaitMillis) * time.Millisecond); ; {
		parts, sent = nil, e.served
		room := req.MaxBytes
		for partition := range int32(len(e.partitions)) {
			if p := session[partition]; p != nil {
				asked := p.asked
				asked.PartitionMaxBytes = min(asked.PartitionMaxBytes, room)
				part := e.fetchPartition(broker, req.Rack, asked, &sent)
				parts, room = append(parts, part), room-int32(len(part.RecordBatches))
			}
		}
		if slices.ContainsFunc(parts, endsPoll) || !time.Now().Before(deadline) || testenv.IsClosed(e.ended) {
			break
		}
		e.awaitChange(deadline)
	}
	e.served = sent
	topic := kmsg.FetchResponseTopic{TopicID: e.topicID}
	for _, part := range parts {
		p := session[part.Partition]
		if req.SessionEpoch <= 0 || endsPoll(part) || part.HighWatermark != p.end {
			topic.Partitions = append(topic.Partitions, part)
		}
		p.end = part.HighWatermark
	}
	resp := &kmsg.FetchResponse{Version: req.Version, SessionID: id}
	if len(topic.Partitions) > 0 {
		resp.Topics = append(resp.Topics, topic)
	}
	return resp
}

// endsPoll reports whether a broker sends this part of a response at once.
func endsPoll(p kmsg.FetchResponseTopicPartition) bool {
	return p.ErrorCode != 0 || len(p.RecordBatches) > 0 || p.PreferredReadReplica >= 0 || p.DivergingEpoch.EndOffset >= 0
}

// awaitChange lets the broker serve other requests until the next change or the deadline. The caller holds e.mu.
func (e *electionEnv) awaitChange(deadline time.Time) {
	changed := e.changed
	e.mu.Unlock()
	defer e.mu.Lock()
	e.Kfake().SleepControl(func() {
		select {
		case <-changed:
		case <-e.ended:
		case <-time.After(time.Until(deadline)):
		}
	})
}

// sessionOf applies a request to its session, which lasts only for this request if the ID is 0. The caller holds e.mu.
func (e *electionEnv) sessionOf(req *kmsg.FetchRequest) (session fetchSession, id int32) {
	switch {
	case req.SessionEpoch > 0:
		session, id = e.sessions[req.SessionID-firstSessionID], req.SessionID
	case req.SessionEpoch == 0:
		session, id = fetchSession{}, firstSessionID+int32(len(e.sessions))
		e.sessions = append(e.sessions, session)
	default:
		session = fetchSession{}
	}
	for _, topic := range req.ForgottenTopics {
		for _, partition := range topic.Partitions {
			delete(session, partition)
		}
	}
	for _, topic := range req.Topics {
		for _, asked := range topic.Partitions {
			if session[asked.Partition] == nil {
				session[asked.Partition] = &sessionPartition{end: -1}
			}
			session[asked.Partition].asked = asked
		}
	}
	return session, id
}

// fetchPartition returns a broker's response for one partition, and adds it to sent. It makes Kafka's checks
// in Kafka's order. The caller holds e.mu.
func (e *electionEnv) fetchPartition(broker int32, rack string, asked kmsg.FetchRequestTopicPartition, sent *servedCounts) kmsg.FetchResponseTopicPartition {
	l, p := e.partitions[asked.Partition], kmsg.NewFetchResponseTopicPartition()
	p.Partition, p.HighWatermark = asked.Partition, -1
	if p.ErrorCode = e.leaderError(true, asked.CurrentLeaderEpoch); p.ErrorCode != 0 {
		return p
	}
	offset, last, leads := asked.FetchOffset, asked.LastFetchedEpoch, broker == e.leader
	inRange, latest := l.start <= offset && offset <= l.end(), e.epoch
	if !leads {
		latest = l.lastEpoch()
	}
	p.HighWatermark, p.LastStableOffset, p.LogStartOffset = l.end(), l.end(), l.start
	switch known, end := l.epochEnd(last, latest); {
	case leads && rack != "" && inRange:
		p.PreferredReadReplica = rackBroker
	case last >= 0 && end >= 0 && offset >= l.start && (known < last || end < offset):
		p.DivergingEpoch.Epoch, p.DivergingEpoch.EndOffset = known, end
		if leads && end < offset {
			l.rewind = rewindAdvice{e.epoch, end}
		}
	case last >= 0 && end < 0, !inRange:
		p.ErrorCode, p.HighWatermark = kerr.OffsetOutOfRange.Code, -1
	default:
		var n int
		if p.RecordBatches, n = l.read(offset, asked.PartitionMaxBytes); leads {
			sent.byLeader += n
		} else {
			sent.byFollower += n
		}
	}
	if !leads && (p.ErrorCode != 0 || p.DivergingEpoch.EndOffset >= 0) {
		sent.followerErrors++
	}
	return p
}

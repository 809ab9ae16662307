package fetch

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/consume/budget"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
)

const (
	shortWait   = 5 * time.Millisecond // the wait of a short poll; see broker
	maxThrottle = time.Minute          // caps the throttle time that a broker asks for

	smallResponse = 64 << 10               // see broker.receive
	renewFor      = 250 * time.Millisecond // how long requests are renewed before all partitions are visited again

	minStagger, maxStagger = 10 * time.Millisecond, 500 * time.Millisecond // see broker.stagger

	// Without a second connection, a long poll delays every partition that is not in it.
	soloWait        = 500 * time.Millisecond // the longest poll then
	soloPartialWait = 50 * time.Millisecond  // and if it leaves a partition out
)

// Fetcher fetches a set of partitions. It decides what to request from which broker on which
// connection, and queues the record batches in their partitions. It is safe for concurrent use.
type Fetcher struct {
	config      Config
	ctx         context.Context
	cancel      context.CancelFunc
	wg          sync.WaitGroup
	refreshes   chan struct{} // wakes watchMetadata
	rejections  chan struct{} // wakes watchOffsets
	questions   chan struct{} // wakes watchElections
	rereads     chan struct{} // has an element for each running Reread
	unknownEnds chan struct{} // wakes watchEnds
	shortages   chan struct{} // wakes watchMemory
	memory      memory

	mu         sync.Mutex
	partitions map[*Partition]struct{}
	brokers    map[int32]*broker
	suspects   map[*Partition]*suspectOffset
	budget     budget.Budget
	topics     map[string]*topic
	line       []budget.Want // reused by pick
	behind     []candidate   // likewise
}

// topic is what the partitions of a topic share. Fetcher.mu guards the embedded Topic.
type topic struct {
	budget.Topic
	partitions atomic.Int64
	used       atomic.Int64 // the current value of Topic.Used
}

// route is where and when a partition is fetched. Fetcher.mu guards it.
type route struct {
	broker  *broker // nil if no leader is known
	leader  int32
	epoch   int32         // the leader epoch
	request *request      // in flight or being queued, or nil
	part    int           // its index in request
	left    int           // the long poll during which short polling stopped; it waits for the next
	retry   time.Duration // the end of the backoff, Mono
	backoff kafka.Backoff
	failing bool // there was no successful fetch since the last failure
	empty   int  // consecutive empty responses below the end of the partition

	account   budget.Account
	perOffset float64 // bytes on the wire for each offset of the last response
	active    bool    // since the last checkSilence, it has received records or waited for its turn
	omitted   bool    // the response to its last request had records, and left it out
	endAsked  bool    // watchEnds has been woken for that reason

	following        following     // the current redirect
	followerFailures int           // since the last successful fetch from a follower
	leaderOnlyUntil  time.Duration // redirects are avoided until then, Mono
}

// broker fetches from one Kafka broker on two connections, because a broker serves one request per
// connection at a time. The first holds the long poll. The second uses short polls for partitions
// that start or regain buffer space meanwhile, until the next long poll includes them. It also takes the
// part of a backlog that does not fit in one request.
type broker struct {
	f                *Fetcher
	id               int32
	partitions       []*Partition
	rotation         [2]int           // rotates the partitions, since only the first gets a batch of any size
	crowded          bool             // the last long poll could not hold all partitions that are behind
	waiting          int              // see setWaiting
	sentAt           [2]time.Duration // of each connection's last request, Mono
	quickest         time.Duration    // of its responses, which is at least a round trip
	latency          time.Duration    // see budget.Request
	polls            int              // counts the long polls
	polling          bool             // a long poll is in flight
	changed          bool             // since the long poll was picked, a partition may have to join or leave it
	shortPollParts   int              // partitions in the current short poll
	shortPollDuring  int              // the value of polls when short polling began
	stale            [2]bool          // the connection must be replaced
	wakeups          [2]chan struct{}
	pausedUntil      time.Duration       // set by throttle and pace, Mono
	throttleLoggedAt time.Duration       // Mono, or 0
	responses        [2]int              // counts each connection's, for silentSince
	conns            [2]*kafka.FetchConn // those in use, or nil
	down             atomic.Bool         // the last attempt on either connection failed

	reserved  [budget.Lanes]atomic.Int64 // by its requests
	backoff   [2]kafka.Backoff           // owned by each connection's goroutine
	postponed [2]atomic.Bool             // the connection will not be open soon
	elections atomic.Int64               // counts the times that it became the leader of a partition
	early     int                        // consecutive responses that came early with nothing; see pace
	warnings  problems.Problems          // rate-limits warnings that do not affect Healthy
}

const (
	longPoll = iota
	shortPoll
)

// New returns a Fetcher that works until ctx ends or Close is called.
func New(ctx context.Context, config Config) *Fetcher {
	config.MaxBytes = min(config.MaxBytes, config.MaxBufferedBytes)
	f := &Fetcher{
		config: config, refreshes: make(chan struct{}, 1), rejections: make(chan struct{}, 1), rereads: make(chan struct{}, maxRereads),
		questions: make(chan struct{}, 1), partitions: map[*Partition]struct{}{}, brokers: map[int32]*broker{}, suspects: map[*Partition]*suspectOffset{},
		unknownEnds: make(chan struct{}, 1), shortages: make(chan struct{}, 1), topics: map[string]*topic{},
	}
	if config.HoldsInWaves {
		f.ExpectWave(int64(config.MaxBufferedBytes))
	}
	f.ctx, f.cancel = context.WithCancel(ctx)
	return f
}

// Start starts the background checks of metadata, rejected offsets, elections, end offsets and memory.
func (f *Fetcher) Start() {
	f.background(f.watchMetadata)
	f.background(f.crossCheckMetadata)
	f.background(f.watchOffsets)
	f.background(f.watchElections)
	f.background(f.watchEnds)
	f.background(f.watchMemory)
}

// background runs work until the Fetcher stops, and starts it again if the client moves to another cluster.
// The Fetcher's user must close all partitions during such a move.
func (f *Fetcher) background(work func(context.Context)) {
	f.wg.Go(func() { f.config.Client.OnEachCluster(f.ctx, work) })
}

func (f *Fetcher) settings() kafka.FetchSettings {
	c := &f.config
	return kafka.FetchSettings{
		MaxWait: c.MaxWait, MinBytes: int32(c.MinBytes), MaxBytes: int32(c.MaxBytes),
		ReadCommitted: c.ReadCommitted, MaxBatchBytes: c.MaxBatchBytes, SplitBatches: true,
	}
}

// reporter returns a function that reports the failure of an attempt that begins now.
func (f *Fetcher) reporter(key, what string, period time.Duration) func(error) {
	began := time.Now()
	return func(err error) {
		f.config.Hooks.Report(Problem{Key: key, Period: period, Began: began, What: what, Err: err})
	}
}

// Add starts fetching p, until p is closed.
func (f *Fetcher) Add(p *Partition) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.ctx.Err() != nil || p.Closed() {
		return
	}
	f.enrol(p)
	p.route.backoff = f.newBackoff()
	f.assign(p)
}

// enrol gives p its part in the budget. The caller holds f.mu.
func (f *Fetcher) enrol(p *Partition) {
	if _, ok := f.partitions[p]; ok {
		return
	}
	f.partitions[p] = struct{}{}
	p.setUnread(true)
	f.memory.sharers.Store(int64(len(f.partitions)))
	t := f.topics[p.topic]
	if t == nil {
		t = new(topic)
		f.topics[p.topic] = t
	}
	t.partitions.Add(1)
	p.siblings.Store(t)
	p.route.account = f.budget.Open(&t.Topic, f.config.Clock.Mono())
}

// Close stops the Fetcher and waits for its goroutines.
func (f *Fetcher) Close() {
	f.mu.Lock() // so that a concurrent Add starts no goroutine after Wait
	f.cancel()
	f.mu.Unlock()
	f.wg.Wait()
}

// remove stops fetching p.
func (f *Fetcher) remove(p *Partition) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, ok := f.partitions[p]; ok {
		delete(f.partitions, p)
		p.setUnread(false)
		f.memory.sharers.Store(int64(len(f.partitions)))
		if f.topics[p.topic].partitions.Add(-1) == 0 {
			delete(f.topics, p.topic)
		}
	}
	f.clearFailures(p)
	f.detach(p)
	f.wakeStarved()
}

// Wake signals that p may be fetched again: it has buffer space, or its owner has reopened.
func (f *Fetcher) Wake(p *Partition) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if b := p.route.broker; b != nil && p.route.request == nil && p.wantsMore() {
		b.wake()
	}
	f.wakeStarved()
}

// reassign looks up all leaders again after a metadata refresh.
func (f *Fetcher) reassign() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for p := range f.partitions {
		f.assign(p)
	}
}

// assign routes p to its leader, or to the follower that the leader chose. The caller holds f.mu.
func (f *Fetcher) assign(p *Partition) {
	leader, ok := f.config.Client.Leader(p.topic, p.id)
	if !ok || leader.Leader < 0 {
		f.detach(p)
		p.route.failing, p.route.leader = true, -1
		f.reportLeaderless(p)
		f.RefreshMetadata()
		return
	}
	if s := &p.route; s.leader != leader.Leader || s.epoch != leader.LeaderEpoch {
		// The backoff and the redirect applied to the previous leader.
		s.leader, s.epoch, s.retry, s.following = leader.Leader, leader.LeaderEpoch, 0, following{}
		s.backoff.Reset()
		f.brokerFor(s.leader).elections.Add(1)
	}
	from := leader.Leader
	if p.route.following.until != 0 {
		from = p.route.following.replica
	}
	if b := p.route.broker; b != nil && b.id == from {
		b.wake()
		return
	}
	f.detach(p)
	b := f.brokerFor(from)
	p.route.broker = b
	b.partitions = append(b.partitions, p)
	b.wake()
}

// brokerFor returns a broker, and starts its connections on first use. The caller holds f.mu.
func (f *Fetcher) brokerFor(id int32) *broker {
	b := f.brokers[id]
	if b == nil {
		b = &broker{f: f, id: id, wakeups: [2]chan struct{}{make(chan struct{}, 1), make(chan struct{}, 1)}}
		f.brokers[id] = b
		f.background(func(ctx context.Context) { b.run(ctx, longPoll) })
		f.background(func(ctx context.Context) { b.run(ctx, shortPoll) })
	}
	return b
}

// Prepare connects to the leaders of topics before a partition needs them.
func (f *Fetcher) Prepare(topics map[string]kafka.Topic) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, t := range topics {
		for _, p := range t.Partitions {
			if p.Leader >= 0 {
				f.brokerFor(p.Leader)
			}
		}
	}
}

// detach removes p from its broker. It abandons the request in flight, so that the next broker need
// not wait for the response. The caller holds f.mu.
func (f *Fetcher) detach(p *Partition) {
	b := p.route.broker
	if b == nil {
		return
	}
	p.route.broker, p.route.request, p.route.left, p.route.empty = nil, nil, 0, 0
	p.route.account.LeaveLine()
	p.mu.Lock()
	p.generation++
	p.mu.Unlock()
	b.changed = true
	b.partitions = slices.DeleteFunc(b.partitions, func(q *Partition) bool { return q == p })
	if len(b.partitions) == 0 {
		b.setWaiting(0)
		b.clearDown()
	}
}

// throttle honours a quota by sending no request for d. Current brokers would not read a request
// until then, which would look like a timeout, and others rely on the client to wait. Throttling is
// not a failure, so it is only logged, once a minute.
func (b *broker) throttle(d time.Duration) {
	if d <= 0 {
		return
	}
	b.f.mu.Lock()
	defer b.f.mu.Unlock()
	f := b.f
	now := f.config.Clock.Mono()
	b.pausedUntil = max(b.pausedUntil, now+min(d, maxThrottle))
	if b.throttleLoggedAt == 0 || now-b.throttleLoggedAt >= problems.RemindEvery {
		b.throttleLoggedAt = now
		f.config.Hooks.Info(fmt.Sprintf("broker %d is throttling fetches for %v; check the quotas of the user and the client.id", b.id, d))
	}
}

// wake makes both connections look for work. The caller holds f.mu.
func (b *broker) wake() {
	b.changed = true
	clock.Notify(b.wakeups[longPoll])
	clock.Notify(b.wakeups[shortPoll])
}

// Partitions returns the number of partitions that have been added and are not closed. It takes no lock.
func (f *Fetcher) Partitions() int { return int(f.memory.sharers.Load()) }

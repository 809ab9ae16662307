package test

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

var (
	electionSeeds = flag.Uint64("election-seeds", 0, "the number of seeds for TestRandomElections")
	firstElection = flag.Uint64("election-first", 1, "the first seed for TestRandomElections")
)

// excuse is one of the cases in which docs/offsets.md says that a truncation goes unnoticed.
type excuse string

const (
	notFetched   excuse = "an offset that was set and not fetched"
	fromSnapshot excuse = "a takeover by a worker that started from a later snapshot"
)

// TestRandomElections plays random sequences of traffic, elections and changes of owner. Every message that is
// in the log at the end must have been handled, unless excuseFor excuses it. Clean elections alone must
// skip nothing and rewind nothing.
func TestRandomElections(t *testing.T) {
	seeds, excused := cmp.Or(*electionSeeds, rounds.Costly(200, 8, 3)), map[excuse]int{}
	for i := range seeds {
		simulateSubtest(t, fmt.Sprint(*firstElection+i), func(t *testing.T) {
			s := newElectionScript(t, *firstElection+i)
			s.play()
			for why := range s.check() {
				excused[why]++
			}
		})
	}
	t.Logf("excused runs of %d: %v", seeds, excused)
}

// electionScript is one run of TestRandomElections. Only handle is safe for concurrent use.
type electionScript struct {
	*electionEnv
	random  *rand.Rand
	options marshal.ConsumerOptions
	useRun  bool
	rack    string
	unclean bool // elections may truncate

	workers    []electionWorker // the oldest first
	started    int
	paused     bool
	leaderless bool
	episodes   []*episode

	handling sync.Mutex
	handled  map[int]bool  // by the message's number
	blocked  chan struct{} // while it is open, one key's messages are not handled; nil if they are
}

// episode is the time until the group is next left to catch up. It holds what may excuse a skip in that time.
type episode struct {
	firstMessage int
	truncations  []truncation
	crashes      []groupOffset // the offsets that Kafka's copy did not have when a worker crashed
}

// truncation is the loss of a partition's offsets [from, to) in an election.
type truncation struct {
	partition    int32
	from, to     int64
	firstMessage int   // the number of the first message after it
	records      int   // the length of the coordination topic at that time
	unfetched    int64 // the offset of a rewind whose leader epoch was not yet stored, or 0
}

// groupOffset is an offset that an owner has reported in the coordination topic.
type groupOffset struct {
	partition int32
	next      int64
	reached   int32 // 1 + its leader epoch, or 0
	record    int   // the index of the record that has it
	base      int   // the index of the last snapshot before that owner joined, or -1
}

func newElectionScript(t *testing.T, seed uint64) *electionScript {
	r := rand.New(rand.NewPCG(seed, 0))
	partitions := []int32{1, 1, 2, 3, 12}[r.IntN(5)] // ten or more get a fetch session
	s := &electionScript{
		electionEnv: newEmptyElectionEnv(t, partitions), random: r, handled: map[int]bool{},
		useRun: r.IntN(2) == 0, rack: []string{"", "", "rack"}[r.IntN(3)], unclean: r.IntN(4) > 0,
	}
	s.options = marshal.ConsumerOptions{
		ClaimEntireTopic: r.IntN(4) == 0, MaxBufferedBytes: int(s.between(4<<10, 1<<20)), DrainTimeout: 500 * time.Millisecond, WatchInterval: time.Second,
	}
	if !s.unclean && r.IntN(2) == 0 {
		s.options.OnOutOfRange = marshal.FailOutOfRange
	}
	t.Logf("%d partitions, Run: %t, rack: %q, unclean: %t, whole topic: %t, buffer: %d",
		partitions, s.useRun, s.rack, s.unclean, s.options.ClaimEntireTopic, s.options.MaxBufferedBytes)
	s.beginEpisode()
	return s
}

// between draws a number whose logarithm is uniform.
func (s *electionScript) between(least, most float64) float64 {
	return least * math.Pow(most/least, s.random.Float64())
}

func (s *electionScript) play() {
	steps := []struct {
		name   string
		weight int
		do     func()
	}{
		{"traffic", 6, s.traffic}, {"block or unblock", 2, s.toggleBlock}, {"pause or resume", 2, s.togglePause},
		{"start", 1, s.startAnother}, {"handover", 3, s.handover}, {"kill", 3, s.kill}, {"restart", 1, s.restart},
		{"restart of the group", 1, s.restartAll}, {"snapshot", 2, s.snapshot}, {"lost leader", 2, s.dropLeader},
		{"clean election", 2, s.cleanElection}, {"election", 4, s.election}, {"catch up", 2, s.catchUp},
	}
	var drawn []int
	for i, step := range steps {
		drawn = append(drawn, slices.Repeat([]int{i}, step.weight)...)
	}
	s.traffic()
	s.startAnother()
	for range 10 + s.random.IntN(15) {
		time.Sleep(time.Duration(s.between(1, 4000) * float64(time.Millisecond)))
		step := steps[drawn[s.random.IntN(len(drawn))]]
		s.t.Logf("%s: %s", time.Now().Format("04:05.000"), step.name)
		step.do()
	}
	s.catchUp()
}

// handle is the workers' handler. While it blocks, the buffers fill, and Run records finished ranges.
func (s *electionScript) handle(ctx context.Context, msg *marshal.Message) error {
	number, err := strconv.Atoi(string(msg.Value))
	assert.NoError(s.t, err)
	s.handling.Lock()
	blocked := s.blocked
	s.handling.Unlock()
	if blocked != nil && string(msg.Key) == "0" {
		select {
		case <-blocked:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	s.handling.Lock()
	defer s.handling.Unlock()
	s.handled[number] = true
	return nil
}

func (s *electionScript) traffic() {
	for partition := range int32(len(s.partitions)) {
		if !s.leaderless && s.random.IntN(4) > 0 {
			s.produce(partition, int(s.between(1, 300)))
		}
	}
}

func (s *electionScript) toggleBlock() {
	s.handling.Lock()
	defer s.handling.Unlock()
	if s.blocked == nil {
		s.blocked = make(chan struct{})
		return
	}
	close(s.blocked)
	s.blocked = nil
}

func (s *electionScript) togglePause() {
	s.paused = !s.paused
	for _, w := range s.workers {
		if s.paused {
			w.consumer.Pause("t")
		} else {
			w.consumer.Resume("t")
		}
	}
}

func (s *electionScript) start(client string) {
	w := s.workerWith(client, s.rack, s.options, s.useRun, s.handle)
	if s.paused {
		w.consumer.Pause("t")
	}
	s.workers = append(s.workers, w)
}

func (s *electionScript) startAnother() {
	s.started++
	s.start(fmt.Sprint("w", s.started))
}

// remove takes a worker out of the list. If there is none, it starts one.
func (s *electionScript) remove() electionWorker {
	if len(s.workers) == 0 {
		s.startAnother()
	}
	i := s.random.IntN(len(s.workers))
	w := s.workers[i]
	s.workers = slices.Delete(s.workers, i, i+1)
	return w
}

func (s *electionScript) handover() {
	w := s.remove()
	s.startAnother()
	time.Sleep(testTTL / 2) // a member gets a handover only after its first heartbeat
	w.Terminate()
}

func (s *electionScript) restart() {
	w := s.remove()
	w.consumer.Terminate(false)
	w.Terminate()
	s.start(w.ClientID())
}

func (s *electionScript) restartAll() {
	for len(s.workers) > 0 {
		s.remove().Terminate()
	}
	s.startAnother()
}

func (s *electionScript) kill() {
	w := s.remove()
	s.Crash(w.Marshaler)
	_ = w.Close(within(s.t, time.Millisecond)) // it cannot reach the brokers
	synctest.Wait()
	e := s.episode()
	for partition, at := range s.latestOffsets() {
		inKafka, _, err := s.Committed(testGroup, "t", partition)
		require.NoError(s.t, err)
		if inKafka != at.next {
			e.crashes = append(e.crashes, at)
		}
	}
}

func (s *electionScript) dropLeader() {
	s.leaderless = true
	s.loseLeader()
}

func (s *electionScript) cleanElection() {
	s.leaderless = false
	s.electCleanly()
}

// election is unclean if the script allows that. Producers continue at once.
func (s *electionScript) election() {
	if !s.unclean {
		s.cleanElection()
		return
	}
	s.leaderless = false
	e, latest, records := s.episode(), s.latestOffsets(), len(s.Records())
	s.electWith(func(l *partitionLog) int64 {
		partition := int32(slices.Index(s.partitions, l))
		end := max(l.start, l.end()-int64(s.between(1, 300)))
		lost := truncation{partition: partition, from: end, to: l.end(), firstMessage: s.produced, records: records}
		if latest[partition].reached-1 < l.rewind.epoch {
			lost.unfetched = l.rewind.to
		}
		e.truncations = append(e.truncations, lost)
		return end
	})
	s.traffic()
}

// catchUp lets the group fetch and record every offset, and ends the episode. Retention may then empty the partitions.
func (s *electionScript) catchUp() {
	if s.leaderless {
		s.cleanElection()
	}
	if s.blocked != nil {
		s.toggleBlock()
	}
	if s.paused {
		s.togglePause()
	}
	if len(s.workers) == 0 {
		s.startAnother()
	}
	time.Sleep(10 * time.Second)
	if s.random.IntN(4) == 0 {
		s.check()
		s.deleteRecords()
	}
	s.beginEpisode()
}

func (s *electionScript) episode() *episode { return s.episodes[len(s.episodes)-1] }

// beginEpisode forgets the rewinds, because the group has had time to fetch their offsets.
func (s *electionScript) beginEpisode() {
	s.episodes = append(s.episodes, &episode{firstMessage: s.produced})
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.partitions {
		l.rewind = rewindAdvice{}
	}
}

// recorded returns all offsets that owners have reported, the oldest first.
func (s *electionScript) recorded() (offsets []groupOffset) {
	snapshot, bases := -1, map[lease.InstanceID]int{}
	for i, value := range s.Records() {
		r := testenv.Decode(value)
		if _, joined := bases[r.Instance]; !joined {
			bases[r.Instance] = snapshot
		}
		note := func(partitions []int32, next []int64, reached []int32) {
			for n, partition := range partitions {
				at := groupOffset{partition: partition, next: next[n], record: i, base: bases[r.Instance]}
				if len(reached) > 0 {
					at.reached = reached[n]
				}
				offsets = append(offsets, at)
			}
		}
		for _, topic := range r.Heartbeat.Topics {
			note(topic.Partitions, topic.Next, topic.Reached)
		}
		for _, key := range r.Release.Keys {
			note(key.Partitions, key.Next, key.Reached)
		}
		if r.Kind == lease.KindSnapshot {
			snapshot = i
		}
	}
	return offsets
}

// latestOffsets returns the last offset that an owner has reported for each partition.
func (s *electionScript) latestOffsets() map[int32]groupOffset {
	latest := map[int32]groupOffset{}
	for _, at := range s.recorded() {
		latest[at.partition] = at
	}
	return latest
}

// excuseFor returns why the group may have skipped a message, or "". The message must have been produced after a
// truncation, at an offset that was lost in it. The group's offset must be above it, and lack its leader epoch.
func (s *electionScript) excuseFor(partition int32, offset int64, number int, recorded []groupOffset) excuse {
	var during *episode
	for _, e := range s.episodes {
		if e.firstMessage <= number {
			during = e
		}
	}
	for _, lost := range during.truncations {
		if lost.partition != partition || number < lost.firstMessage || offset < lost.from || offset >= lost.to {
			continue
		}
		if offset < lost.unfetched {
			return notFetched
		}
		for _, crash := range during.crashes {
			if crash.partition == partition && offset < crash.next && snapshotHides(lost, crash, recorded) {
				return fromSnapshot
			}
		}
	}
	return ""
}

// snapshotHides reports whether the successor after a crash started from a snapshot that is newer than the
// offset, and no leader epoch was stored between that offset and the truncation.
func snapshotHides(lost truncation, crash groupOffset, recorded []groupOffset) bool {
	later := slices.DeleteFunc(slices.Clone(recorded), func(at groupOffset) bool {
		return at.partition != crash.partition || at.record <= crash.record
	})
	return len(later) > 0 && later[0].base > crash.record &&
		!slices.ContainsFunc(later, func(at groupOffset) bool { return at.reached > 0 && at.record < lost.records })
}

// check fails the test for a skip without an excuse, and for a false rewind. It returns the excuses that it needed.
func (s *electionScript) check() map[excuse]bool {
	recorded := s.recorded()
	s.handling.Lock()
	defer s.handling.Unlock()
	needed := map[excuse]bool{}
	for partition, l := range s.partitions {
		var skipped []int
		for offset, r := range l.records {
			if s.handled[r.number] {
				continue
			}
			if why := s.excuseFor(int32(partition), int64(offset), r.number, recorded); why != "" {
				needed[why] = true
			} else {
				skipped = append(skipped, offset)
			}
		}
		require.Empty(s.t, skipped, "skipped offsets of partition %d", partition)
	}
	if !s.unclean {
		require.Zero(s.t, s.logs.Count("", "rewinding")+s.logs.Count("", "OFFSET_OUT_OF_RANGE"), "lines about a truncation")
	}
	return needed
}

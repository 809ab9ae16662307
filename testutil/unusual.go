package testutil

import (
	"hash/fnv"
	"maps"
	"math/rand/v2"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	unusualOneIn = 8 // one in this many responses starts a series of unusual responses of one kind
	longestBurst = 3
)

// Unusual controls the mode that [Cluster.RespondUnusually] starts. In this mode, the brokers send
// responses that are rare but that a client must tolerate. No acknowledged record is lost, and
// every error is temporary.
type Unusual struct {
	seed  uint64
	stops []func()

	mu      sync.Mutex
	streams map[streamID]*stream
	counts  map[string]int
}

// Each client has its own random sequence for each kind of request. Its nth response therefore
// depends on the seed alone, not on how its requests interleave with others.
type streamID struct {
	client string
	key    int16
}

type stream struct {
	random *rand.Rand
	quirk  quirk
	burst  int // how many more responses get the same unusual change
}

// RespondUnusually makes the brokers send unusual responses until [Unusual.Stop] is called.
// Examples are throttling, partial record batches, stale metadata and an error after a successful
// write. The seed determines which responses are chosen. The methods of Cluster are not affected.
func (c *Cluster) RespondUnusually(seed uint64) *Unusual {
	c.mustBeReal()
	u := &Unusual{seed: seed, streams: map[streamID]*stream{}, counts: map[string]int{}}
	u.stops = append(u.stops, c.faults.onResponse(u.change))

	// Other unusual responses are made by editing a response after the broker has handled the request.
	// These errors instead reject the request, so that nothing is written.
	refuse := func(key kmsg.Key, errs ...*kerr.Error) {
		for _, err := range errs {
			name := key.Name() + ": refused with " + err.Message
			fault := c.k.Fault(kfake.Fault{Keys: []kmsg.Key{key}, Err: err, Count: -1, When: func(kmsg.Request) bool {
				return c.inFlight.Load() == 0 && u.refuses(name)
			}})
			u.stops = append(u.stops, func() { fault.Remove() })
		}
	}
	refuse(kmsg.Produce, kerr.NotEnoughReplicas, kerr.NotLeaderForPartition, kerr.UnknownTopicOrPartition)
	refuse(kmsg.OffsetCommit, kerr.CoordinatorLoadInProgress, kerr.NotCoordinator)
	return u
}

// Stop returns the brokers to normal. It must not be called after the cluster is closed.
func (u *Unusual) Stop() {
	for _, stop := range u.stops {
		stop()
	}
}

// Counts returns how often each kind of unusual response has been chosen.
func (u *Unusual) Counts() map[string]int {
	u.mu.Lock()
	defer u.mu.Unlock()
	return maps.Clone(u.counts)
}

func (u *Unusual) stream(id streamID) *stream {
	s := u.streams[id]
	if s == nil {
		h := fnv.New64()
		h.Write([]byte(id.client))
		s = &stream{random: rand.New(rand.NewPCG(u.seed, h.Sum64()+uint64(id.key)))}
		u.streams[id] = s
	}
	return s
}

func (u *Unusual) refuses(name string) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.stream(streamID{client: name}).random.IntN(4*unusualOneIn) != 0 {
		return false
	}
	u.counts[name]++
	return true
}

func (u *Unusual) change(r request, resp kmsg.Response) {
	u.mu.Lock()
	defer u.mu.Unlock()
	key, s := kmsg.Key(r.key), u.stream(streamID{r.client, r.key})
	if s.burst == 0 {
		if s.random.IntN(unusualOneIn) != 0 {
			return
		}
		s.quirk, s.burst = throttle, 1+s.random.IntN(longestBurst)
		if i := s.random.IntN(len(quirks[key]) + 1); i < len(quirks[key]) {
			s.quirk = quirks[key][i]
		}
	}
	s.burst--
	u.counts[key.Name()+": "+s.quirk.name]++
	s.quirk.apply(rand.New(rand.NewPCG(s.random.Uint64(), 0)), resp)
}

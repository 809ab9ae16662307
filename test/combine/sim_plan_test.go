package combine

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal"
)

// plan is what a seed chooses before the simulation starts. All workers have the same options.
type plan struct {
	Theme string

	Brokers, Topics, Partitions int
	Latency                     time.Duration // the delay of each response

	Backlog       int  // messages in each partition at the start
	Burst         int  // the most messages that are produced at once after that
	Keys          int  // distinct record keys
	Padding       int  // the most bytes that are added to a value
	TroubleOneIn  int  // one in this many messages is slow, fails or is bad
	BusyKey       bool // half of the backlog has one key, which lags until the events end
	Blocker       bool // the first message of each partition is throttled until the events end
	KillerAt      int  // if not 0, the message at this offset of the first partition kills the process
	Killers       int  // how many other messages may do that
	PostponeOneIn int  // one in this many messages is postponed a few times, whatever its fate; 0 for none
	LongPostponed int  // this many messages of each partition, after the first, are postponed until longPostponedDue
	Expiry        bool // retention removes committed messages

	Consumer marshal.ConsumerOptions
	Run      marshal.RunOptions
	Batch    marshal.BatchOptions
	Batches  bool // RunBatch instead of Run
	KeyFunc  bool // RunOptions.Key merges some record keys
	Callback bool // OnDeadLetter instead of DeadLetterTopic

	MinWork, MaxWork time.Duration // the range of a call's duration
	IgnoresContext   bool          // some calls ignore their context
	Emit             bool
	OutputPadding    int

	Hooks     hookStyle
	HookTime  time.Duration // the longest duration of a hook
	SaveEvery int           // with hooksWithOffset, the handler saves the state after this many messages

	Steps  int
	Events []event // each step picks one

	writePlan
	callTimePlan
}

// hookStyle is a way to keep state for each partition.
type hookStyle string

const (
	noHooks         hookStyle = ""
	hooksAtHandover hookStyle = "saved in OnRevoked"    // exact after clean handovers
	hooksWithOffset hookStyle = "saved with its offset" // always exact
)

func pick[T comparable](r *rand.Rand, of ...T) T { return of[r.IntN(len(of))] }

func oneIn(r *rand.Rand, n int) bool { return r.IntN(n) == 0 }

// someOf returns each event with a probability of one half.
func someOf(r *rand.Rand, events ...event) []event {
	return slices.DeleteFunc(slices.Clone(events), func(event) bool { return oneIn(r, 2) })
}

// newPlan returns the plan of a seed. Most seeds have a theme, which steers the random choices
// towards a combination that they would rarely reach.
func newPlan(seed uint64) plan {
	r := rand.New(rand.NewPCG(seed, 0))
	p := plan{Theme: themeMixed}
	p.chooseTraffic(r)
	p.chooseOptions(r)
	p.chooseApplication(r)
	p.chooseEvents(r)
	switch {
	case seed%200 == 150:
		p.fillHeartbeat(r)
	case seed%20 == 10:
		p.fillCheckpoint(r)
	case seed%20 == 11:
		p.fillMemory(r)
	case seed%20 == 5:
		p.emitPlenty(r)
	case seed%10 == 3:
		p.failOneMessage(r)
	case seed%10 == 2:
		p.crashRepeatedly(r)
	case seed%10 == 4:
		p.dropRanges(r)
	case seed%10 == 6:
		p.storeOffsets(r)
	case seed%10 == 8:
		p.recreateTopics()
	}
	p.chooseCallTime(rand.New(rand.NewPCG(seed, 8)))
	p.chooseLongPostponed(rand.New(rand.NewPCG(seed, 7)))
	p.chooseWrites(rand.New(rand.NewPCG(seed, 1)))
	p.chooseDistance(rand.New(rand.NewPCG(seed, 9)))
	p.choosePostponements(rand.New(rand.NewPCG(seed, 2)))
	p.choosePropagationEvents(rand.New(rand.NewPCG(seed, 3)))
	p.chooseExpiry(rand.New(rand.NewPCG(seed, 10)))
	p.chooseCancellations()
	return p
}

func (p *plan) choosePostponements(r *rand.Rand) {
	p.PostponeOneIn = pick(r, 0, 4, 12, 40)
	if p.BusyKey { // each postponed message can delay a large backlog
		p.PostponeOneIn *= 500
	}
}

func (p *plan) chooseTraffic(r *rand.Rand) {
	p.Brokers = pick(r, 1, 3)
	p.Latency = pick(r, ms, 5*ms, 20*ms)
	p.Topics = 1
	p.Partitions = pick(r, 1, 2, 4)
	p.Burst = pick(r, 4, 12, 40)
	p.Backlog = 1 + r.IntN(2*p.Burst)
	p.Keys = pick(r, 2, 8, 100)
	p.Padding = pick(r, 0, 0, 200, 3000)
	p.TroubleOneIn = pick(r, 8, 30, 100)
}

func (p *plan) chooseOptions(r *rand.Rand) {
	p.Run = marshal.RunOptions{
		Concurrency:         pick(r, 1, 2, 8, 64),
		Order:               pick(r, marshal.OrderByKey, marshal.OrderByKey, marshal.OrderByKey, marshal.OrderByPartition, marshal.OrderNone),
		Timeout:             pick(r, 0, 2*time.Second),
		MaxAttempts:         pick(r, 0, 3, 3, 5),
		RetryBackoffMax:     pick(r, 0, time.Second),
		MaxOutage:           pick(r, 0, time.Minute),
		MaxCrashes:          pick(r, 0, 3),
		RateLimit:           pick(r, 0, 0, 0, 40., 300.),
		KeepPartitions:      oneIn(r, 6),
		CancelOnLeaseExpiry: oneIn(r, 3),
	}
	p.Consumer = marshal.ConsumerOptions{
		MaxInFlight:      pick(r, 1, 5, 50, 0, 0),
		MaxBufferedBytes: pick(r, 2<<10, 32<<10, 256<<10, 0, 0),
		DrainTimeout:     pick(r, 0, 0, 0, 150*ms),
		StallTimeout:     pick(r, 0, 4*time.Second),
		RestartGrace:     10 * time.Second,
		StrictOrdering:   p.Run.Order == marshal.OrderByPartition && oneIn(r, 4),
		FastReclaim:      oneIn(r, 4),
		BalanceByLoad:    oneIn(r, 8),
		CoPartition:      oneIn(r, 4),
	}
	p.Consumer.ClaimEntireTopic = !p.Consumer.CoPartition && oneIn(r, 10)
	if p.Consumer.CoPartition || p.Consumer.ClaimEntireTopic {
		p.Topics = 2
	}
	p.Batches = !oneIn(r, 3)
	p.Batch = marshal.BatchOptions{
		Size:        pick(r, 1, 3, 8, 20, 200),
		Bytes:       pick(r, 0, 0, 0, 300),
		Wait:        pick(r, 10*ms, 100*ms, time.Second),
		ByPartition: oneIn(r, 3),
	}
}

func (p *plan) chooseApplication(r *rand.Rand) {
	p.KeyFunc = p.Run.Order == marshal.OrderByKey && oneIn(r, 3)
	p.Callback = oneIn(r, 3)
	p.MaxWork = pick(r, 0, 5*ms, 60*ms, 300*ms)
	p.IgnoresContext = oneIn(r, 3)
	p.Emit = !oneIn(r, 3)
	p.Consumer.ExactlyOnce = p.Emit && oneIn(r, 2)
	p.OutputPadding = pick(r, 0, 0, 5000)
	p.Hooks = pick(r, noHooks, hooksAtHandover)
	p.HookTime = pick(r, 0, 50*ms, 1500*ms)
	if p.Run.MaxCrashes > 0 && oneIn(r, 3) {
		p.Killers = 2
	}
}

func (p *plan) chooseEvents(r *rand.Rand) {
	p.Steps = 40
	p.Events = []event{eventJoin, eventStop}
	p.Events = append(p.Events, someOf(r, eventPause, eventLocalPause, eventDrain, eventSkip, eventReplay,
		eventOutage, eventDeadLetterOutage, eventConcurrency, eventRate, eventStopAll, eventDiscard)...)
	if oneIn(r, 2) { // some plans get no faults, because the checks then forbid any redelivery
		p.Events = append(p.Events, someOf(r, faults...)...)
	}
}

// faults holds the events that can cause a message to be repeated.
var faults = []event{eventDisconnect, eventCrash, eventSeek, eventReset, eventLose, eventRefuse, eventElect}

func (p *plan) hasFaults() bool {
	return slices.ContainsFunc(p.Events, func(e event) bool { return slices.Contains(faults, e) })
}

func (p *plan) without(events ...event) {
	p.Events = slices.DeleteFunc(p.Events, func(e event) bool { return slices.Contains(events, e) })
}

// liftLimits leaves one topic, and removes the limits that would keep a worker from running far ahead.
func (p *plan) liftLimits() {
	p.Topics = 1
	p.Padding = 0
	p.OutputPadding = 0
	p.Batch.Bytes = 0
	p.Run.RateLimit = 0
	p.Consumer.MaxInFlight = 0
	p.Consumer.MaxBufferedBytes = 0
	p.Consumer.DrainTimeout = 0
	p.Consumer.CoPartition = false
	p.Consumer.ClaimEntireTopic = false
}

func (p *plan) orderBy(order marshal.Order) {
	p.Run.Order = order
	p.KeyFunc = false
	p.Consumer.StrictOrdering = false
}

// fillCheckpoint makes workers finish more separate ranges than the checkpoint of a transaction holds.
func (p *plan) fillCheckpoint(r *rand.Rand) {
	p.Theme = "full checkpoint"
	p.liftLimits()
	p.orderBy(marshal.OrderByKey)
	p.Partitions = 1
	p.Backlog = 18_000
	p.BusyKey = true
	p.Keys = 1000
	p.TroubleOneIn = 3000
	p.Killers = 0
	p.Run.Concurrency = 256
	p.Run.MaxOutage = 0
	p.Batch.Size = 200
	p.MaxWork = 0
	p.Emit = true
	p.Consumer.ExactlyOnce = true
	p.Steps = 12
	p.Events = append([]event{eventJoin, eventStop, eventStop}, someOf(r, eventCrash, eventElect, eventPause)...)
}

// fillHeartbeat makes workers finish more separate ranges than a heartbeat holds.
func (p *plan) fillHeartbeat(r *rand.Rand) {
	p.fillCheckpoint(r)
	p.Theme = themeFullHeartbeat
	p.Backlog = 180_000
	p.TroubleOneIn = 30_000
	p.Consumer.MaxInFlight = 100_000
	p.Emit = false
	p.Consumer.ExactlyOnce = false
	p.Steps = 8
}

const (
	themeMixed         = "mixed"
	themeFullHeartbeat = "full heartbeat"
	themeFullMemory    = "full memory"
)

// fillMemory makes messages and outputs add up to more than 4 MiB. Above that, workers limit the memory
// for large messages and outputs.
func (p *plan) fillMemory(r *rand.Rand) {
	p.Theme = themeFullMemory
	p.Backlog = 4
	p.Burst = 4
	p.Steps = 20
	p.Padding = pick(r, 0, 900_000)
	p.OutputPadding = pick(r, 900_000-p.Padding, 900_000)
	p.Consumer.MaxBufferedBytes = pick(r, 256<<10, 4<<20)
}

// crashRepeatedly sets up one message that kills the process, and little else that could delay the search for it.
func (p *plan) crashRepeatedly(r *rand.Rand) {
	p.Theme = "crashes"
	p.liftLimits()
	p.Partitions = pick(r, 1, 1, 2)
	p.Backlog = 200
	p.KillerAt = pick(r, 1, 100, 100) + r.IntN(100)
	p.Killers = 0
	p.TroubleOneIn = 0
	p.Run.MaxCrashes = pick(r, 2, 3)
	if p.Batches && !oneIn(r, 3) { // one bulk load at a time, which takes a second whatever its size
		p.orderBy(pick(r, marshal.OrderByKey, marshal.OrderByPartition))
		p.Keys = 8
		p.Batch.Size = 200
		p.MinWork = time.Second
		p.MaxWork = time.Second
	}
	if oneIn(r, 4) {
		p.resumeAtStoredOffsets(r)
	}
	p.Burst = 4
	p.Steps = 6
	p.Events = []event{eventNothing, pick(r, eventNothing, eventJoin)}
}

// dropRanges causes leader elections while partitions with finished ranges change owners.
func (p *plan) dropRanges(r *rand.Rand) {
	p.Theme = "dropped ranges"
	p.liftLimits()
	p.orderBy(marshal.OrderByKey)
	p.Partitions = pick(r, 1, 2)
	p.Blocker = true
	p.Keys = pick(r, 3, 8)
	p.Killers = 0
	p.Batch.Size = pick(r, 1, 3)
	p.MaxWork = 300 * ms
	p.Emit = true
	p.Consumer.ExactlyOnce = !oneIn(r, 4)
	p.Hooks = hooksAtHandover
	p.HookTime = 1500 * ms
	p.Events = append([]event{eventJoin, eventStop, eventElect, eventElect}, someOf(r, eventCrash, eventStopAll)...)
}

// storeOffsets crashes workers that store their offset with their state. That state must stay exact.
func (p *plan) storeOffsets(r *rand.Rand) {
	p.Theme = "stored offsets"
	p.resumeAtStoredOffsets(r)
	p.Killers = min(p.Killers, 1) // a second message that kills the process could cause a seek back to before the first, again and again
	p.Events = append(p.Events, eventCrash)
	p.without(eventSeek) // OnAssigned would undo the seek
}

func (p *plan) resumeAtStoredOffsets(r *rand.Rand) {
	p.orderBy(marshal.OrderByPartition)
	p.Hooks = hooksWithOffset
	p.SaveEvery = pick(r, 1, 10)
	p.Consumer.ClaimEntireTopic = false
	p.Emit = false // stored state and outputs do not commit together
	p.Consumer.ExactlyOnce = false
}

// recreateTopics deletes and re-creates the input topics while workers are reading them.
func (p *plan) recreateTopics() {
	p.Theme = "re-created topics"
	p.Events = append(p.Events, eventRecreate, eventLateSeek)
	p.without(eventSkip, eventSeek) // the offset of a skip or a seek could refer to the deleted topic or to the new one
}

package sim

import (
	"math/rand/v2"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

// faultKind is a kind of fault that a scenario injects into the processes, the network or the coordination topic.
type faultKind int

// The faults before timedFaults are injected at a point in time. The others apply to a whole run, or to
// single requests.
const (
	crashFault faultKind = iota
	restartSameFault
	restartOtherFault
	restartFastFault
	freezeFault
	longFreezeFault
	suspendFault
	wallForwardFault
	wallBackFault
	outageShortFault
	outageLongFault
	cutFault
	cutWritesFault
	cutReadsFault
	cutResponsesFault
	stuckFetchFault
	slowLinkFault
	slowReadFault
	lossyLinkFault
	newcomerFault
	duplicateClientFault
	mutedDuplicateClientFault
	leaveFault
	parkFault
	parkLateFault
	allLeaveFault
	allSilentFault
	baseWaitOutageFault
	allCrashFault
	massRestartFault
	rollingRestartFault
	subscriptionFault
	growTopicFault
	recreateTopicFault
	manualClaimFault
	keepFault
	stallFault
	hangFault
	seekFault
	seekFreeFault
	seekTopicFault
	retentionFault
	brokerClockFault
	truncateFault
	truncateBlindFault
	skipFault
	holdSnapshotFault
	probeFault
	foreignFault
	unknownAuthorFault
	seqJumpFault
	absurdJoinFault
	endedAuthorFault
	otherTopicFault
	newerUnknownFault
	newerJoinedFault
	forgedHashFault
	junkSnapshotFault
	staleBaseFault
	lateCopyFault
	toolFault
	flushFault
	abandonFault
	timedFaults

	fastReclaimFault = iota - 1
	maxFault
	weightFault
	greedyFault
	lateStartFault
	skewFault
	pipelineFault
	twoMembersFault
	unequalFault
	delayFault
	lossFault
	duplicateFault
	lateEvictFault
	manyMembersFault
	veryManyMembersFault
	manyKeysFault
	faultKinds
)

// faultNames holds the labels that "make sim" prints and that schedules use, so they must not change.
// Some of them use short terms:
//   - "log" is the coordination topic, and a "key" is a partition or a whole topic.
//   - A "cut" is a network partition, and "answers" are responses.
//   - A "newcomer" is a new process, and a "namesake" is another instance with the same client ID.
//   - "interests" are subscriptions, and "by hand" means a manual claim.
//   - "cannot run a key" means that the handler stalls on a partition.
//   - "rule b" lets a process write a Base after 30 s without a record of the group.
//   - "fetch is blind" means that fetches do not report the truncation.
//   - "an unknown" is an instance that never joined, and a "world" is a process's world state.
var faultNames = [faultKinds]string{
	crashFault: "crash", restartSameFault: "crash, restart with the same client id", restartOtherFault: "crash, restart with another client id",
	restartFastFault: "crash, quick restart with fast reclaim", freezeFault: "freeze", longFreezeFault: "freeze beyond the ttl", suspendFault: "machine suspended",
	wallForwardFault: "wall clock stepped on", wallBackFault: "wall clock stepped back", outageShortFault: "log outage shorter than ttl", outageLongFault: "log outage longer than ttl",
	cutFault: "process cut off", cutWritesFault: "one way cut: writes lost", cutReadsFault: "one way cut: reads lost, writes acknowledged",
	cutResponsesFault: "one way cut: all answers lost", stuckFetchFault: "fetch connection hangs", slowLinkFault: "delays up to ttl", slowReadFault: "slow reader", lossyLinkFault: "lossy link",
	newcomerFault: "newcomer", duplicateClientFault: "living namesake", mutedDuplicateClientFault: "namesake that cannot append, fast reclaim",
	leaveFault: "terminate(true)", parkFault: "terminate(false), restart in time", parkLateFault: "terminate(false), restart too late",
	allLeaveFault: "everybody leaves", allCrashFault: "everybody dies", massRestartFault: "everybody restarts at once", rollingRestartFault: "rolling restart", allSilentFault: "everybody silent beyond the silence of rule b",
	baseWaitOutageFault: "outage beyond that silence, a newcomer without a base", subscriptionFault: "interests change", growTopicFault: "topic grows", recreateTopicFault: "topic recreated",
	manualClaimFault: "keys claimed by hand", keepFault: "consumer terminated(false)", stallFault: "member cannot run a key", hangFault: "application hangs: drains without end", seekFault: "seek by the owner", seekFreeFault: "seek from outside", seekTopicFault: "seek of a topic",
	retentionFault: "retention cuts the log", brokerClockFault: "broker's clock jumps", truncateFault: "log loses its tail", truncateBlindFault: "log loses its tail, fetch is blind", skipFault: "65,537 offsets or more of other groups", holdSnapshotFault: "snapshots held up",
	probeFault: "tool asks for a snapshot", foreignFault: "foreign message", unknownAuthorFault: "record of an unknown", seqJumpFault: "absurd seq", absurdJoinFault: "absurd join",
	endedAuthorFault: "record of one that has ended", otherTopicFault: "join for another topic", newerUnknownFault: "newer version by an unknown", newerJoinedFault: "newer version by a member",
	forgedHashFault: "forged hash", junkSnapshotFault: "junk snapshot", staleBaseFault: "stale base", lateCopyFault: "late copy of a record", toolFault: "tool with decisions of its own",
	flushFault: "flush", abandonFault: "leave abandoned", fastReclaimFault: "consumer with fast reclaim", maxFault: "maximum", weightFault: "weight", greedyFault: "greedy", lateStartFault: "log starts late",
	skewFault: "clock rate and skew", pipelineFault: "producer pipelines", twoMembersFault: "two members on one world", unequalFault: "unequal ttl", delayFault: "message delayed", lossFault: "message lost",
	duplicateFault: "message duplicated", lateEvictFault: "evict delayed", manyMembersFault: "8 members or more", veryManyMembersFault: "20 members or more", manyKeysFault: "100 keys or more",
}

// chooseFaultWeights chooses how frequent each fault is in this run. Some are frequent, and some never occur.
func (s *simulation) chooseFaultWeights() {
	for i := range s.weights {
		s.weights[i] = 1
		if s.chance(0.3) {
			s.weights[i] = 5 * s.rng.Float64()
		}
	}
	s.weights[fastReclaimFault] = s.pick([]float64{0, 0, 0.2, 1})
	s.weights[lateStartFault] = 0.2
	for _, k := range []faultKind{allLeaveFault, allCrashFault, allSilentFault, baseWaitOutageFault, brokerClockFault, recreateTopicFault, growTopicFault} {
		s.weights[k] *= 0.3
	}
	if s.period > lease.MaxTTL*3/2 { // few runs are long enough for the two faults below, so make them more frequent in such a run
		s.weights[allSilentFault] *= 6
		s.weights[baseWaitOutageFault] *= 4
	}
	for _, k := range []faultKind{truncateFault, truncateBlindFault} {
		s.weights[k] = 0
		if s.chance(0.04) {
			s.weights[k] = 3
		}
	}
	for _, k := range []faultKind{newerJoinedFault, forgedHashFault} {
		s.weights[k] = 0
		if s.chance(0.03) {
			s.weights[k] = 4
		}
	}
}

// favourFaultsFor raises the frequency of the faults that rule r protects against.
func (s *simulation) favourFaultsFor(r rule.Rule) {
	often := map[rule.Rule][]faultKind{
		rule.Epoch:          {seekFault, seekFreeFault, seekTopicFault, slowLinkFault},
		rule.SeekSkips:      {seekFault, seekFreeFault, seekTopicFault},
		rule.Checkpoint:     {newcomerFault, restartSameFault, retentionFault},
		rule.CAS:            {slowLinkFault, freezeFault, outageShortFault, cutReadsFault, toolFault},
		rule.Seq:            {lateCopyFault, lossyLinkFault},
		rule.LogLive:        {outageLongFault, outageShortFault},
		rule.Started:        {cutWritesFault, slowReadFault, cutFault},
		rule.FirstJoin:      {unknownAuthorFault, lateCopyFault, endedAuthorFault},
		rule.EndedMemory:    {leaveFault, crashFault, probeFault, newcomerFault, retentionFault},
		rule.BaseSeen:       {staleBaseFault, retentionFault, lateCopyFault},
		rule.Successor:      {leaveFault, toolFault, newcomerFault},
		rule.TakeoverOrder:  {toolFault, restartFastFault, duplicateClientFault},
		rule.ParkedClient:   {parkFault, parkLateFault, toolFault},
		rule.ReleaseGate:    {newcomerFault, leaveFault, slowReadFault, subscriptionFault},
		rule.Gate:           {newcomerFault, leaveFault, slowReadFault, subscriptionFault},
		rule.Margin:         {cutWritesFault, cutFault, freezeFault},
		rule.NoMargin:       {cutWritesFault, cutFault, freezeFault},
		rule.Attempt:        {cutResponsesFault, cutWritesFault, slowReadFault},
		rule.EvictEarly:     {cutWritesFault, slowLinkFault, freezeFault},
		rule.Timestamps:     {brokerClockFault, outageShortFault},
		rule.OpenGap:        {crashFault, restartOtherFault, newcomerFault},
		rule.OwnTTL:         {cutWritesFault, cutFault, freezeFault},
		rule.TTLOnce:        {subscriptionFault, cutWritesFault, longFreezeFault},
		rule.BaseWait:       {retentionFault, newcomerFault, slowReadFault},
		rule.BaseForgets:    {allSilentFault, leaveFault, crashFault},
		rule.Holder:         {toolFault},
		rule.JoinAfterEnd:   {endedAuthorFault, lateCopyFault, leaveFault, crashFault},
		rule.LiveNamesake:   {duplicateClientFault, restartFastFault, slowLinkFault},
		rule.TakeoverClient: {fastReclaimFault, newcomerFault, cutWritesFault, crashFault},
		rule.TopicConflict:  {newcomerFault, slowLinkFault},
	}
	for _, k := range often[r] {
		s.weights[k] = 12
	}
	s.faults = max(s.faults, 10)
	switch r {
	case rule.CAS:
		s.lateEvicts = 0.8
	case rule.Margin, rule.NoMargin, rule.Started, rule.Attempt:
		s.fastNetwork = true
	case rule.TopicConflict:
		s.mixed = true
	case rule.Holder, rule.ParkedClient:
		s.toolCase = 5
	case rule.TTLOnce:
		s.faults = 60
	case rule.TakeoverClient:
		s.ttl = max(s.ttl, 5*time.Second)
	case rule.Successor:
		s.toolCase = 4
	case rule.LogLive:
		s.ttl = max(s.ttl, time.Second)
	}
}

// fault injects a random fault, chosen by weight.
func (s *simulation) fault() {
	if s.faultsEnded {
		return
	}
	if s.forkTo > 0 && s.faultsSoFar == s.forkAt {
		s.rng = rand.New(rand.NewPCG(s.cfg.Seed, uint64(s.forkTo)))
	}
	s.faultsSoFar++
	var sum float64
	for k := range timedFaults {
		sum += s.weights[k]
	}
	at := s.rng.Float64() * sum
	for k := range timedFaults {
		if at -= s.weights[k]; at < 0 {
			s.inject(k)
			s.noteUnsubscribedTopics()
			return
		}
	}
}

// alive returns the processes that follow the coordination topic and are not frozen.
func (s *simulation) alive() []*process {
	var ps []*process
	for _, p := range s.procs {
		if p.phase == following && !p.frozen {
			ps = append(ps, p)
		}
	}
	return ps
}

// victim returns a random running process, or nil if there is none.
func (s *simulation) victim() *process {
	ps := s.alive()
	if len(ps) == 0 {
		return nil
	}
	return s.pick(ps)
}

// someAgent returns a random agent of a running process. It returns nil if there is none, or if the
// chosen one is leaving.
func (s *simulation) someAgent() *agent {
	p := s.victim()
	if p == nil || len(p.agents) == 0 {
		return nil
	}
	if a := s.pick(p.agents); !a.leaving {
		return a
	}
	return nil
}

// inject injects a fault, and counts it if it could be applied.
func (s *simulation) inject(k faultKind) {
	done := false
	switch {
	case k <= restartFastFault:
		done = s.injectCrash(k)
	case k <= wallBackFault:
		done = s.injectFreeze(k)
	case k <= lossyLinkFault:
		done = s.injectNetworkFault(k)
	case k <= allCrashFault:
		done = s.injectMembershipChange(k)
	case k <= rollingRestartFault:
		done = s.injectRestart(k)
	case k <= seekTopicFault:
		done = s.injectAppChange(k)
	case k <= holdSnapshotFault:
		done = s.injectLogFault(k)
	case k < flushFault:
		done = s.injectRecord(k)
	default:
		done = s.injectCall(k)
	}
	if done {
		s.table.fault(k)
		s.noteFault(k)
		s.tracef("---- fault: %s ----", faultNames[k])
	}
}

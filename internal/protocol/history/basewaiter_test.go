package history

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// waiterEnv runs a BaseWaiter on a fake clock. Offsets 100 to 200 of its shard hold only records of other groups.
type waiterEnv struct {
	t    *testing.T
	b    *BaseWaiter
	now  time.Duration
	next int64
	ms   int64 // the broker's clock
}

func newWaiterEnv(t *testing.T) *waiterEnv {
	s := &waiterEnv{t: t, now: time.Hour, next: 201, ms: 1e12}
	s.b = NewBaseWaiter(NewScan(coordination, 100), 200, 42, s.now)
	return s
}

func (s *waiterEnv) tick() (records []lease.Record) {
	records, wake := s.b.Tick(s.now, 7<<20)
	require.Greater(s.t, wake, s.now)
	return records
}

// log appends a record to the shard, and passes it to the BaseWaiter.
func (s *waiterEnv) log(rec lease.Record) {
	rec.Offset, rec.Timestamp = s.next, s.ms
	s.next++
	s.b.Add(&rec, []byte("v"), s.now)
}

// pass advances the clock by d. Each Probe that the BaseWaiter produces is written and read back
// immediately. Its Base records are not written; pass returns them.
func (s *waiterEnv) pass(d time.Duration) (bases []lease.Record) {
	for end := s.now + d; ; {
		for records := s.tick(); len(records) > 0; records = s.tick() {
			for _, rec := range records {
				if rec.Kind == lease.KindBase {
					bases = append(bases, rec)
				} else {
					s.log(rec)
				}
			}
		}
		if s.now >= end {
			return bases
		}
		s.now += time.Second
		s.ms += 1000
	}
}

func TestBaseWaiterProbesForASnapshotEverySecond(t *testing.T) {
	s := newWaiterEnv(t)
	for range 5 {
		records := s.tick()
		require.Len(t, records, 1)
		assert.Equal(t, lease.Probe{Nonce: 42, WantsBase: true}, records[0].Probe)
		assert.Equal(t, uint8(2), records[0].Version)
		s.now += time.Second / 2
		assert.Empty(t, s.tick())
		s.now += time.Second / 2
	}
}

// A joining worker that finds no snapshot may restart an idle group's history with a Base record. This
// is rule a of "Finding a base" in docs/contributing/protocol.md §7.
func TestBaseWaiterWritesABaseIfTheGroupIsIdleForAnHour(t *testing.T) {
	for _, c := range []struct {
		name       string
		before     time.Duration
		appendTime bool
		base       bool
	}{
		{"an hour before our Probe", time.Hour, true, true},
		{"less than an hour", time.Hour - time.Millisecond, true, false},
		{"a timestamp set by the producer", 2 * time.Hour, false, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newWaiterEnv(t)
			s.b.SilentSince(s.ms-c.before.Milliseconds(), c.appendTime)
			records := s.tick()
			require.Len(t, records, 1, "no Base may be written before our Probe is read back")
			s.log(records[0])
			records = s.tick()
			require.Equal(t, c.base, len(records) == 1)
			if c.base {
				assert.Equal(t, lease.Base{Seen: 201, TokenBase: 7 << 20}, records[0].Base)
			}
		})
	}
	s := newWaiterEnv(t)
	s.b.SilentSince(s.ms-2*time.Hour.Milliseconds(), true)
	s.log(s.tick()[0])
	s.log(lease.Record{Kind: lease.Foreign})
	assert.Empty(t, s.tick(), "a late record of the group must prevent the Base too")
}

// A joining worker that finds no snapshot restarts the group's history with a Base record if the group
// stays silent for 30 seconds. Time counts only while the worker reads its own Probe records back,
// which shows that the coordination topic is available. This is rule b of "Finding a base" in
// docs/contributing/protocol.md §7.
func TestBaseWaiterWritesABaseAfter30SecondsOfSilence(t *testing.T) {
	s := newWaiterEnv(t)
	assert.Empty(t, s.pass(29*time.Second))
	bases := s.pass(time.Second)
	require.Len(t, bases, 1)
	assert.Equal(t, s.next-1, bases[0].Base.Seen, "Seen must be the last offset of the shard that was read")
}

func TestBaseWaiterRestartsItsWaitAtARecordOfTheGroup(t *testing.T) {
	s := newWaiterEnv(t)
	s.pass(20 * time.Second)
	s.log(lease.Record{Kind: lease.Foreign})
	assert.Empty(t, s.pass(29*time.Second))
	assert.NotEmpty(t, s.pass(time.Second))
	s = newWaiterEnv(t)
	s.pass(20 * time.Second)
	s.log(lease.Record{Kind: lease.KindProbe, Probe: lease.Probe{Nonce: 1}})
	assert.NotEmpty(t, s.pass(10*time.Second), "another process's Probe must not restart the wait")
}

func TestBaseWaiterCountsTimeOnlyByItsOwnProbes(t *testing.T) {
	s := newWaiterEnv(t)
	s.pass(20 * time.Second)
	s.now += time.Second
	s.log(lease.Record{Kind: lease.KindProbe, Probe: lease.Probe{Nonce: 1}})
	assert.Equal(t, 20*time.Second, s.b.live, "another process's Probe does not show that this one can write")
	assert.Equal(t, s.ms, s.b.probedAt)
	s.ms += 5000
	s.log(lease.Record{Kind: lease.KindProbe, Probe: lease.Probe{Nonce: 1}})
	assert.Equal(t, s.ms-5000, s.b.probedAt)

	s = newWaiterEnv(t)
	s.b.nonce = 0
	s.pass(20 * time.Second)
	s.now += maxProbeGap / 2
	s.log(lease.Record{Kind: lease.Foreign})
	s.now += maxProbeGap / 2
	s.log(lease.Record{Kind: lease.KindProbe})
	assert.Zero(t, s.b.live, "a record that is not a Probe must not count as ours, even if our nonce is 0")
}

func TestBaseWaiterCountsNoTimeDuringAnOutage(t *testing.T) {
	s := newWaiterEnv(t)
	s.pass(20 * time.Second)
	probe := lease.Record{Kind: lease.KindProbe, Probe: lease.Probe{Nonce: 42}}
	s.now += maxProbeGap
	s.log(probe)
	assert.Equal(t, 20*time.Second, s.b.live, "the gap between the Probes is too long to count")
	assert.Empty(t, s.pass(9*time.Second))
	assert.NotEmpty(t, s.pass(time.Second))
	s = newWaiterEnv(t)
	s.pass(20 * time.Second)
	s.now += maxProbeGap - 1
	s.log(probe)
	assert.Equal(t, 20*time.Second+maxProbeGap-1, s.b.live)
	s.now += 6 * time.Second
	s.log(lease.Record{Kind: lease.Foreign})
	s.now += time.Second
	s.log(probe)
	assert.Equal(t, time.Second, s.b.live, "only the time since the group's last record may count")
	s.now += time.Hour
	assert.Equal(t, time.Second, s.b.live, "no time may count until a Probe is read back")
}

func TestBaseRecordStatesTheHighestOffsetThatItsAuthorRead(t *testing.T) {
	s := newWaiterEnv(t)
	s.pass(30 * time.Second)
	s.b.Read(5000, s.now)
	s.b.Read(4000, s.now)
	s.now += time.Second
	assert.Equal(t, int64(5000), s.tick()[0].Base.Seen)
}

func TestBaseWaiterAcceptsASnapshotThatArrivesWhileItWaits(t *testing.T) {
	sh := newShard(t)
	sh.next = 300
	sh.join("a")
	sh.claim("a", 1)
	upto := sh.snapshot("a", 1<<20)
	for _, from := range []int64{upto + 1, upto + 2} {
		b := NewBaseWaiter(NewScan(coordination, from), from-1, 42, 0)
		last := sh.entries[len(sh.entries)-1]
		last.rec.Offset = from + 10
		b.Add(&last.rec, last.value, 0)
		base, ok := b.Base()
		assert.Equal(t, from == upto+1, ok, "a snapshot is a base only if every record after its Upto was read")
		if ok {
			assert.Equal(t, upto+1, base.From)
			records, _ := b.Tick(time.Second, 1)
			assert.Empty(t, records)
		}
	}
}

func TestBaseWaiterResendsItsBaseUntilItIsReadBack(t *testing.T) {
	s := newWaiterEnv(t)
	bases := s.pass(30 * time.Second)
	require.Len(t, bases, 1)
	s.now += time.Second
	replayAll := s.tick()
	require.Equal(t, lease.KindBase, replayAll[0].Kind, "a Base that was not read back may be lost, and must be resent")
	s.log(bases[0])
	b, ok := s.b.Base()
	require.True(t, ok)
	assert.Equal(t, s.next-1, b.From)
	s.now += time.Hour
	assert.Empty(t, s.tick())
}

func TestBaseWaiterUsesTheFirstOfTwoConcurrentBases(t *testing.T) {
	s := newWaiterEnv(t)
	bases := s.pass(30 * time.Second)
	first := s.next
	s.log(bases[0])
	s.log(bases[0])
	b, _ := s.b.Base()
	assert.Equal(t, first, b.From)
}

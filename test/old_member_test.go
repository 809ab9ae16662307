package test

import (
	"slices"
	"testing"
	"time"

	logtest "github.com/sirupsen/logrus/hooks/test"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

// oldMember joins the group with a feature level that is no longer supported.
func (b *testEnv) oldMember(client string, level uint8, interests ...lease.Interest) *testenv.FakeMember {
	old := b.NewFakeMember(1)
	old.Level, old.TTL = level, lease.MaxTTL
	old.Join(client, interests...)
	return old
}

func TestRunningMemberOfAnUnsupportedReleaseIsReportedUntilItLeaves(t *testing.T) {
	for name, test := range map[string]struct {
		level     uint8
		interests []lease.Interest
	}{
		"a subscriber at level 2": {2, []lease.Interest{adminInterest}},
		"a subscriber at level 5": {extension.MinLevel - 1, []lease.Interest{adminInterest}},
		"without a subscription":  {4, nil}, // its snapshots lack what later levels keep
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				b := newEnv(t, "t")
				a := b.member("a", testGroup, "t")
				waitForBalance(t, 4, a)
				events := listen(t, a)
				old := b.oldMember("old\n", test.level, test.interests...)

				const report = `member "old\\n" \(\w+\) runs Marshal 0.3.0 or earlier.*; stop it`
				eventually(t, "the report", func() bool { return a.Healthy() != nil })
				assert.Regexp(t, report, a.Healthy().Error())
				events.WaitText(t, marshal.Trouble, "runs Marshal 0.3.0 or earlier")
				require.Len(t, a.State().Notices, 1)
				assert.Regexp(t, report, a.State().Notices[0])
				d, err := b.admin().Why(within(t, patience), testGroup, "t", 0)
				require.NoError(t, err)
				assert.True(t, slices.ContainsFunc(d.Problems, func(p marshal.Problem) bool { return p.Text == a.State().Notices[0] }), "%v", d.Problems)

				old.Write(lease.Record{Kind: lease.KindLeave})
				eventually(t, "the recovery", func() bool { return claimCount(a) == 4 && a.Healthy() == nil })
				assert.Empty(t, a.State().Notices)
				assert.Len(t, events.Of(marshal.Trouble), 1)
			})
		})
	}
}

func TestMemberOfAnUnsupportedReleaseIsNotReportedIfItWasKilled(t *testing.T) {
	for name, besideCurrent := range map[string]bool{"just before the upgrade": false, "earlier, with a supported member": true} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				b := newEnv(t, "t")
				b.marshaler("creates the topic").Terminate()
				if besideCurrent {
					current := b.NewFakeMember(2)
					current.TTL = lease.MaxTTL
					current.Join("current")
				}
				b.oldMember("old", 5)
				if besideCurrent {
					time.Sleep(time.Hour)
				}
				log, logged := logtest.NewNullLogger()
				assertNoOldMember(t, b.marshaler("a", marshal.WithLogger(log)))
				for _, entry := range logged.AllEntries() {
					assert.NotContains(t, entry.Message, "too old")
				}
			})
		})
	}
}

func TestCommandOfAnUnsupportedReleaseIsNotReported(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		a := b.marshaler("a")
		b.oldMember("marshal-seek-ABCDEFGH", 2)
		assertNoOldMember(t, a)
	})
}

// assertNoOldMember checks for a while that m reports nothing, although an old member is in its group.
func assertNoOldMember(t *testing.T, m *marshal.Marshaler) {
	for range 20 {
		require.NoError(t, m.Healthy())
		require.Empty(t, m.State().Notices)
		testenv.WaitTicks(t, 1, testTTL/10)
	}
	assert.True(t, slices.ContainsFunc(m.State().Instances, func(in marshal.InstanceState) bool { return in.Client != "a" }))
}

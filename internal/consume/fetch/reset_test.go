package fetch

import (
	"cmp"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestOutOfRangeOffsetIsResetByPolicyOnlyOnceItIsConfirmed(t *testing.T) {
	lasting := []time.Duration{0, time.Second, 3 * time.Second}
	brief := []time.Duration{0, 1, 2, 3, 900 * time.Millisecond}
	for name, c := range map[string]struct {
		offset, committed, divergesAt int64
		leaderChanged                 bool
		policy                        ResetPolicy
		checks                        []time.Duration
		want                          resetAction
		to                            int64
	}{
		"briefly beyond the end":    {offset: 100, checks: brief, want: resetRetry, to: 100},
		"briefly below the start":   {offset: 5, checks: brief, want: resetRetry, to: 5},
		"two slow checks":           {offset: 100, checks: []time.Duration{0, time.Hour}, want: resetRetry, to: 100},
		"beyond the end":            {offset: 100, checks: lasting, want: resetRewind, to: 10},
		"below the start":           {offset: 5, checks: lasting, want: resetSkip, to: 10},
		"latest is last stable":     {offset: 5, policy: ResetToLatest, checks: lasting, want: resetSkip, to: 90},
		"latest keeps unfinished":   {offset: 100, committed: 40, policy: ResetToLatest, checks: lasting, want: resetRewind, to: 40},
		"fail":                      {offset: 100, policy: FailOutOfRange, checks: lasting, want: resetFail, to: 100},
		"in range once":             {offset: 95, checks: brief[:1], want: resetRetry, to: 95},
		"in range repeatedly":       {offset: 95, checks: brief, want: resetDropEpoch, to: 95},
		"truncated":                 {offset: 95, divergesAt: 80, policy: ResetToLatest, checks: brief[:1], want: resetRewind, to: 80},
		"truncated below the start": {offset: 10, divergesAt: 5, checks: brief[:1], want: resetDropEpoch, to: 10},
		"former leader":             {offset: 95, divergesAt: 80, leaderChanged: true, checks: lasting, want: resetRetry, to: 95},
	} {
		check := offsetCheck{
			offset: c.offset, committed: cmp.Or(c.committed, c.offset), divergesAt: cmp.Or(c.divergesAt, -1),
			start: 10, latest: 90, end: 99, sameLeader: !c.leaderChanged,
		}
		var e resetEvidence
		for _, now := range c.checks {
			e = e.add(check.finding(), now)
		}
		action, to := decideReset(check, e, c.policy)
		assert.Equal(t, c.want, action, name)
		assert.Equal(t, c.to, to, name)
	}
}

func TestOutOfRangeOffsetMustBeConfirmedAgainIfOneCheckFindsItInRange(t *testing.T) {
	e := resetEvidence{}.add(offsetBeyondEnd, 0).add(offsetBeyondEnd, time.Minute)
	assert.True(t, e.add(offsetBeyondEnd, time.Hour).confirmed())
	assert.False(t, e.add(offsetInRange, time.Minute).add(offsetBeyondEnd, time.Hour).confirmed())
}

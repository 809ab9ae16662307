package problems

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

func TestEveryNewCauseOfAProblemIsLoggedEvenAmongMany(t *testing.T) {
	var ps Problems
	now := time.Now()
	for i := range 100 {
		assert.True(t, ps.Remind("x", errors.New(strings.Repeat("a", i+1)), now), "cause %d", i)
	}
	assert.False(t, ps.Remind("x", errors.New("a"), now))
}

func TestCauseOfDistinguishesDifferentErrorsButNotRepeats(t *testing.T) {
	denied := func(topic string) error {
		return fmt.Errorf("cannot start: %w", fmt.Errorf("%w: grant Read on topic %s", kafka.ErrTopicAuthorization, topic))
	}
	for _, different := range [][2]error{
		{denied("orders"), denied("bills")},
		{denied("orders1"), denied("orders2")},
		{kafka.ErrTopicAuthorization, kafka.ErrGroupAuthorization},
		{errors.New("member worker-1 has another count"), errors.New("member worker-2 has another count")},
		{errors.New(`topic "v1" is missing`), errors.New(`topic "v2" is missing`)},
	} {
		assert.NotEqual(t, CauseOf(different[0]), CauseOf(different[1]))
	}
	for _, repeat := range [][2]error{
		{denied("orders"), fmt.Errorf("still waiting: %w", denied("orders"))},
		{fmt.Errorf("%w at offset 7 (after 2s)", kafka.ErrCorrupt), fmt.Errorf("%w at offset 8 (after 1m2s)", kafka.ErrCorrupt)},
		{errors.New("read tcp [fe80::1]:5001->[fe80::2]:9092: reset"), errors.New("read tcp [fe80::1]:5002->[fe80::2]:9092: reset")},
		{errors.New("bad size=17"), errors.New("bad size=18")},
	} {
		assert.Equal(t, CauseOf(repeat[0]), CauseOf(repeat[1]))
	}
}

func TestLogRateLimiterRepeatsEachReportOnItsOwnSchedule(t *testing.T) {
	var l Limiter
	now := time.Now()
	assert.True(t, l.Allow("a", now))
	assert.True(t, l.Allow("b", now.Add(time.Second)))
	assert.False(t, l.Allow("a", now.Add(RemindEvery-1)))
	assert.True(t, l.Allow("a", now.Add(RemindEvery)))
	assert.False(t, l.Allow("b", now.Add(RemindEvery)))
}

func TestLogRateLimiterAllowsEveryNewReportInBoundedMemory(t *testing.T) {
	var l Limiter
	now := time.Now()
	for i := range maxLimited + 10 {
		assert.True(t, l.Allow(fmt.Sprint(i), now))
	}
	assert.LessOrEqual(t, len(l.allowed), maxLimited)
	l.Allow("later", now.Add(RemindEvery))
	assert.Len(t, l.allowed, 1)
}

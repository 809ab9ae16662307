package turns

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// start begins the call of the next waiting message, which must be want.
func start(t *testing.T, l *Lines[string], want string, c Company) {
	t.Helper()
	got, _ := l.Next()
	require.Equal(t, want, got)
	l.Leave(got, c)
	require.True(t, l.Admits(c))
	l.Started(c)
}

func assertNoneMayStart(t *testing.T, l *Lines[string]) {
	t.Helper()
	m, ok := l.Next()
	assert.False(t, ok, "message %s may start, but must wait", m)
}

func TestRetriesThatRunAloneWaitOnlyOnceForRunningCalls(t *testing.T) {
	l := New[string](2)
	l.Started(Any)
	l.Started(Few)
	assert.False(t, l.Admits(Alone))
	l.Join("a", Alone)
	assert.True(t, l.Admits(Any), "ordinary calls may start until the next call ends")
	l.Join("b", Alone)

	l.Ended(Any)
	assert.False(t, l.Admits(Any))
	assert.False(t, l.Admits(Few))
	assertNoneMayStart(t, l)
	l.Ended(Few)
	for _, m := range []string{"a", "b"} {
		assert.False(t, l.Admits(Any))
		start(t, l, m, Alone)
		assertNoneMayStart(t, l)
		assert.False(t, l.Admits(Any))
		l.Ended(Alone)
	}
	assert.True(t, l.Admits(Any))
}

func TestRetriesWithTheirOwnConcurrencyLimitRunBesideOrdinaryCalls(t *testing.T) {
	l := New[string](2)
	for _, m := range []string{"a", "b", "c"} {
		l.Join(m, Few)
	}
	start(t, l, "a", Few)
	start(t, l, "b", Few)
	assertNoneMayStart(t, l)
	assert.True(t, l.Admits(Any))
	l.Ended(Few)
	start(t, l, "c", Few)
}

func TestRemovedRetryNoLongerBlocksOrdinaryCalls(t *testing.T) {
	l := New[string](2)
	l.Started(Any)
	l.Started(Any)
	l.Join("a", Alone)
	l.Ended(Any)
	l.Leave("another", Alone)
	assert.False(t, l.Admits(Any))
	l.Leave("a", Alone)
	assert.True(t, l.Admits(Any))
	l.Ended(Any)
	assertNoneMayStart(t, l)
}

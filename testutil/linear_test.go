package testutil

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// withClaims holds the delivery logs of a run without a violation, in which process a hands partition
// t/0 over to process b. Unlike the constant named clean, it also records the starts and ends of
// claims.
const withClaims = `
	p a ca
	k 8 9 t 0 100
	h 10 12 t 0 100 0 0
	h 20 22 t 0 100 1 2
	x 30 31 t 0 100
	p b cb
	k 34 35 t 0 200
	h 5 40 t 0 200 3 3
	h 50 52 t 0 200 4 5
`

func TestLinearizeAcceptsOneOwnerAtATime(t *testing.T) {
	for name, text := range map[string]string{
		"a handover":                         withClaims,
		"a handover without recorded claims": clean,
		"the successor logs its claim before the owner logs the end": strings.Replace(withClaims, "x 30 31 t 0 100", "x 30 90 t 0 100", 1),
		"the owner is killed before it logs its claim or the end": `
			p a ca
			h 10 12 t 0 100 0 2
			p b cb
			k 34 35 t 0 200
			h 36 37 t 0 200 1 3`,
		"a process learns of its claim after it has ended": withClaims + `
			p c cc
			k 60 61 t 0 150
			x 60 62 t 0 150`,
		"a call that was frozen between its check and its return": strings.Replace(withClaims, "h 20 22", "h 20 60", 1),
		"two readers of one process":                              strings.Replace(withClaims, "h 20 22 t 0 100 1 2", "h 11 25 t 0 100 2 2\n h 20 22 t 0 100 1 1", 1),
		"a batch with offset gaps":                                strings.Replace(withClaims, "h 20 22 t 0 100 1 2", "h 20 22 t 0 100 1 1\n h 20 22 t 0 100 7 7", 1),
		"a whole topic": `
			p a ca
			k 8 9 t -1 100
			h 10 12 t 0 100 0 0
			x 30 31 t -1 100
			p b cb
			k 34 35 t 0 200
			h 36 40 t 0 200 1 1`,
		"a claim ends and restarts under the same token": `
			p a ca
			k 8 9 t 0 100
			h 10 12 t 0 100 0 4
			x 30 31 t 0 100
			k 35 37 t 0 100
			h 36 40 t 0 100 2 6`,
		"another partition": withClaims + "p c cc\n k 33 33 t 1 150\n h 33 34 t 1 150 0 0\n h 70 71 t 1 150 1 1",
	} {
		l := Linearize(Evidence{Logs: logs(t, text)})
		assert.NoError(t, l.Err(), name)
		assert.Equal(t, l.Keys, l.Linearizable, name)
		assert.Empty(t, l.Exceptions, name)
		assert.Positive(t, l.Operations, name)
	}
}

func TestLinearizeRejectsOwnershipViolations(t *testing.T) {
	for name, c := range map[string]struct{ text, finding string }{
		"two owners alternate": {strings.Replace(withClaims, "x 30 31 t 0 100", "h 45 46 t 0 100 3 3", 1),
			"a receives 3, token 100 (from 45 to 46) fits no valid order; previous operation: b receives"},
		"a read under an old token after the successor's claim, before its first message": {
			strings.Replace(withClaims, "x 30 31 t 0 100", "h 36 38 t 0 100 3 3\n x 30 90 t 0 100", 1), "a receives 3, token 100 (from 36 to 38) fits no valid order"},
		"a delivery after the release": {strings.Replace(withClaims, "x 30 31 t 0 100", "x 30 31 t 0 100\n h 32 33 t 0 100 3 3", 1),
			"a receives 3, token 100 (from 32 to 33) fits no valid order; previous operation: a releases it, token 100"},
		"a whole-topic owner reads a partition that has a newer owner": {`
			p a ca
			k 8 9 t -1 100
			h 10 12 t 0 100 0 0
			h 36 37 t 0 100 1 1
			p b cb
			k 34 35 t 0 200
			h 35 40 t 0 200 1 1`, "a receives 1, token 100 (from 36 to 37) fits no valid order"},
		"a partition's owner reads after the whole topic has a newer owner": {`
			p a ca
			h 10 12 t 0 100 0 0
			h 36 37 t 0 100 1 1
			p b cb
			k 34 35 t -1 200
			h 50 51 t 0 200 1 1`, "a receives 1, token 100 (from 36 to 37) fits no valid order"},
		"a smaller token after a larger":                          {strings.ReplaceAll(withClaims, "t 0 200", "t 0 50"), "b receives 3, token 50"},
		"one token in two processes":                              {strings.ReplaceAll(withClaims, "t 0 200", "t 0 100"), "b claims it, token 100"},
		"an offset that goes back":                                {strings.Replace(withClaims, "h 50 52 t 0 200 4 5", "h 50 52 t 0 200 3 5", 1), "b receives 3-5, token 200"},
		"a delivery after a claim that ended and did not restart": {strings.Replace(withClaims, "x 30 31 t 0 100", "x 30 31 t 0 100\n h 60 61 t 0 100 3 3", 1), "a receives 3"},
	} {
		l := Linearize(Evidence{Logs: logs(t, c.text), FastReclaim: true})
		require.ErrorContains(t, l.Err(), c.finding, name)
		assert.Equal(t, "linearizable=0/1", l.Line(), name)
	}
	assert.ErrorContains(t, Linearize(Evidence{}).Err(), "no messages were delivered")
}

// Linearize counts the deliveries that an exception allows, and accepts no others.
func TestLinearizeCountsPermittedOverlapsSeparatelyFromViolations(t *testing.T) {
	late := strings.Replace(withClaims, "x 30 31 t 0 100", "h 45 46 t 0 100 3 3\n h 47 48 t 0 100 4 4", 1)
	reclaimed := Evidence{Logs: logs(t, strings.Replace(late, "p b cb", "p b ca", 1))}
	require.Error(t, Linearize(reclaimed).Err(), "without FastReclaim, the late deliveries should be violations")
	reclaimed.FastReclaim = true
	l := Linearize(reclaimed)
	require.NoError(t, l.Err())
	assert.Equal(t, "linearizable=1/1 fast_reclaim=2", l.Line())

	woken := "\n p stage stage\n e 24 frozen a\n e 44 woken a"
	for name, c := range map[string]struct{ text, line string }{
		"one late message":       {strings.Replace(late, "h 47 48 t 0 100 4 4", "e 1 offered a", 1) + woken, "linearizable=1/1 offered_before_a_freeze=1"},
		"two late messages":      {strings.Replace(late, "p a ca", "p a ca\n e 1 offered a", 1) + woken, "linearizable=0/1 offered_before_a_freeze=1"},
		"without ConsumeChannel": {strings.Replace(late, "h 47 48 t 0 100 4 4", "", 1) + woken, "linearizable=0/1"},
	} {
		assert.Equal(t, c.line, Linearize(Evidence{Logs: logs(t, c.text)}).Line(), name)
	}
}

func TestLinearizeLetsOffsetsRestartInARecreatedTopic(t *testing.T) {
	again := Evidence{Logs: logs(t, strings.Replace(withClaims, "h 50 52 t 0 200 4 5", "h 50 52 t 0 200 0 1", 1))}
	require.Error(t, Linearize(again).Err())
	again.Recreated = true
	require.NoError(t, Linearize(again).Err())
}

// longHistory returns delivery logs with n deliveries of partition t/0, whose owner alternates between
// processes a and b. The other arguments are the number of messages per claim and the number of
// concurrent readers.
func longHistory(n, each, readers int64) Evidence {
	by := [2]ProcessLog{{Process: "a", Client: "a"}, {Process: "b", Client: "b"}}
	for o := range n {
		l := &by[o/each%2]
		token := o / each * each
		if o == token {
			if token > 0 {
				was := &by[(o/each+1)%2]
				was.Holdings = append(was.Holdings, Holding{Place: place, Since: 10*o - 1, Noted: 10*o - 1, Token: token - each + 1, Over: true})
			}
			l.Holdings = append(l.Holdings, Holding{Place: place, Since: 10 * o, Noted: 10*o + 1, Token: token + 1})
		}
		at := 10*o + 2
		l.Handouts = append(l.Handouts, Handout{place, at - 11*(o%readers), at + 1 + o%readers, token + 1, o, o})
	}
	return Evidence{Logs: by[:]}
}

// Linearize checks a long history piece by piece, within seconds, and finds a violation anywhere in it.
func TestLinearizeChecksALongHistoryInPieces(t *testing.T) {
	for _, each := range []int64{700, 15_000} { // claims that are shorter and longer than a piece
		for _, readers := range rounds.First(1, []int64{4, 1}) {
			e := longHistory(20_000, each, readers)
			pieces, _ := splitHistory(histories(e.Logs)[place], pieceSize)
			require.GreaterOrEqual(t, len(pieces), 2)
			begun := time.Now()
			l := Linearize(e)
			require.NoError(t, l.Err())
			assert.GreaterOrEqual(t, l.Operations, 20_000)
			assert.Less(t, time.Since(begun), pieceTime)
			t.Logf("%d operations in claims of %d, %d readers: %v", l.Operations, each, readers, time.Since(begun))
			assert.Less(t, l.LeftOut, 20, "fewer than one operation in a thousand should be left out")
			for _, at := range []int64{11, 5_000, 9_999, 19_001} {
				e := longHistory(20_000, each, readers)
				hs := e.Logs[at/each%2].Handouts
				i := slices.IndexFunc(hs, func(h Handout) bool { return h.First == at })
				hs[i].First, hs[i].Last = at-10, at-10
				assert.Error(t, Linearize(e).Err(), "offset %d is redelivered in place of %d", at-10, at)
			}
		}
	}
}

// Plant adds one kind of violation at a time to valid delivery logs. Linearize must detect an overlap
// of owners, an offset that goes back, and a delivery under an old token or after the claim ended. It
// does not look for lost messages.
func TestHistoryWithAnInjectedViolationIsNotLinearizable(t *testing.T) {
	for what, seen := range map[string]bool{"overlap": true, "regression": true, "stale": true, "released": true, "loss": false} {
		e := Evidence{Logs: logs(t, withClaims), Produced: produced(0, 6)}
		require.NoError(t, Plant(&e, what), what)
		assert.Equal(t, seen, Linearize(e).Err() != nil, what)
	}
}

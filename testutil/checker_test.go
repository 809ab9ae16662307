package testutil

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// logs parses several delivery logs from one text. Each log begins with its p line.
func logs(t *testing.T, text string) []ProcessLog {
	t.Helper()
	var all []ProcessLog
	for part := range strings.SplitSeq(text, "p ") {
		if part = strings.TrimSpace(part); part == "" {
			continue
		}
		var lines strings.Builder
		lines.WriteString("p ")
		for line := range strings.SplitSeq(part, "\n") {
			lines.WriteString(strings.TrimSpace(line) + "\n")
		}
		l, err := ReadHandoutLog(strings.NewReader(lines.String()))
		require.NoError(t, err)
		all = append(all, l)
	}
	return all
}

var place = Place{"t", 0}

func produced(from, to int64) map[Place][]Span { return map[Place][]Span{place: {{from, to}}} }

// clean is a run without a violation: a hands t/0 over to b after offset 2.
const clean = `
	p a ca
	h 10 12 t 0 100 0 0
	c 13 t 0 100 0 0
	h 20 22 t 0 100 1 2
	c 23 t 0 100 1 2
	p b cb
	h 5 1000040 t 0 200 3 3
	c 1000041 t 0 200 3 3
	h 1000050 1000052 t 0 200 4 5
	c 1000053 t 0 200 4 5
`

func TestJudgeAcceptsACleanRunAndMeasuresItsHandover(t *testing.T) {
	v := Judge(Evidence{Logs: logs(t, clean), Produced: produced(0, 6)})
	require.NoError(t, v.Err())
	assert.Equal(t, "produced=6 delivered=6 lost=0 overlaps=0 regressions=0 duplicates=0 handovers=1"+
		" handover_p50_ms=1.0 handover_max_ms=1.0 failover_ms=0", v.Line())
	assert.Equal(t, []Handover{{place, "a", "b", 1000040, 1000018}}, v.Handovers)
}

func TestJudgeRejectsAnEmptyLog(t *testing.T) {
	v := Judge(Evidence{Produced: produced(0, 6)})
	require.Error(t, v.Err())
	assert.ErrorContains(t, v.Err(), "nothing was delivered")
	assert.EqualValues(t, 6, v.Lost)
	assert.ErrorContains(t, Judge(Evidence{}).Err(), "nothing was produced")
}

func TestJudgeClassifiesViolationsAndRedeliveries(t *testing.T) {
	for name, c := range map[string]struct {
		logs                                       string
		to                                         int64 // the offsets below this were produced
		lost, unknown, duplicates                  int64
		overlaps, regressions, handovers, failover int
		wantErrors                                 []string // empty for a run without a violation
		cause                                      Cause
	}{
		"a message that was never delivered": {
			logs: clean, to: 8, lost: 2, handovers: 1,
			wantErrors: []string{"lost t/0: 6-7 was never delivered"},
		},
		"a gap in the middle": {
			logs: "p a ca\nh 1 2 t 0 9 0 1\nc 3 t 0 9 0 1\nh 4 5 t 0 9 3 3\nc 6 t 0 9 3 3", to: 4, lost: 1,
			wantErrors: []string{"lost t/0: 2 was never delivered"},
		},
		"a claim that begins beyond what was finished": {
			logs: `p a ca
				h 10 12 t 0 100 0 1
				c 13 t 0 100 0 0
				p b cb
				h 20 22 t 0 200 2 3
				c 23 t 0 200 2 3`, to: 4, lost: 1, handovers: 1,
			wantErrors: []string{"lost t/0: 1 was not finished when b (token 200) began at 2"},
		},
		"an unfinished message that the last claim did not receive": {
			logs: `p a ca
				h 10 12 t 0 100 0 1
				c 13 t 0 100 0 0
				p b cb
				h 20 22 t 0 200 0 0
				c 23 t 0 200 0 0`, to: 2, lost: 1, handovers: 1, duplicates: 1, regressions: 1,
			wantErrors: []string{"1 was never finished, and the last claim (b) did not receive it"}, cause: NoCause,
		},
		"an offset that was never produced": {
			logs: clean, to: 5, unknown: 1, handovers: 1,
			wantErrors: []string{"unknown t/0: 5 was delivered but never produced"},
		},
		"an overlap: x, y, x": {
			logs: `p a ca
				h 10 12 t 0 100 0 0
				h 30 32 t 0 100 2 2
				p b cb
				h 20 22 t 0 200 1 1`, to: 3, overlaps: 1, handovers: 1,
			wantErrors: []string{"overlap t/0: a (token 100) and b (token 200)"},
		},
		"an overlap: y, x, y": {
			logs: `p a ca
				h 20 22 t 0 100 1 1
				p b cb
				h 10 12 t 0 200 0 0
				h 30 32 t 0 200 2 2`, to: 3, overlaps: 1, handovers: 1,
			wantErrors: []string{"overlap"},
		},
		"no overlap if the old owner's call began first": { // the old owner was frozen during its call
			logs: `p a ca
				h 10 12 t 0 100 0 0
				h 15 99 t 0 100 1 1
				p b cb
				h 20 22 t 0 200 1 2
				p boss
				e 14 frozen a`, to: 3, duplicates: 1, cause: AfterFreeze,
		},
		"no overlap in touching intervals": {
			logs: `p a ca
				h 10 12 t 0 100 0 0
				h 22 32 t 0 100 2 2
				p b cb
				h 12 22 t 0 200 1 1`, to: 3, handovers: 1,
		},
		"an old owner reads after the new owner's first message": {
			logs: `p a ca
				h 30 32 t 0 100 1 1
				p b cb
				h 10 12 t 0 200 0 0`, to: 2, regressions: 1, handovers: 1,
			wantErrors: []string{"a requested and received a message under token 100 after b had one under token 200"},
		},
		"an offset that goes back in one claim": {
			logs: "p a ca\nh 10 12 t 0 100 0 1\nh 20 22 t 0 100 1 2", to: 3, regressions: 1, duplicates: 1,
			wantErrors: []string{"a, token 100: offset 1 after offset 1"},
		},
		"concurrent calls may return offsets in any order": {
			logs: "p a ca\nh 10 20 t 0 100 1 1\nh 15 25 t 0 100 0 0", to: 2,
		},
		"one token in two processes": {
			logs: "p a ca\nh 10 12 t 0 100 0 0\np b cb\nh 20 22 t 0 100 1 1", to: 2, regressions: 1,
			wantErrors: []string{"token 100 is used by a and by b"},
		},
		"finished messages are redelivered without cause": {
			logs: `p a ca
				h 10 12 t 0 100 0 2
				c 13 t 0 100 0 1
				p b cb
				h 20 22 t 0 200 0 2
				c 23 t 0 200 0 2`, to: 3, regressions: 1, duplicates: 3, handovers: 1, cause: NoCause,
			wantErrors: []string{"regression t/0: b received 0-1 again, which a had finished"},
		},
		"an unfinished message is redelivered": {
			logs: `p a ca
				h 10 12 t 0 100 0 1
				c 13 t 0 100 0 0
				p b cb
				h 20 22 t 0 200 1 1
				c 23 t 0 200 1 1`, to: 2, duplicates: 1, handovers: 1, cause: NotFinished,
		},
		"finished messages above an unfinished one are redelivered": {
			logs: `p a ca
				h 10 12 t 0 100 0 3
				c 13 t 0 100 0 0
				c 13 t 0 100 2 3
				p b cb
				h 20 22 t 0 200 1 3
				c 23 t 0 200 1 3`, to: 4, duplicates: 3, handovers: 1, cause: AboveOne,
		},
		"a message finished after the handover counts as unfinished": {
			logs: `p a ca
				h 10 12 t 0 100 0 3
				c 13 t 0 100 0 0
				c 13 t 0 100 2 3
				c 25 t 0 100 1 1
				p b cb
				h 20 22 t 0 200 1 1
				p d cd
				h 30 32 t 0 300 1 3
				c 33 t 0 300 1 3`, to: 4, duplicates: 4, handovers: 2,
		},
		"a finished message below an unfinished one must not be redelivered": {
			logs: `p a ca
				h 10 12 t 0 100 0 3
				c 13 t 0 100 0 1
				c 13 t 0 100 3 3
				p b cb
				h 20 22 t 0 200 1 3
				c 23 t 0 200 1 3`, to: 4, duplicates: 3, regressions: 1, handovers: 1,
			wantErrors: []string{"regression t/0: b received 1 again, which a had finished"},
		},
		"a killed process's unsaved commits are redelivered": {
			logs: `p a ca
				h 10 12 t 0 100 0 1
				c 13 t 0 100 0 1
				p b cb
				h 20 1000000022 t 0 200 1 1
				c 1000000023 t 0 200 1 1
				p boss
				e 14 killed a`, to: 2, duplicates: 1, failover: 1, cause: AfterKill,
		},
		"a redelivery is attributed to the last claim that had the message": {
			logs: `p z cz
				h 10 12 t 0 50 0 0
				c 13 t 0 50 0 0
				p a ca
				h 15 1000000022 t 0 100 0 0
				p b cb
				h 20 1000000040 t 0 200 0 0
				c 1000000041 t 0 200 0 0
				p boss
				e 14 killed z`, to: 1, duplicates: 2, handovers: 1, failover: 1, cause: AfterKill,
		},
		"a restart under the same client ID is not a handover": {
			logs: "p a1 ca\nh 10 12 t 0 100 0 0\nc 13 t 0 100 0 0\np a2 ca\nh 20 22 t 0 200 1 1\nc 23 t 0 200 1 1", to: 2,
		},
		"a move from a frozen process is not a handover": {
			logs: `p a ca
				h 10 12 t 0 100 0 0
				c 13 t 0 100 0 0
				p b cb
				h 20 22 t 0 200 1 1
				c 23 t 0 200 1 1
				p boss
				e 14 frozen a`, to: 2,
		},
		"a kill before the claim does not excuse a redelivery": {
			logs: `p a ca
				h 10 12 t 0 100 0 1
				c 13 t 0 100 0 1
				p b cb
				h 20 22 t 0 200 1 1
				c 23 t 0 200 1 1
				p boss
				e 5 killed a
				e 14 killed b`, to: 2, duplicates: 1, regressions: 1, handovers: 1, cause: NoCause,
			wantErrors: []string{"b received 1 again"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			v := Judge(Evidence{Logs: logs(t, c.logs), Produced: produced(0, c.to)})
			assert.Equal(t, c.lost, v.Lost, "lost")
			assert.Equal(t, c.unknown, v.Unknown, "unknown")
			assert.Equal(t, c.duplicates, v.Duplicates, "duplicates")
			assert.Equal(t, c.overlaps, v.Overlaps, "overlaps")
			assert.Equal(t, c.regressions, v.Regressions, "regressions")
			assert.Len(t, v.Handovers, c.handovers, "handovers")
			assert.Len(t, v.Failovers, c.failover, "failovers")
			if c.cause != "" {
				require.NotEmpty(t, v.Repeats)
				assert.Equal(t, c.cause, v.Repeats[0].Cause)
			}
			if len(c.wantErrors) == 0 {
				assert.NoError(t, v.Err())
			}
			for _, s := range c.wantErrors {
				assert.ErrorContains(t, v.Err(), s)
			}
		})
	}
}

func TestJudgeRejectsRedeliveryOfAMessageFinishedLongBeforeAKill(t *testing.T) {
	const run = `
		p a ca
		h 10 12 t 0 100 0 1
		c 1000 t 0 100 0 0
		c 4000 t 0 100 1 1
		p b cb
		h 20 6000 t 0 200 0 1
		c 6001 t 0 200 0 1
		p boss
		e 5000 killed a`
	e := Evidence{Logs: logs(t, run), Produced: produced(0, 2)}
	assert.NoError(t, Judge(e).Err(), "the check should be off by default")
	e.CommitWithin = 2000 * time.Nanosecond
	v := Judge(e)
	assert.Equal(t, 1, v.Regressions)
	assert.ErrorContains(t, v.Err(), "b received 0 again")
}

func TestJudgeAllowsRedeliveryAfterAFailedCommit(t *testing.T) {
	const run = `
		p a ca
		h 10 12 t 0 100 0 2
		c 20 t 0 100 1 2
		c 30 t 0 100 0 0
		%sp b cb
		h 20 40 t 0 200 0 2
		c 50 t 0 200 0 2`
	v := Judge(Evidence{Logs: logs(t, fmt.Sprintf(run, "")), Produced: produced(0, 3)})
	assert.ErrorContains(t, v.Err(), "b received 0-2 again, which a had finished")

	v = Judge(Evidence{Logs: logs(t, fmt.Sprintf(run, "r 31 t 0 100 0 0\n")), Produced: produced(0, 3)})
	require.NoError(t, v.Err(), "the committed offset could not pass offset 0, so the later messages may be redelivered too")
	assert.Equal(t, []Duplicate{{place, Span{1, 3}, "a", "b", AboveOne}, {place, Span{0, 1}, "a", "b", NotFinished}}, v.Repeats)

	v = Judge(Evidence{Logs: logs(t, fmt.Sprintf(run, "r 31 t 0 99 0 0\n")), Produced: produced(0, 3)})
	assert.Error(t, v.Err(), "a refused commit under another token should excuse nothing")
}

func TestCheckersExcuseOverlapsOnlyWhileCoordinationRecordsAreLost(t *testing.T) {
	const run = `
		p a ca
		h 1000 1002 t 0 100 0 0
		c 1003 t 0 100 0 0
		h 1500 1502 t 0 101 1 1
		c 1503 t 0 101 1 1
		h 3000 3002 t 0 101 2 2
		c 3003 t 0 101 2 2
		p b cb
		h 2000 2002 t 0 101 1 1
		c 2003 t 0 101 1 1
		h 3500 3502 t 0 101 2 3
		c 3503 t 0 101 2 3`
	e := Evidence{Logs: logs(t, run), Produced: produced(0, 4), CommitWithin: 100 * time.Nanosecond}
	check := func(losses ...Loss) *Verdict { e.Losses = losses; return Judge(e) }

	v := check()
	assert.ErrorContains(t, v.Err(), "token 101 is used by a and by b")
	assert.Error(t, Linearize(e).Err())

	v = check(Loss{1400, 1900, 3100})
	require.NoError(t, v.Err())
	assert.Equal(t, 1, v.Excused)
	assert.EqualValues(t, 2, v.Duplicates)
	for _, d := range v.Repeats {
		assert.Equal(t, AfterLoss, d.Cause)
	}
	l := Linearize(e)
	require.NoError(t, l.Err())
	assert.Equal(t, map[Exception]int{RecordsLost: 1}, l.Exceptions)

	v = check(Loss{1400, 1900, 2900})
	assert.ErrorContains(t, v.Err(), "received messages alternately", "a kept reading after the loss period")
	assert.Error(t, Linearize(e).Err())
	v = check(Loss{1400, 2500, 3100})
	assert.ErrorContains(t, v.Err(), "token 101 is used by a and by b", "b's claim began before the election")
	assert.Error(t, Linearize(e).Err())
	v = check(Loss{1650, 1900, 3100})
	assert.ErrorContains(t, v.Err(), "b received 1 again", "a had committed the message before the loss")
	e.Produced = produced(0, 5)
	assert.EqualValues(t, 1, check(Loss{1400, 1900, 3100}).Lost, "a loss of coordination records should never excuse a lost message")
}

func TestCheckersRenumberFencingTokensAfterCoordinationRecordsAreLost(t *testing.T) {
	all := logs(t, `
		p a ca
		k 10 11 t 0 101
		h 12 13 t 0 101 0 0
		c 14 t 0 101 0 0
		x 60 61 t 0 101
		k 70 71 t 0 101
		h 72 73 t 0 101 0 0
		c 74 t 0 101 0 0
		r 75 t 0 101 0 0
		p b cb
		k 20 21 t 1 103
		h 22 23 t 1 103 0 0
		p c cc
		k 80 81 t -1 102
		h 82 83 t 1 102 0 0`)
	got := renumberTokens(all, []Loss{{30, 50, 90}})
	token := func(l *ProcessLog) []int64 {
		var ts []int64
		for _, h := range l.Handouts {
			ts = append(ts, h.Token)
		}
		return ts
	}
	assert.Equal(t, []int64{101, 104}, token(&got[0]), "two claims with one token should get different tokens")
	assert.Equal(t, []int64{101, 101, 104}, []int64{got[0].Holdings[0].Token, got[0].Holdings[1].Token, got[0].Holdings[2].Token})
	assert.EqualValues(t, 104, got[0].Finishes[1].Token)
	assert.EqualValues(t, 104, got[0].Refusals[0].Token)
	assert.Equal(t, []int64{103}, token(&got[1]))
	assert.Equal(t, []int64{105}, token(&got[2]), "a claim of a whole topic")
	assert.Equal(t, []int64{101, 101}, token(&all[0]), "the original logs should be unchanged")
}

func TestJudgeSeparatesRestartsFromOtherFailovers(t *testing.T) {
	const run = `
		p a1 ca
		h 10 12 t 0 100 0 0
		h 11 13 t 1 101 0 0
		c 14 t 0 100 0 0
		c 15 t 1 101 0 0
		p a2 ca
		h 20 9000000 t 0 200 1 1
		c 9000001 t 0 200 1 1
		p b cb
		h 20 5000100 t 1 201 1 1
		c 5000101 t 1 201 1 1
		p boss
		e 100 killed a1`
	v := Judge(Evidence{Logs: logs(t, run), Produced: map[Place][]Span{{"t", 0}: {{0, 2}}, {"t", 1}: {{0, 2}}}})
	require.NoError(t, v.Err())
	require.Len(t, v.Failovers, 2)
	assert.False(t, v.Failovers[0].Restart, "failovers should be ordered by time, not by partition")
	assert.True(t, v.Failovers[1].Restart)
	assert.Equal(t, 5*time.Millisecond, v.LongestFailover())
	assert.Empty(t, v.Handovers, "a failover should not count as a handover")
}

func TestJudgeDetectsInjectedOverlapLossAndRegression(t *testing.T) {
	for _, what := range []string{"overlap", "loss", "regression"} {
		e := Evidence{Logs: logs(t, clean), Produced: produced(0, 6)}
		require.NoError(t, Plant(&e, what))
		v := Judge(e)
		require.Error(t, v.Err(), what)
		assert.Equal(t, what == "overlap", v.Overlaps > 0, "%s: %v", what, v.Err())
		assert.Equal(t, what == "loss", v.Lost > 0, "%s: %v", what, v.Err())
		if what == "regression" {
			assert.Positive(t, v.Regressions, "%v", v.Err())
		}
	}
	e := Evidence{Logs: logs(t, "p a ca\nh 10 12 t 0 100 0 0\nh 20 22 t 0 300 1 1\nh 30 32 t 0 300 2 2"), Produced: produced(0, 3)}
	require.NoError(t, Plant(&e, "overlap"))
	assert.Equal(t, 1, Judge(e).Overlaps, "two deliveries under one token should be enough to plant an overlap")
	assert.Error(t, Plant(&e, "nonsense"))
	for _, what := range []string{"overlap", "loss", "regression"} {
		assert.Error(t, Plant(&Evidence{}, what), what)
	}
}

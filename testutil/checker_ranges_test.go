package testutil

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestJudgeRejectsRedeliveryOfRecordedFinishedRanges(t *testing.T) {
	// Process a finishes offset 1 and never starts 0 or 2.
	const a = "p a ca\ne 1 concurrent a\nh 10 12 t 0 100 1 1\nc 13 t 0 100 1 1\n"
	const killed = "e 50 killed a\n"
	const b = "p b cb\nh 60 61 t 0 200 0 0\nc 62 t 0 200 0 0\n"
	const skips, repeats = "h 70 71 t 0 200 2 3\nc 72 t 0 200 2 3", "h 70 71 t 0 200 1 3\nc 72 t 0 200 1 3"
	for name, test := range map[string]struct {
		logs    string
		exact   bool
		finding string
	}{
		"range skipped":               {a + b + skips, true, ""},
		"range dropped":               {a + b + repeats, false, ""},
		"range dropped after a kill":  {a + killed + b + repeats, false, ""},
		"range required":              {a + b + repeats, true, "b received 1 again"},
		"range required after a kill": {a + killed + b + repeats, true, "b received 1 again"},
		"range too long":              {a + "h 14 15 t 0 100 2 2\n" + b + "h 70 71 t 0 200 3 3", false, "2 was never finished"},
		"repeat below the commit":     {a + "h 9 14 t 0 100 0 0\nc 15 t 0 100 0 0\n" + b + skips, false, "b received 0 again"},
	} {
		err := Judge(Evidence{Logs: logs(t, test.logs), Produced: produced(0, 4), CommitWithin: 5, FinishedRanges: test.exact}).Err()
		if test.finding == "" {
			assert.NoError(t, err, name)
		} else {
			assert.ErrorContains(t, err, test.finding, name)
		}
	}
}

// A loss of coordination records rewinds the partition to offset 0. Process b takes over, and hands the
// partition over to c after the loss without having started offset 1.
func TestJudgeExcusesRepeatsByLaterOwnersAfterCoordinationRecordLoss(t *testing.T) {
	const run = `
		p a ca
		h 100 102 t 0 100 0 2
		c 103 t 0 100 0 2
		p b cb
		e 1 concurrent b
		h 200 201 t 0 200 0 0
		c 202 t 0 200 0 0
		h 210 211 t 0 200 2 2
		c 212 t 0 200 2 2
		p c cc
		h 900 901 t 0 300 1 1
		c 902 t 0 300 1 1`
	check := func(losses ...Loss) error {
		return Judge(Evidence{Logs: logs(t, run), Produced: produced(0, 3), CommitWithin: 20, Losses: losses}).Err()
	}
	assert.NoError(t, check(Loss{110, 150, 300}))
	assert.ErrorContains(t, check(Loss{140, 150, 300}), "c received 1 again", "a had committed it before the loss")
	assert.ErrorContains(t, check(Loss{110, 150, 190}), "c received 1 again", "b took over after the loss")

	second := Loss{800, 950, 1000}
	assert.NoError(t, check(Loss{110, 150, 300}, second), "c took over during a second loss")
	assert.ErrorContains(t, check(Loss{140, 150, 300}, second), "c received 1 again", "a had committed it before both losses")
}

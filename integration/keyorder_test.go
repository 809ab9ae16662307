package integration

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/testutil"
)

// keyOfOffset returns the key that the Run workers of testutil/workers give a message.
func keyOfOffset(offset int64) int64 { return offset / 2 % 4 }

// handling describes the last processing of a message. Processings are ordered by fencing token and
// then by time, as a database that checks tokens would order them.
type handling struct {
	offset, token, at int64
	process           string
	inKeyOrder        bool // the process uses Run
}

func (h handling) after(other handling) bool {
	return cmp.Or(cmp.Compare(h.token, other.token), cmp.Compare(h.at, other.at)) > 0
}

// checkNewestMessageIsLast checks that the last message processed for each key is its newest. It fails
// if an older message is processed after Run has finished a newer one of the same key, unless the newer
// one is then repeated too. Further messages of the key would hide such a violation, so every message
// is checked as if it were the last of its key.
//
// Two cases are excused. The newer message may have been deleted before it could be repeated: each
// entry of deleted covers the offsets up to its Last. Or the coordination topic may have lost records
// between the processing of the two messages.
func checkNewestMessageIsLast(logs []testutil.ProcessLog, deleted []testutil.Finish, losses []testutil.Loss) error {
	var errs []error
	for place, last := range lastHandlings(logs) {
		latest := map[int64]handling{} // for each key, the most recently processed message among the offsets visited so far
		for _, offset := range slices.Sorted(maps.Keys(last)) {
			newer, key := last[offset], keyOfOffset(offset)
			older, ok := latest[key]
			if !ok || !older.after(newer) {
				latest[key] = newer
				continue
			}
			gone := slices.ContainsFunc(deleted, func(d testutil.Finish) bool { return d.Place == place && offset <= d.Last })
			lost := slices.ContainsFunc(losses, func(l testutil.Loss) bool {
				return l.From <= max(older.at, newer.at) && min(older.at, newer.at) <= l.To
			})
			if newer.inKeyOrder && !gone && !lost && len(errs) < 10 {
				errs = append(errs, fmt.Errorf("%v: key %d ends on offset %d (%s, token %d), after offset %d (%s, token %d)",
					place, key, older.offset, older.process, older.token, offset, newer.process, newer.token))
			}
		}
	}
	return errors.Join(errs...)
}

func lastHandlings(logs []testutil.ProcessLog) map[testutil.Place]map[int64]handling {
	last := map[testutil.Place]map[int64]handling{}
	for _, log := range logs {
		inKeyOrder := slices.ContainsFunc(log.Happenings, func(h testutil.Happening) bool { return h.What == testutil.Concurrent })
		for _, f := range log.Finishes {
			if last[f.Place] == nil {
				last[f.Place] = map[int64]handling{}
			}
			for offset := f.First; offset <= f.Last; offset++ {
				h := handling{offset, f.Token, f.At, log.Process, inKeyOrder}
				if before, ok := last[f.Place][offset]; !ok || h.after(before) {
					last[f.Place][offset] = h
				}
			}
		}
	}
	return last
}

func TestKeyOrderCheckerFindsAnOlderMessageHandledLast(t *testing.T) {
	place := testutil.Place{Topic: "t"}
	// run returns the log of a Run worker that finishes offsets in the given order, from time at.
	run := func(token, at int64, offsets ...int64) testutil.ProcessLog {
		log := testutil.ProcessLog{Process: fmt.Sprint("p", token), Happenings: []testutil.Happening{{What: testutil.Concurrent}}}
		for i, offset := range offsets {
			log.Finishes = append(log.Finishes, testutil.Finish{Place: place, At: at + int64(i), Token: token, First: offset, Last: offset})
		}
		return log
	}
	unordered := run(1, 100, 1, 0)
	unordered.Happenings = nil
	planted := []testutil.ProcessLog{run(1, 100, 0, 1), run(2, 200, 0)}
	const found = "t/0: key 0 ends on offset 0 (p2, token 2), after offset 1 (p1, token 1)"

	for name, test := range map[string]struct { // offsets 0, 1, 8 and 9 have the same key
		logs    []testutil.ProcessLog
		deleted []testutil.Finish
		losses  []testutil.Loss
		want    string
	}{
		"only the older message is repeated": {logs: planted, want: found},
		"a later message hides it":           {logs: []testutil.ProcessLog{run(1, 100, 0, 1), run(2, 200, 0, 8)}, want: found},
		"an unrelated loss":                  {logs: planted, losses: []testutil.Loss{{From: 300, To: 400}}, want: found},
		"only the older message is deleted":  {logs: planted, deleted: []testutil.Finish{{Place: place, Last: 0}}, want: found},
		"both are repeated":                  {logs: []testutil.ProcessLog{run(1, 100, 0, 1), run(2, 200, 0), run(3, 300, 1)}},
		"different keys":                     {logs: []testutil.ProcessLog{run(1, 100, 2, 0), run(2, 200, 0)}},
		"a fenced worker finishes late":      {logs: []testutil.ProcessLog{run(1, 300, 0), run(2, 200, 0, 1)}},
		"a worker without key order":         {logs: []testutil.ProcessLog{unordered}},
		"both are deleted":                   {logs: planted, deleted: []testutil.Finish{{Place: place, Last: 1}}},
		"the coordination topic lost them":   {logs: planted, losses: []testutil.Loss{{From: 150, To: 160}}},
	} {
		if err := checkNewestMessageIsLast(test.logs, test.deleted, test.losses); test.want == "" {
			assert.NoError(t, err, name)
		} else {
			assert.EqualError(t, err, test.want, name)
		}
	}
}

package integration

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/testenv/hooklog"
	"github.com/kafka-marshal/marshal/testutil"
)

// tenure is the time from a successful OnAssigned to the OnRevoked or OnLost that follows it.
type tenure struct {
	testutil.Place // partition -1: the whole topic
	token          int64
	assigned       int64        // when OnAssigned returned
	endedBy        hooklog.Hook // the hook that ended the tenure, or empty if it has not ended
	ended          int64        // when that hook started
	saved          int64        // when OnRevoked returned, if it met its deadline; otherwise 0
}

// hookChecker checks the calls of claim hooks against each other and against the delivery logs.
type hookChecker struct {
	logs   []testutil.ProcessLog
	losses []testutil.Loss
	errs   []error
}

// checkHooks fails if a process with hooks breaks one of these rules:
//
//   - The hooks of a partition do not overlap.
//   - Exactly one OnRevoked or OnLost follows each successful OnAssigned, unless the process is killed.
//   - Messages are delivered only between the two.
//   - The next owner does not start before a timely OnRevoked has returned. A loss of the coordination
//     topic excuses that. So does the re-creation of a topic, which ends its claims at once.
//
// All processes must have ended.
func checkHooks(hooks map[string][]hooklog.Entry, logs []testutil.ProcessLog, losses []testutil.Loss, recreated string) error {
	c := &hookChecker{logs: logs, losses: losses}
	for _, log := range logs {
		entries, ok := hooks[log.Process]
		if !ok {
			continue
		}
		tenures := c.tenures(log.Process, entries)
		c.checkDeliveries(log, tenures)
		for _, t := range slices.Concat(slices.Collect(maps.Values(tenures))...) {
			if t.endedBy == "" && !c.killed(log.Process) {
				c.fail(log.Process, t.Place, t.token, "neither OnRevoked nor OnLost followed OnAssigned")
			}
			if t.Topic != recreated {
				c.checkSuccessors(log.Process, t)
			}
		}
	}
	return errors.Join(c.errs...)
}

func (c *hookChecker) fail(process string, place testutil.Place, token int64, format string, args ...any) {
	if len(c.errs) < 20 {
		c.errs = append(c.errs, fmt.Errorf("%s, %v, token %d: %s", process, place, token, fmt.Sprintf(format, args...)))
	}
}

func (c *hookChecker) killed(process string) bool {
	return slices.ContainsFunc(c.logs, func(log testutil.ProcessLog) bool {
		return slices.ContainsFunc(log.Happenings, func(h testutil.Happening) bool { return h.What == testutil.Killed && h.Process == process })
	})
}

// tenures checks the order of one process's hook calls. For each partition, it returns the periods from
// a successful OnAssigned to the next OnRevoked or OnLost, oldest first.
func (c *hookChecker) tenures(process string, entries []hooklog.Entry) map[testutil.Place][]*tenure {
	all, open, running := map[testutil.Place][]*tenure{}, map[testutil.Place]*tenure{}, map[testutil.Place]hooklog.Hook{}
	for _, e := range entries {
		place := testutil.Place{Topic: e.Topic, Partition: e.Partition}
		if e.Returned {
			delete(running, place)
			switch ts := all[place]; {
			case e.OK && e.Hook == hooklog.Assigned:
				open[place] = &tenure{Place: place, token: e.Token, assigned: e.At, ended: math.MaxInt64}
				all[place] = append(ts, open[place])
			case e.OK && len(ts) > 0 && ts[len(ts)-1].token == e.Token:
				ts[len(ts)-1].saved = e.At
			}
			continue
		}
		if other, ok := running[place]; ok {
			c.fail(process, place, e.Token, "%s started while %s was running", e.Hook, other)
		}
		running[place] = e.Hook
		switch t := open[place]; {
		case e.Hook == hooklog.Assigned && t != nil:
			c.fail(process, place, e.Token, "OnAssigned started before the OnRevoked or OnLost of token %d", t.token)
		case e.Hook == hooklog.Assigned:
		case t == nil || t.token != e.Token:
			c.fail(process, place, e.Token, "%s has no successful OnAssigned of its own", e.Hook)
		default:
			t.endedBy, t.ended = e.Hook, e.At
			delete(open, place)
		}
	}
	return all
}

// begunBy returns the periods of ownership (tenures) under a fencing token that had begun by the given
// time, oldest first. One token has several if a handover is cancelled or the topic is re-created.
func begunBy(tenures map[testutil.Place][]*tenure, p testutil.Place, token, at int64) []*tenure {
	p.Topic, _, _ = strings.Cut(p.Topic, "#") // see testutil.NameLives
	all := slices.Concat(tenures[p], tenures[testutil.Place{Topic: p.Topic, Partition: -1}])
	return slices.DeleteFunc(all, func(t *tenure) bool { return t.token != token || t.assigned > at })
}

// checkDeliveries reports each message that was not delivered between an OnAssigned and the OnRevoked
// or OnLost that follows it, under the message's fencing token.
func (c *hookChecker) checkDeliveries(log testutil.ProcessLog, tenures map[testutil.Place][]*tenure) {
	// With Run, a logged delivery begins when the message is queued, so only its end time shows when the handler ran.
	underRun := slices.ContainsFunc(log.Happenings, func(h testutil.Happening) bool { return h.What == testutil.Concurrent })
	for _, h := range log.Handouts {
		begun := begunBy(tenures, h.Place, h.Token, h.After)
		if len(begun) == 0 {
			c.fail(log.Process, h.Place, h.Token, "offset %d was delivered before OnAssigned had returned", h.First)
			continue
		}
		last := begun[len(begun)-1]
		if h.Before > last.ended || underRun && last.endedBy == hooklog.Revoked && h.After > last.ended {
			c.fail(log.Process, h.Place, h.Token, "offset %d was delivered after %s had started", h.First, last.endedBy)
		}
	}
}

// checkSuccessors reports each later claim of the partition that started before the previous owner's
// OnRevoked returned. It applies only to an OnRevoked that met its deadline.
func (c *hookChecker) checkSuccessors(process string, t *tenure) {
	if slices.ContainsFunc(c.losses, func(l testutil.Loss) bool { return l.From <= t.saved && t.ended <= l.To }) {
		return
	}
	for _, log := range c.logs {
		for _, h := range log.Holdings {
			// Fencing tokens can restart lower after a loss of coordination records, so an earlier
			// claim may have a higher token.
			lost := slices.ContainsFunc(c.losses, func(l testutil.Loss) bool { return l.From <= h.Noted && h.Noted <= l.To })
			if !h.Over && !lost && h.Place == t.Place && h.Token > t.token && h.Noted < t.saved {
				c.fail(process, t.Place, t.token, "%s started with token %d before OnRevoked had returned", log.Process, h.Token)
			}
		}
	}
}

// separateRestarts returns the delivery logs with a separate fencing token for each successful
// OnAssigned, in the order of the real tokens. The checker testutil.Judge expects offsets to rise under
// each token. However, a handover that is cancelled after OnRevoked restarts the claim at its committed
// offsets, under the same token. The tokens of finished messages stay unchanged, because Judge ignores
// them.
func separateRestarts(hooks map[string][]hooklog.Entry, logs []testutil.ProcessLog) []testutil.ProcessLog {
	const mostRestarts = 100
	least := int64(math.MaxInt64) // real tokens are too large to multiply
	for _, log := range logs {
		for _, h := range log.Handouts {
			least = min(least, h.Token)
		}
	}
	first := func(token int64) int64 { return (token - least) * mostRestarts }
	var separated []testutil.ProcessLog
	for _, log := range logs {
		tenures := new(hookChecker).tenures(log.Process, hooks[log.Process])
		restarts := func(p testutil.Place, token, at int64) int64 {
			return int64(max(len(begunBy(tenures, p, token, at))-1, 0))
		}
		out := log
		out.Handouts, out.Holdings, out.Refusals = nil, nil, nil
		for _, h := range log.Handouts {
			h.Token = first(h.Token) + restarts(h.Place, h.Token, h.After)
			out.Handouts = append(out.Handouts, h)
		}
		for _, h := range log.Holdings {
			h.Token = first(h.Token)
			out.Holdings = append(out.Holdings, h)
		}
		for _, f := range log.Refusals { // the failed commit may be for a message from before any of the claim's restarts
			token := f.Token
			for n := range restarts(f.Place, token, f.At) + 1 {
				f.Token = first(token) + n
				out.Refusals = append(out.Refusals, f)
			}
		}
		separated = append(separated, out)
	}
	return separated
}

// A claim restarts under the same fencing token. The delivery checker must accept the redelivery of a
// message only if it was unfinished at the restart, or if its commit failed.
func TestCheckerAllowsARestartedClaimToRepeatUnfinishedWork(t *testing.T) {
	const token = 1 << 61
	place := testutil.Place{Topic: "t"}
	hooks := map[string][]hooklog.Entry{}
	log := testutil.ProcessLog{Process: "a", Finishes: []testutil.Finish{{Place: place, At: 40, Token: token}}}
	for _, at := range []int64{10, 30} {
		hooks["a"] = append(hooks["a"], hooklog.Entry{At: at, Hook: hooklog.Assigned, Topic: "t", Token: token, Returned: true, OK: true})
		log.Handouts = append(log.Handouts, testutil.Handout{Place: place, Before: at + 1, After: at + 2, Token: token})
	}
	checkDeliveries := func() error {
		logs := separateRestarts(hooks, []testutil.ProcessLog{log})
		return testutil.Judge(testutil.Evidence{Logs: logs, Produced: map[testutil.Place][]testutil.Span{place: {{To: 1}}}}).Err()
	}
	assert.NoError(t, checkDeliveries())
	log.Finishes[0].At = 20
	assert.ErrorContains(t, checkDeliveries(), "which a had finished")
	log.Refusals = []testutil.Finish{{Place: place, At: 35, Token: token}}
	assert.NoError(t, checkDeliveries())
}

func TestHookCheckerFindsHooksOutOfOrder(t *testing.T) {
	place := testutil.Place{Topic: "t"}
	type calls = []hooklog.Entry
	call := func(hook hooklog.Hook, token, from, to int64, ok bool) calls {
		return calls{{At: from, Hook: hook, Topic: "t", Token: token}, {At: to, Hook: hook, Topic: "t", Token: token, Returned: true, OK: ok}}
	}
	assigned, revoked, lost := call(hooklog.Assigned, 1, 10, 20, true), call(hooklog.Revoked, 1, 50, 60, true), call(hooklog.Lost, 1, 70, 80, false)
	clean := slices.Concat(assigned, revoked)
	again := slices.Concat(call(hooklog.Assigned, 1, 62, 64, true), lost)
	whole := slices.Clone(clean)
	for i := range whole {
		whole[i].Partition = -1
	}

	for name, test := range map[string]struct {
		calls     calls
		delivered [2]int64 // when the delivering call started and when it returned
		event     testutil.Event
		successor int64 // when the next owner's claim starts
		losses    []testutil.Loss
		want      string
	}{
		"a handover":                       {calls: clean, delivered: [2]int64{5, 21}, successor: 61},
		"a whole topic":                    {calls: whole, delivered: [2]int64{5, 21}},
		"a retried OnAssigned":             {calls: slices.Concat(call(hooklog.Assigned, 1, 1, 2, false), clean)},
		"a cancelled drain":                {calls: slices.Concat(clean, again), delivered: [2]int64{55, 65}, event: testutil.Concurrent},
		"a kill":                           {calls: assigned, event: testutil.Killed},
		"a late OnRevoked":                 {calls: slices.Concat(assigned, call(hooklog.Revoked, 1, 50, 60, false)), successor: 55},
		"two owners after a loss":          {calls: clean, successor: 30, losses: []testutil.Loss{{From: 25, To: 52}}},
		"a handler after OnLost":           {calls: slices.Concat(assigned, lost), delivered: [2]int64{30, 71}, event: testutil.Concurrent},
		"an early delivery":                {calls: clean, delivered: [2]int64{5, 19}, want: "offset 0 was delivered before OnAssigned had returned"},
		"no hook at all":                   {delivered: [2]int64{5, 19}, want: "offset 0 was delivered before OnAssigned had returned"},
		"a late delivery":                  {calls: clean, delivered: [2]int64{51, 52}, want: "offset 0 was delivered after OnRevoked had started"},
		"a late handler":                   {calls: clean, delivered: [2]int64{30, 52}, event: testutil.Concurrent, want: "offset 0 was delivered after OnRevoked had started"},
		"between two tenures":              {calls: slices.Concat(clean, again), delivered: [2]int64{61, 63}, want: "offset 0 was delivered after OnRevoked had started"},
		"overlapping hooks":                {calls: slices.Concat(assigned, revoked[:1], again), want: "OnAssigned started while OnRevoked was running"},
		"no OnRevoked or OnLost":           {calls: assigned, want: "neither OnRevoked nor OnLost followed OnAssigned"},
		"both OnRevoked and OnLost":        {calls: slices.Concat(clean, lost), want: "OnLost has no successful OnAssigned of its own"},
		"OnLost after a failed OnAssigned": {calls: slices.Concat(call(hooklog.Assigned, 1, 1, 2, false), lost), want: "OnLost has no successful OnAssigned of its own"},
		"OnAssigned twice":                 {calls: slices.Concat(assigned, again), event: testutil.Killed, want: "OnAssigned started before the OnRevoked or OnLost of token 1"},
		"an early successor":               {calls: clean, successor: 55, want: "b started with token 2 before OnRevoked had returned"},
		"an early successor after a loss":  {calls: clean, successor: 45, losses: []testutil.Loss{{From: 1, To: 5}}, want: "b started with token 2 before OnRevoked had returned"},
	} {
		logs := []testutil.ProcessLog{{Process: "a", Happenings: []testutil.Happening{{What: test.event, Process: "a"}}}, {Process: "b"}}
		if d := test.delivered; d[1] > 0 {
			logs[0].Handouts = []testutil.Handout{{Place: place, Before: d[0], After: d[1], Token: 1}}
		}
		if test.successor > 0 {
			logs[1].Holdings = []testutil.Holding{{Place: place, Noted: test.successor, Token: 2}}
		}
		if err := checkHooks(map[string]calls{"a": test.calls}, logs, test.losses, ""); test.want == "" {
			assert.NoError(t, err, name)
		} else {
			assert.EqualError(t, err, "a, t/0, token 1: "+test.want, name)
		}
	}
}

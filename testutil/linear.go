package testutil

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// Exception is a documented case in which a partition may briefly have two owners.
type Exception string

// These are the exceptions that delivery logs can show. Marshal documents one more, which they
// cannot show: a machine that is suspended together with its clocks.
const (
	// Reclaimed means that a running process received a message after another process with the same
	// client ID had replaced it.
	Reclaimed Exception = "fast reclaim"
	// RecordsLost means that the brokers lost the record of a claim, and its owner continued for up
	// to one lease duration (TTL).
	RecordsLost Exception = "records lost"
	// BeforeAFreeze means that ConsumeChannel delivered one message after a freeze, because it had
	// buffered that message before the freeze.
	BeforeAFreeze Exception = "offered before a freeze"
)

// Linearity is the result of [Linearize].
type Linearity struct {
	Keys         int               // partitions with at least one delivery
	Linearizable int               // partitions that had one owner at a time
	Unknown      int               // partitions whose check timed out
	Operations   int               // claims, deliveries and releases in all partitions
	LeftOut      int               // deliveries skipped where a long history was split into pieces
	Exceptions   map[Exception]int // the number of deliveries that each exception allowed
	Findings     []Finding         // for each partition that failed the check, the first operation that broke the rules
}

// Err returns an error that lists the violations, or nil if there are none. It also returns an
// error if the check of a partition timed out, or if no messages were delivered.
func (l *Linearity) Err() error {
	var errs []error
	if l.Keys == 0 {
		errs = append(errs, errors.New("no messages were delivered"))
	}
	if l.Unknown > 0 {
		errs = append(errs, fmt.Errorf("%d of %d histories could not be checked in time", l.Unknown, l.Keys))
	}
	for _, f := range l.Findings {
		errs = append(errs, errors.New(f.String()))
	}
	return errors.Join(errs...)
}

// Line returns a short summary, such as "linearizable=12/12", to append to another line.
func (l *Linearity) Line() string {
	line := fmt.Sprintf("linearizable=%d/%d", l.Linearizable, l.Keys)
	if l.Unknown > 0 {
		line += fmt.Sprintf(" unknown=%d", l.Unknown)
	}
	for _, e := range slices.Sorted(maps.Keys(l.Exceptions)) {
		line += fmt.Sprintf(" %s=%d", strings.ReplaceAll(string(e), " ", "_"), l.Exceptions[e])
	}
	return line
}

const (
	pieceSize     = 5_000            // operations checked at once; the checker's memory grows with the square of this
	pieceTime     = 20 * time.Second // the timeout for checking one piece of a history, which normally takes milliseconds
	maxExceptions = 100              // the most deliveries in one piece of a history that an Exception may excuse
)

// Linearize checks that each partition had one owner at a time. It uses the linearizability checker
// porcupine, and is independent of [Judge]. It searches for an order of the claims, deliveries and
// releases that agrees with their recorded times and with these rules:
//
//   - Only the newest owner receives messages, under its fencing token and before its claim ends.
//   - Offsets increase under each token.
//   - No two processes share a token.
//
// A claim under an outdated token has no effect, because a lagging worker learns of its claims
// late. If no valid order exists, Linearize removes and counts the deliveries that an [Exception]
// allows, and searches again.
func Linearize(e Evidence) *Linearity {
	l := &Linearity{Exceptions: map[Exception]int{}}
	e.Logs = renumberTokens(e.Logs, e.Losses)
	all := histories(e.Logs)
	for _, p := range slices.SortedFunc(maps.Keys(all), func(a, b Place) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	}) {
		l.Keys++
		l.Operations += len(all[p])
		l.checkPartition(p, all[p], e)
	}
	return l
}

// checkPartition checks that one partition had one owner at a time. It splits a long history of
// operations into pieces, and checks them in order.
func (l *Linearity) checkPartition(p Place, ops []porcupine.Operation, e Evidence) {
	at := ownership{next: -1}
	pieces, left := splitHistory(ops, pieceSize)
	l.LeftOut += left
	for _, piece := range pieces {
		for tries := 0; ; tries++ {
			result := porcupine.CheckOperationsTimeout(at.model(e), piece, pieceTime)
			if result == porcupine.Unknown {
				l.Unknown++
				return
			}
			if result == porcupine.Ok {
				break
			}
			stuck, before := at.stuck(piece, e)
			exception := e.exception(at, piece, stuck)
			if exception == "" || tries == maxExceptions {
				l.Findings = append(l.Findings, Finding{p, "not linearizable",
					fmt.Sprintf("%v (from %d to %d) fits no valid order; previous operation: %s", piece[stuck].Input, piece[stuck].Call, piece[stuck].Return, before)})
				return
			}
			l.Exceptions[exception]++
			piece = slices.Delete(slices.Clone(piece), stuck, stuck+1)
		}
		at = at.after(piece)
	}
	l.Linearizable++
}

// ownership is the state of the model: which process owns a partition, under which token.
type ownership struct {
	token int64
	owner *ProcessLog
	held  bool
	next  int64 // the lowest offset that may be delivered next; -1 allows any
}

// do applies an operation, and reports whether it is allowed. If recreated is set, offsets may restart
// under one token.
func (s ownership) do(o op, recreated bool) (ownership, bool) {
	switch {
	case o.token < s.token:
		return s, o.step != receives // an outdated claim or release has no effect
	case o.token > s.token:
		return ownership{o.token, o.by, true, -1}, o.step == claims
	case o.by != s.owner:
		return s, false
	}
	switch o.step {
	case claims:
		return ownership{s.token, s.owner, true, -1}, !s.held
	case releases:
		s.held = false
		return s, true
	}
	ok := s.held && (recreated || o.first >= s.next)
	s.next = o.last + 1
	return s, ok
}

// model returns the single-owner model, with s as its initial state.
func (s ownership) model(e Evidence) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return s },
		Step: func(state, input, _ any) (bool, any) {
			next, ok := state.(ownership).do(input.(op), e.Recreated)
			return ok, next
		},
	}
}

// after returns the partition's ownership at the end of a linearizable piece of its history. Every
// valid order of the operations ends in the same state, with one exception: if a claim ended and
// restarted under the same token, its next offset is unknown.
func (s ownership) after(piece []porcupine.Operation) ownership {
	for _, o := range piece {
		if o := o.Input.(op); o.step == claims && o.token > s.token {
			s = ownership{o.token, o.by, false, -1}
		}
	}
	begun, noted := 0, int64(math.MinInt64)
	if s.held || s.next >= 0 {
		begun++
	}
	for _, at := range piece {
		switch o := at.Input.(op); {
		case o.token != s.token:
		case o.step == receives:
			s.next = max(s.next, o.last+1)
		default:
			if o.step == claims {
				begun++
			}
			if at.Return >= noted { // one process logs its claims and releases in order
				s.held, noted = o.step == claims, at.Return
			}
		}
	}
	if begun > 1 {
		s.next = -1
	}
	return s
}

// stuck takes a piece of a partition's history that is not linearizable, and returns the index of the
// first operation that fits no valid order. It also returns a description of the last operation that
// does fit.
func (s ownership) stuck(piece []porcupine.Operation, e Evidence) (int, string) {
	numbered := slices.Clone(piece)
	for i := range numbered {
		numbered[i].Metadata = i
	}
	_, info := porcupine.CheckOperationsVerbose(s.model(e), numbered, pieceTime)
	var longest []porcupine.Operation
	for _, partial := range info.PartialLinearizationsOperations()[0] {
		if len(partial) > len(longest) {
			longest = partial
		}
	}
	placed := make([]bool, len(piece))
	before := "nothing"
	for _, o := range longest {
		placed[o.Metadata.(int)] = true
		before = fmt.Sprintf("%v (from %d to %d)", o.Input, o.Call, o.Return)
	}
	stuck := -1
	for i := range piece {
		if !placed[i] && (stuck < 0 || piece[i].Return < piece[stuck].Return) {
			stuck = i
		}
	}
	return stuck, before
}

// exception returns the documented exception to single ownership that allows piece[stuck], an operation
// that is not linearizable. It returns "" if none does.
func (e Evidence) exception(from ownership, piece []porcupine.Operation, stuck int) Exception {
	at, o := piece[stuck], piece[stuck].Input.(op)
	if o.step != receives {
		return ""
	}
	if lossPermitsOverlap(e.Losses, at.Return, at.Call) {
		return RecordsLost
	}
	successor := func(by *ProcessLog, token int64) bool {
		return by != nil && by != o.by && token > o.token && by.Client != "" && by.Client == o.by.Client
	}
	if e.FastReclaim && (successor(from.owner, from.token) || slices.ContainsFunc(piece, func(c porcupine.Operation) bool {
		in := c.Input.(op)
		return in.step == claims && c.Call <= at.Return && successor(in.by, in.token)
	})) {
		return Reclaimed
	}
	if o.by.usesConsumeChannel() {
		for i := range e.Logs {
			for _, h := range e.Logs[i].Happenings {
				if h.What == Woken && h.Process == o.by.Process && h.At <= at.Return && o.by.firstDeliverySince(h.At) == at.Return {
					return BeforeAFreeze
				}
			}
		}
	}
	return ""
}

// usesConsumeChannel reports whether the process reads from ConsumeChannel.
func (l *ProcessLog) usesConsumeChannel() bool {
	return slices.ContainsFunc(l.Happenings, func(h Happening) bool { return h.What == Offered && h.Process == l.Process })
}

// firstDeliverySince returns when the process's first delivery at or after the given time returned.
func (l *ProcessLog) firstDeliverySince(at int64) int64 {
	first := int64(math.MaxInt64)
	for _, h := range l.Handouts {
		if h.After >= at {
			first = min(first, h.After)
		}
	}
	return first
}

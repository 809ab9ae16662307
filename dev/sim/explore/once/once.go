// Package once checks every reachable state of a model of exactly-once output (docs/contributing/protocol.md §8).
//
// Successive claims of one partition can start at any moment, within the bounds of a scenario. A claim
// starts after an eviction, after a Seek to the start, or by a restart under the same epoch. Earlier
// claims keep running until they read the coordination topic. A step can fail, a transaction can time
// out, an EndTxn can arrive late, and a member at feature level 4 can write a snapshot.
//
// The world state, the seek marks and every decision come from the production packages lease, extension
// and txn. The brokers are modelled. The model relies on neither clocks nor fencing.
package once

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/protocol/txn"
)

// Name is the model's name among the explorer's configurations, and About describes it.
const (
	Name  = "once"
	About = "successive claims commit transactions, with a Seek, a lost snapshot section and a failed step"
)

// scenario sets the limits of one search. If it has two messages, they can finish in either order.
type scenario struct {
	claims, failures uint8
	messages         set
	seeks            bool // allows one Seek, and one snapshot by an older release that omits the Seek's offset
}

var scenarios = []scenario{
	{claims: 2, failures: 1, messages: 0b11, seeks: true},
	{claims: 3, failures: 1, messages: 0b1},
	{claims: 3, messages: 0b1, seeks: true},
}

const (
	messages = 2
	claims   = 3
)

// set has a bit for each message.
type set uint8

func setOf(p progress.Set) (s set) {
	for offset := range int64(messages) {
		if p.Covers(offset) {
			s |= 1 << offset
		}
	}
	return s
}

func (s set) progress() progress.Set {
	var offsets []int64
	for offset := range int64(messages) {
		if s&(1<<offset) != 0 {
			offsets = append(offsets, offset)
		}
	}
	return progress.Set{}.With(offsets)
}

type phase uint8

const (
	notStarted phase = iota
	loading
	running
	ended // the worker has ended its claim, but a transaction that it has begun continues
)

// worker is one local claim and its transaction.
type worker struct {
	phase    phase
	claimed  logID // the coordination topic when the claim started
	view     logID // the coordination topic as far as the worker has read it
	finished set   // the messages that it knows to be finished, from its start offset, checkpoints and own transactions
	round    uint8 // the number of Seeks before its claim

	step    txn.Step // 0 between transactions
	batch   set
	attempt checkpointID

	open, pending, endInFlight bool // at the brokers: the transaction is open, it has offsets, and an EndTxn has had no response
}

type state struct {
	log        logID
	reported   set // the finished messages according to the coordination topic
	checkpoint checkpointID
	workers    [claims]worker
	outputs    [2]set // the messages whose outputs are committed, before and after the Seek

	started, failures uint8
	sought, lostMarks bool
	warned            bool // an owner has ignored a checkpoint with a warning, so outputs may repeat
}

// Result is what a search found.
type Result struct {
	States, Transitions int
	Violation           string
	Script              string // the actions that lead to the violation
	Warned, Finished    int    // how many states follow a warning about an ignored checkpoint, and in how many every output is committed
}

type model struct {
	scenario
	logs        logs
	checkpoints []txn.Checkpoint // indexed by checkpointID - 1
	ids         map[stored]checkpointID
	violation   string
}

type checkpointID uint16 // 0 means no checkpoint

type stored struct {
	offset   int64
	metadata string
}

// store encodes and decodes a checkpoint, as storing it in Kafka would, and returns the ID of the result.
func (m *model) store(c txn.Checkpoint) checkpointID {
	key := stored{c.Next, c.Metadata()}
	if m.ids[key] == 0 {
		parsed, err := txn.Parse(key.offset, key.metadata)
		if err != nil {
			m.violation = "format: " + err.Error()
		}
		m.checkpoints = append(m.checkpoints, parsed)
		m.ids[key] = checkpointID(len(m.checkpoints))
	}
	return m.ids[key]
}

// Search visits all states breadth first, and stops at the first violation.
func Search() (r Result) {
	for _, s := range scenarios {
		s.search(&r)
		if r.Violation != "" {
			break
		}
	}
	return r
}

func (s scenario) search(r *Result) {
	type visit struct {
		state
		parent int32
		worker int8
		action string
	}
	m := &model{scenario: s, logs: newLogs(), ids: map[stored]checkpointID{}}
	queue, seen := []visit{{parent: -1}}, map[state]struct{}{{}: {}}
	for at := 0; at < len(queue) && r.Violation == ""; at++ {
		m.successors(queue[at].state, func(worker int, action string, next state) {
			r.Transitions++
			if _, known := seen[next]; r.Violation != "" || known && m.violation == "" {
				return
			}
			seen[next] = struct{}{}
			queue = append(queue, visit{next, int32(at), int8(worker), action})
			if r.Violation = m.violation; next.warned {
				r.Warned++
			}
			if next.outputs == [2]set{s.messages, s.messages} {
				r.Finished++
			}
		})
	}
	if r.States += len(queue); r.Violation != "" {
		var lines []string
		for v := queue[len(queue)-1]; v.parent >= 0; v = queue[v.parent] {
			lines = append(lines, fmt.Sprintf("claim %d: %s\n", v.worker+1, v.action))
		}
		slices.Reverse(lines)
		r.Script = strings.Join(lines, "")
	}
}

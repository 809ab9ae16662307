// Package mutants lists, for each protocol rule, the checkers that must detect it when the rule is
// broken on purpose. A checker that misses a mutant that it is listed for proves less than it claims.
//
// The code calls a checker a "net". There are four:
//   - The explorer (dev/sim/explore) runs the production members with the rule broken, until an
//     invariant of docs/contributing/protocol.md §9 fails.
//   - The simulator (dev/sim) does the same.
//   - The fuzz test (internal/protocol/lease) applies random sequences of coordination records. It
//     checks each world state against an independent model, and against the invariants.
//   - A script is a test in one package that runs a specific scenario.
//
// The command dev/mutants runs them all.
package mutants

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

// Net is a checker: one way of detecting that a rule is broken.
type Net uint8

// The checkers.
const (
	Explorer Net = iota + 1
	Simulator
	Fuzz
	Script
)

var names = [...]string{Explorer: "explorer", Simulator: "simulator", Fuzz: "fuzz", Script: "script"}

func (n Net) String() string { return names[n] }

// Mutant is a broken rule and the checkers that must catch it.
type Mutant struct {
	Rule   rule.Rule
	Nets   []Net
	Config string // the explorer's configuration that catches it, if Nets includes Explorer
	Script string // the folder whose TestBrokenRules catches it, if Nets includes Script
}

func by(r rule.Rule, nets ...Net) Mutant { return Mutant{Rule: r, Nets: nets} }

// explored adds the explorer to the checkers.
func (m Mutant) explored(config string) Mutant {
	m.Nets, m.Config = append([]Net{Explorer}, m.Nets...), config
	return m
}

// inScript adds a package's scripted test to the checkers.
func (m Mutant) inScript(folder string) Mutant {
	m.Nets, m.Script = append(m.Nets, Script), folder
	return m
}

// List returns every mutant.
func List() []Mutant {
	return []Mutant{
		by(rule.Timestamps, Simulator),
		by(rule.EvictEarly, Simulator).explored("three"),
		by(rule.Started, Simulator).explored("unread"),
		by(rule.Attempt, Simulator),
		by(rule.NoMargin, Simulator).explored("drift"),
		by(rule.ReleaseGate, Simulator).explored("leave"),
		by(rule.Trust, Simulator).explored("crash"),
		by(rule.BaseWait, Simulator).explored("base"),
		by(rule.SkipRecent, Simulator),
		by(rule.ObeyGap, Simulator),
		by(rule.Epoch, Simulator, Fuzz).explored("pens"),
		by(rule.Holder, Simulator, Fuzz).explored("pens"),
		by(rule.CAS, Simulator, Fuzz).explored("crash"),
		by(rule.Seq, Simulator, Fuzz).explored("pens"),
		by(rule.FirstJoin, Simulator, Fuzz),
		by(rule.JoinAfterEnd, Simulator, Fuzz),
		by(rule.LiveNamesake, Simulator, Fuzz).explored("pens"),
		by(rule.TakeoverClient, Simulator, Fuzz).explored("pens"),
		by(rule.Successor, Simulator, Fuzz).explored("pens"),
		by(rule.ReleaseEpoch, Fuzz),
		by(rule.BaseSeen, Simulator, Fuzz).explored("pens"),
		by(rule.ReleaseLowers, Fuzz),
		by(rule.AtomicBefore, Fuzz).explored("pens"),
		by(rule.TopicConflict, Simulator, Fuzz).explored("pens"),
		by(rule.EndedMemory, Simulator, Fuzz).explored("pens"),
		by(rule.BaseForgets, Simulator, Fuzz),
		by(rule.LogLive, Simulator),
		by(rule.Reconcile, Simulator),
		by(rule.TTLOnce, Simulator, Fuzz).explored("pens"),
		by(rule.TokenOnce, Fuzz).inScript("internal/protocol/lease"),
		by(rule.TakeoverOrder, Simulator, Fuzz).inScript("internal/protocol/member"),
		by(rule.OpenGap, Simulator).inScript("internal/protocol/member"),
		// The following rules are as important as those above.
		by(rule.ParkedClient, Simulator, Fuzz),
		by(rule.Gate, Simulator),
		by(rule.Margin, Simulator).explored("crash"),
		by(rule.OwnTTL, Simulator),
		by(rule.SeekRanges, Simulator).explored("ranges"),
		by(rule.SeekSkips, Simulator),
		by(rule.Checkpoint, Simulator),
		by(rule.Drain, Simulator),
		by(rule.CompleteSet, Simulator).explored("sets"),
		by(rule.TxnHeartbeat).explored("once").inScript("test"),
		by(rule.TxnCheck).explored("once"),
		by(rule.Stable).explored("once").inScript("test"),
		by(rule.Reload).explored("once").inScript("test"),
		by(rule.SeekMark).explored("once").inScript("test"),
		by(rule.LostMark).explored("once").inScript("test"),
		by(rule.EmptyFetch).inScript("testutil/unusual"),
	}
}

// For returns the rules that a checker must catch when they are broken.
func For(n Net) []rule.Rule {
	var rules []rule.Rule
	for _, m := range List() {
		if slices.Contains(m.Nets, n) {
			rules = append(rules, m.Rule)
		}
	}
	return rules
}

package lint

import (
	"cmp"
	"go/ast"
	"path"
	"slices"
	"strings"
)

// groups lists the groups under internal/ from the bottom up. A package in a group may import its
// own group, the groups below it, and the shared packages that lie directly in internal/.
var groups = internal("protocol", "kafka", "coord", "consume", "run", "admin")

// A layer says what kind of code a package may hold. No package imports a higher layer, so that a
// pure package cannot reach a clock or a socket through another package.
type layer int

const (
	baseLayer    layer = iota // small helpers that every package may import
	pureLayer                 // deterministic logic
	edgeLayer                 // I/O, clocks and encoding, without logging
	runtimeLayer              // internal packages with goroutines and timers
	rootLayer                 // the public API
	userLayer                 // commands, examples and test tools
)

type placement struct {
	layer layer
	peers []string // for a package that is in none of the groups under internal/: the packages of its layer that it may import
	only  []string // if set, the only packages that its non-test files may import
}

// layout places each directory. One that is not listed inherits from its parent.
var layout = map[string]placement{
	"internal/admin":          {layer: runtimeLayer},
	"internal/admin/diagnose": {layer: pureLayer},
	"internal/admin/explain":  {layer: pureLayer},

	"internal/run":          {layer: runtimeLayer},
	"internal/run/isolate":  {layer: pureLayer},
	"internal/run/keyqueue": {layer: pureLayer},
	"internal/run/outage":   {layer: pureLayer},
	"internal/run/pace":     {layer: pureLayer},
	"internal/run/turns":    {layer: pureLayer},

	"internal/consume":             {layer: runtimeLayer},
	"internal/consume/budget":      {layer: pureLayer},
	"internal/consume/offsetrules": {layer: pureLayer},

	"internal/coord": {layer: runtimeLayer},

	"internal/kafka":         {layer: edgeLayer},
	"internal/kafka/records": {layer: pureLayer},

	"internal/protocol":         {layer: pureLayer},
	"internal/protocol/mutants": {layer: baseLayer},
	"internal/protocol/rule":    {layer: baseLayer},
	"internal/protocol/wire":    {layer: edgeLayer},

	// Any group may import the shared packages below, so their own imports are restricted one by one.
	"internal/instant":    {layer: baseLayer},
	"internal/neterr":     {layer: baseLayer},
	"internal/sentinel":   {layer: baseLayer},
	"internal/suggest":    {layer: baseLayer},
	"internal/forwarding": {layer: baseLayer},
	"internal/typed":      {layer: baseLayer},
	"internal/window":     {layer: pureLayer},
	"internal/clock":      {layer: edgeLayer, only: internal("instant")},
	"internal/event":      {layer: runtimeLayer, only: internal("clock", "event")},
	"internal/problems":   {layer: runtimeLayer, only: internal("kafka", "protocol/lease")},

	"internal/testenv/grouptest": {layer: pureLayer, peers: internal("protocol")},
	"internal/testenv/hooklog":   {layer: edgeLayer},
	"internal/testenv/memnet":    {layer: edgeLayer},
	"internal/testenv/rounds":    {layer: baseLayer},

	"": {layer: rootLayer},

	// This package imports the root package and Prometheus' client, so only the marshal command and
	// contrib/prometheus may import it.
	"internal/collector": {layer: userLayer},

	"clientconfig":     {layer: userLayer},
	"compat":           {layer: userLayer, peers: []string{"testutil", "compat"}},
	"examples":         {layer: userLayer, peers: []string{"clientconfig", "testutil"}},
	"integration":      {layer: userLayer, peers: []string{"clientconfig", "statuspage", "testutil", "integration"}},
	"marshal":          {layer: userLayer, peers: []string{"statuspage", "clientconfig", "testutil", "marshal/internal"}},
	"statuspage":       {layer: userLayer},
	"test":             {layer: userLayer, peers: []string{"testutil", "test"}},
	"testutil":         {layer: userLayer, peers: []string{"testutil"}},
	"testutil/workers": {layer: userLayer, peers: []string{"clientconfig", "testutil"}},
	"internal/testenv": {layer: userLayer, only: append(internal("clock", "kafka", "protocol", "testenv/memnet"), "testutil")},

	"marshal/internal/forward":      {layer: userLayer, peers: internal("collector")},
	"marshal/internal/forward/flow": {layer: pureLayer, peers: internal("run/turns")},

	"marshal/internal/forward/flow/flowtest": {layer: pureLayer, peers: append(internal("run/keyqueue", "run/outage", "run/turns"), "marshal/internal/forward/flow")},
}

func internal(names ...string) []string {
	paths := make([]string, len(names))
	for i, name := range names {
		paths[i] = "internal/" + name
	}
	return paths
}

func find(pkg string) (placement, bool) {
	for dir := pkg; dir != "."; dir = path.Dir(dir) {
		if at, ok := layout[dir]; ok {
			return at, true
		}
	}
	return placement{}, false
}

func (s *source) layer() layer {
	at, _ := find(s.pkg)
	return at.layer
}

// imports checks the file's imports against groups and layout.
func imports(s *source) []Violation {
	at, known := find(s.pkg)
	if !known {
		return []Violation{{Line: 1, Text: "directory " + s.pkg + " has no layer: add it to layout in imports.go"}}
	}
	var found []Violation
	for _, spec := range s.syntax.Imports {
		p := strings.Trim(spec.Path.Value, "`\"")
		if spec.Name != nil && spec.Name.Name == "." && !s.test { // would hide names from the other rules
			found = append(found, s.violation(spec.Pos(), "dot import of %s", p))
		}
		if !within(p, Module) {
			continue
		}
		target := strings.TrimPrefix(strings.TrimPrefix(p, Module), "/")
		if target != s.pkg && !s.mayImport(at, target) {
			found = append(found, s.violation(spec.Pos(), "%s imports %s", cmp.Or(s.pkg, "the root"), cmp.Or(target, "the root")))
		}
	}
	return found
}

func (s *source) mayImport(at placement, target string) bool {
	to, known := find(target)
	holdsTarget := func(dir string) bool { return within(target, dir) }
	switch {
	case !known:
		return false
	case groupOf(s.pkg) >= 0 && groupOf(target) > groupOf(s.pkg):
		return false
	case s.test && target == "internal/protocol/wire": // to measure encoded records; the codec has no clock or socket
		return true
	case s.test:
		return to.layer <= at.layer || at.layer >= edgeLayer && (holdsTarget("testutil") || holdsTarget("internal/testenv"))
	case at.only != nil:
		return slices.ContainsFunc(at.only, holdsTarget)
	case groupOf(s.pkg) >= 0:
		return to.layer <= at.layer
	}
	return to.layer < at.layer || slices.ContainsFunc(at.peers, holdsTarget)
}

// groupOf returns the index in groups of the package's group, or -1 if it is in none.
func groupOf(pkg string) int {
	return slices.IndexFunc(groups, func(group string) bool { return within(pkg, group) })
}

func within(pkg, dir string) bool { return pkg == dir || strings.HasPrefix(pkg, dir+"/") }

const (
	sarama  = "github.com/IBM/sarama"
	logrus  = "github.com/sirupsen/logrus"
	metrics = "github.com/rcrowley/go-metrics"
)

// saramaClient keeps the library's use of sarama's clients inside internal/kafka.
func saramaClient(s *source) []Violation {
	if s.test || s.pkg == "internal/kafka" || s.layer() == userLayer && s.pkg != "marshal" {
		return nil
	}
	var found []Violation
	ast.Inspect(s.syntax, func(n ast.Node) bool {
		pkg, name, ok := s.selects(n)
		if !ok || pkg != sarama {
			return true
		}
		switch {
		case s.layer() == pureLayer:
			if name != "ConsumerMessage" && name != "RecordHeader" {
				found = append(found, s.violation(n.Pos(), "sarama.%s in the pure layer: messages only", name))
			}
		case strings.HasPrefix(name, "New") && name != "NewConfig":
			found = append(found, s.violation(n.Pos(), "sarama.%s outside of internal/kafka", name))
		}
		return true
	})
	return found
}

const porcupine = "github.com/anishathalye/porcupine"

// checkers keeps the linearizability checker out of users' binaries.
func checkers(s *source) []Violation {
	var found []Violation
	for _, spec := range s.syntax.Imports {
		if strings.Trim(spec.Path.Value, "`\"") == porcupine && s.pkg != "testutil" {
			found = append(found, s.violation(spec.Pos(), "imports %s outside of testutil", porcupine))
		}
	}
	return found
}

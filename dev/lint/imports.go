package lint

import (
	"cmp"
	"go/ast"
	"path"
	"slices"
	"strings"
)

// A layer orders packages: unless its placement says otherwise, a package may import lower layers.
type layer int

const (
	baseLayer    layer = iota // no dependencies within the module
	pureLayer                 // deterministic logic
	edgeLayer                 // I/O and encoding, without logging
	runtimeLayer              // internal packages with goroutines and timers
	rootLayer                 // the public API
	userLayer                 // commands, examples and test tools
)

type placement struct {
	layer layer
	peers []string // packages of the same layer that it may import
	only  []string // if set, the only packages that its non-test files may import
}

// layout places each directory. One that is not listed inherits from its parent.
var layout = map[string]placement{
	"internal/instant": {layer: baseLayer},
	"internal/rule":    {layer: baseLayer},
	"internal/scram":   {layer: baseLayer},
	"internal/suggest": {layer: baseLayer},
	"internal/mutants": {layer: baseLayer, peers: internal("rule")},

	"internal/lease":     {layer: pureLayer},
	"internal/window":    {layer: pureLayer},
	"internal/batch":     {layer: pureLayer},
	"internal/outage":    {layer: pureLayer},
	"internal/keyqueue":  {layer: pureLayer},
	"internal/progress":  {layer: pureLayer, peers: internal("lease", "window")},
	"internal/extension": {layer: pureLayer, peers: internal("lease", "window", "progress")},
	"internal/isolate":   {layer: pureLayer, peers: internal("lease", "extension", "window")},
	"internal/offsets":   {layer: pureLayer, peers: internal("lease", "extension")},
	"internal/txn":       {layer: pureLayer, peers: internal("lease", "extension", "window", "progress")},
	"internal/history":   {layer: pureLayer, peers: internal("lease", "extension")},
	"internal/policy":    {layer: pureLayer, peers: internal("lease", "extension")},
	"internal/member":    {layer: pureLayer, peers: internal("lease", "extension", "history", "policy")},
	"internal/audit":     {layer: pureLayer, peers: internal("lease", "extension", "history", "policy")},
	"internal/diagnose":  {layer: pureLayer, peers: internal("lease", "extension", "policy")},

	"internal/krb5conf": {layer: edgeLayer},
	"internal/kafka":    {layer: edgeLayer, peers: internal("krb5conf")},
	"internal/wire":     {layer: edgeLayer, only: internal("lease")},

	"internal/testenv/hooklog": {layer: edgeLayer},

	"internal/clock":       {layer: runtimeLayer, only: internal("instant")},
	"internal/diag":        {layer: runtimeLayer, only: internal("kafka", "lease")},
	"internal/standin":     {layer: runtimeLayer, only: internal("lease")},
	"internal/event":       {layer: runtimeLayer, only: internal("clock", "event")},
	"internal/coordlog":    {layer: runtimeLayer, only: internal("kafka", "batch", "lease", "clock", "rule", "wire")},
	"internal/follow":      {layer: runtimeLayer, only: internal("kafka", "wire", "lease", "extension", "history", "instant", "member", "clock", "coordlog", "diag", "event")},
	"internal/deadletter":  {layer: runtimeLayer, only: internal("kafka", "suggest")},
	"internal/deadletters": {layer: runtimeLayer, only: internal("kafka", "suggest", "lease", "extension", "diag", "stream", "control", "deadletter")},
	"internal/inspection":  {layer: runtimeLayer, peers: internal("coordlog")},
	"internal/lifecycle":   {layer: runtimeLayer, only: internal("kafka", "lease", "extension", "diag", "event")},
	"internal/monitor":     {layer: runtimeLayer, only: internal("fetch", "lease", "extension", "clock", "diag")},
	"internal/output":      {layer: runtimeLayer, only: internal("kafka", "fetch", "lease", "clock")},
	"internal/run":         {layer: runtimeLayer, only: internal("output", "keyqueue", "outage", "isolate", "deadletter", "fetch", "batch", "window", "kafka", "lease", "extension", "clock", "diag", "progress")},
	"internal/stream":      {layer: runtimeLayer, only: internal("kafka", "batch", "fetch", "clock", "diag")},
	"internal/control":     {layer: runtimeLayer, only: internal("kafka", "lease", "extension", "history", "policy", "diagnose", "clock", "diag")},
	"internal/fetch":       {layer: runtimeLayer, only: internal("kafka", "batch", "window", "clock", "diag", "progress")},
	"internal/commit":      {layer: runtimeLayer, only: internal("kafka", "lease", "extension", "offsets", "clock", "diag", "event")},
	"internal/start":       {layer: runtimeLayer, only: internal("kafka", "lease", "extension", "offsets", "clock", "diag", "event", "fetch", "commit", "txn", "progress")},
	"internal/transact":    {layer: runtimeLayer, only: internal("kafka", "lease", "extension", "history", "txn", "output", "fetch", "clock", "diag", "event", "progress")},
	"internal/topics":      {layer: runtimeLayer, only: internal("kafka", "lease", "offsets", "clock", "event", "fetch", "commit")},

	"": {layer: rootLayer},

	"clientconfig":     {layer: userLayer},
	"compat":           {layer: userLayer, peers: []string{"testutil", "compat"}},
	"examples":         {layer: userLayer, peers: []string{"testutil"}},
	"integration":      {layer: userLayer, peers: []string{"clientconfig", "testutil", "integration"}},
	"marshal":          {layer: userLayer, peers: []string{"statuspage", "clientconfig", "testutil", "marshal/internal"}},
	"statuspage":       {layer: userLayer},
	"test":             {layer: userLayer, peers: []string{"testutil", "test"}},
	"testutil":         {layer: userLayer, peers: []string{"testutil"}},
	"testutil/workers": {layer: userLayer, peers: []string{"clientconfig", "testutil"}},
	"internal/testenv": {layer: userLayer, only: append(internal("audit", "kafka", "lease", "wire"), "testutil")},

	"marshal/internal/forward": {layer: userLayer, only: []string{""}}, // the exported API alone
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

// imports checks the file's imports against layout.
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
	case s.test:
		return to.layer <= at.layer || at.layer >= edgeLayer && (holdsTarget("testutil") || holdsTarget("internal/testenv"))
	case at.only != nil:
		return slices.ContainsFunc(at.only, holdsTarget)
	}
	return to.layer < at.layer || slices.ContainsFunc(at.peers, holdsTarget)
}

func within(pkg, dir string) bool { return pkg == dir || strings.HasPrefix(pkg, dir+"/") }

const (
	sarama  = "github.com/IBM/sarama"
	logrus  = "github.com/sirupsen/logrus"
	metrics = "github.com/rcrowley/go-metrics"
)

// saramaClient keeps the library's use of sarama's clients inside internal/kafka.
func saramaClient(s *source) []Violation {
	if s.test || within(s.pkg, "internal/kafka") || s.layer() == userLayer && s.pkg != "marshal" {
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

package lint

import (
	"go/ast"
	"go/token"
	"strings"
)

// impure lists the packages that the pure layer must not import.
var impure = []string{"context", "os", "net", "log", "sync", "testing", "syscall", "crypto/rand", "golang.org/x/sys", "golang.org/x/sync", logrus}

// clocks are the names in package time that read a clock, wait for one, or depend on the local time zone.
var clocks = set("Now", "Since", "Until", "After", "AfterFunc", "Tick", "NewTimer", "NewTicker", "Sleep", "Local", "LoadLocation")

// ownRandom lists the names of math/rand that do not use the global source.
var ownRandom = set("New", "NewSource", "NewPCG", "NewChaCha8", "NewZipf", "Rand", "Source", "Source64", "PCG", "ChaCha8", "Zipf")

func set(names ...string) map[string]bool {
	m := make(map[string]bool, len(names))
	for _, n := range names {
		m[n] = true
	}
	return m
}

// pure forbids clocks, goroutines, channels, locks, I/O and global randomness in the pure layer.
func pure(s *source) []Violation {
	if s.layer() != pureLayer || s.test {
		return nil
	}
	var found []Violation
	for _, i := range s.syntax.Imports {
		p := strings.Trim(i.Path.Value, "`\"")
		for _, no := range impure {
			if within(p, no) {
				found = append(found, s.violation(i.Pos(), "the pure layer imports %s", p))
			}
		}
	}
	ast.Inspect(s.syntax, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.SelectorExpr:
			switch pkg, name, _ := s.selects(n); {
			case pkg == "time" && clocks[name]:
				found = append(found, s.violation(n.Pos(), "the pure layer uses time.%s: time comes in as an argument", name))
			case (pkg == "math/rand" || pkg == "math/rand/v2") && !ownRandom[name]:
				found = append(found, s.violation(n.Pos(), "the pure layer uses the global random source: %s", name))
			}
		case *ast.ChanType:
			found = append(found, s.violation(n.Pos(), "the pure layer has a channel"))
		case *ast.SelectStmt:
			found = append(found, s.violation(n.Pos(), "the pure layer has a select"))
		case *ast.SendStmt:
			found = append(found, s.violation(n.Pos(), "the pure layer sends to a channel"))
		case *ast.UnaryExpr:
			if n.Op == token.ARROW {
				found = append(found, s.violation(n.Pos(), "the pure layer receives from a channel"))
			}
		}
		return true
	})
	return append(found, goroutines(s)...)
}

// edge forbids logging in the packages that do I/O and encoding (edgeLayer). They return errors instead.
func edge(s *source) []Violation {
	if s.layer() != edgeLayer || s.test {
		return nil
	}
	var found []Violation
	for _, i := range s.syntax.Imports {
		if p := strings.Trim(i.Path.Value, "`\""); within(p, "log") || p == logrus {
			found = append(found, s.violation(i.Pos(), "the edge layer imports %s", p))
		}
	}
	return found
}

// goroutines finds code that starts a goroutine.
func goroutines(s *source) []Violation {
	var found []Violation
	ast.Inspect(s.syntax, func(n ast.Node) bool {
		if _, ok := n.(*ast.GoStmt); ok {
			found = append(found, s.violation(n.Pos(), "the pure layer starts a goroutine"))
		}
		call, ok := n.(*ast.CallExpr)
		if !ok {
			return true
		}
		sel, ok := call.Fun.(*ast.SelectorExpr)
		if !ok {
			return true
		}
		if _, _, imported := s.selects(sel); sel.Sel.Name == "Go" && !imported {
			found = append(found, s.violation(n.Pos(), "the pure layer starts a goroutine"))
		}
		return true
	})
	return found
}

// Package lint checks the module's import, purity and style rules, and the links in its manual and
// godoc. The checks run as tests and look at syntax only.
package lint

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
)

// Module is the import path of the module that the rules apply to.
const Module = "github.com/kafka-marshal/marshal"

// Violation is one place that breaks a rule.
type Violation struct {
	Rule string
	File string // relative to the module's root
	Line int    // 0 for the file as a whole
	Text string
}

func (b Violation) String() string {
	return fmt.Sprintf("%s:%d: %s (%s)", b.File, b.Line, b.Text, b.Rule)
}

// source is one Go file.
type source struct {
	name    string // relative to the module's root, with slashes
	pkg     string // its folder; "" is the root
	test    bool
	syntax  *ast.File
	set     *token.FileSet
	imports map[string]string // local name -> import path
}

// rule is a check of one file.
type rule struct {
	name  string
	check func(*source) []Violation
}

// styleRules are applied to every Go file, also in nested modules.
var styleRules = []rule{
	{"hidden step", hiddenSteps},
}

// moduleRules are applied to every Go file of the module itself.
var moduleRules = []rule{
	{"imports", imports},
	{"sarama", saramaClient},
	{"pure", pure},
	{"edge", edge},
	{"global state", globalState},
	{"checkers", checkers},
}

// parse reads a Go file; text is its content.
func parse(name, text string) (*source, error) {
	s := &source{name: name, pkg: path.Dir(name), test: strings.HasSuffix(name, "_test.go"),
		set: token.NewFileSet(), imports: make(map[string]string)}
	if s.pkg == "." {
		s.pkg = ""
	}
	var err error
	if s.syntax, err = parser.ParseFile(s.set, name, text, parser.ParseComments); err != nil {
		return nil, err
	}
	for _, i := range s.syntax.Imports {
		p := strings.Trim(i.Path.Value, "`\"")
		local := localName(p)
		if i.Name != nil {
			local = i.Name.Name
		}
		s.imports[local] = p
	}
	return s, nil
}

// localName guesses the name of a package from its import path.
func localName(p string) string {
	base := path.Base(p)
	if len(base) > 1 && base[0] == 'v' && strings.Trim(base[1:], "0123456789") == "" {
		base = path.Base(path.Dir(p))
	}
	return strings.TrimPrefix(base, "go-")
}

// check applies the given rules.
func (s *source) check(rules []rule) []Violation {
	var all []Violation
	for _, r := range rules {
		for _, b := range r.check(s) {
			b.Rule, b.File = r.name, s.name
			all = append(all, b)
		}
	}
	return all
}

func (s *source) violation(at token.Pos, format string, args ...any) Violation {
	return Violation{Line: s.set.Position(at).Line, Text: fmt.Sprintf(format, args...)}
}

// selects resolves a qualified identifier: time.Now is ("time", "Now").
func (s *source) selects(n ast.Node) (pkg, name string, ok bool) {
	sel, ok := n.(*ast.SelectorExpr)
	if !ok {
		return "", "", false
	}
	x, ok := sel.X.(*ast.Ident)
	if !ok || x.Obj != nil { // a local declaration shadows the package name
		return "", "", false
	}
	pkg, ok = s.imports[x.Name]
	return pkg, sel.Sel.Name, ok
}

// skipped reports whether a directory holds build output or test data.
func skipped(name string) bool {
	return name == ".git" || name == "bin" || name == "tmp" || name == ".kafka" || path.Base(name) == "testdata"
}

// Check applies the rules to the module in dir.
func Check(dir string) ([]Violation, error) {
	var all []Violation
	files := 0
	err := filepath.WalkDir(dir, func(file string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(dir, file)
		if err != nil {
			return err
		}
		name := filepath.ToSlash(rel)
		if d.IsDir() {
			if skipped(name) {
				return fs.SkipDir
			}
			return nil
		}
		if !strings.HasSuffix(name, ".go") {
			return nil
		}
		b, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		s, err := parse(name, string(b))
		if err != nil {
			return err
		}
		files++
		all = append(all, s.check(styleRules)...)
		if !inOtherModule(dir, rel) {
			all = append(all, s.check(moduleRules)...)
		}
		return nil
	})
	if err == nil && files == 0 {
		err = errors.New("no Go files found")
	}
	return all, err
}

// inOtherModule reports whether the file belongs to a nested module.
func inOtherModule(dir, rel string) bool {
	for d := filepath.Dir(rel); d != "."; d = filepath.Dir(d) {
		if _, err := os.Stat(filepath.Join(dir, d, "go.mod")); err == nil {
			return true
		}
	}
	return false
}

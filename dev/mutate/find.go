package main

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"path/filepath"
	"strconv"
	"strings"
)

// The mutation operators, which are the kinds of change that a mutant can make.
const (
	boundary       = "boundary"   // swaps < and <=, or > and >=
	negation       = "negation"   // negates a condition: swaps == and !=, or < and >=, or adds or drops a !
	logic          = "logic"      // swaps && and ||
	arithmetic     = "arithmetic" // swaps + and -, or * and /, changes % to *, or changes a bitwise operator
	increment      = "increment"  // swaps ++ and --, += and -=, and so on
	removal        = "removal"    // removes a call, an assignment, a break or a continue
	result         = "result"     // changes a return value: flips a bool, turns 0 into 1, or returns the zero value
	constantChange = "constant"   // halves or doubles a constant
)

// mutant is one small change to a package.
type mutant struct {
	id       int
	pkg      string
	file     string
	line     int
	in       string // the enclosing function, or the constant that is changed
	operator string
	from, to string
	nth      int // numbers identical changes in the same function, from 1

	outcome  outcome
	killedBy string // the first test that detected the mutant, if the output names it
}

// key identifies a mutant. It stays the same as long as the code of the mutant's function does.
func (m *mutant) key() string {
	k := fmt.Sprintf("%s: %s: %s: %s => %s", m.pkg, m.in, m.operator, m.from, m.to)
	if m.nth > 1 {
		k += fmt.Sprintf(" #%d", m.nth)
	}
	return k
}

// finder finds the mutants of a package file by file, and collects the edits that compile them into each file.
type finder struct {
	*pkg
	file      *file
	edits     edits
	in        string
	results   *types.Tuple // of the function or function literal being visited
	mutants   []*mutant
	keyCounts map[string]int
	constants map[types.Object][2]int // the two mutants of a constant, which change all its uses at once
	settings  map[types.Object]string // the package's constants that may be mutated, with the source text of their values
}

// find returns the numbered mutants of a package, and the rewritten source of its files by path.
func find(p *pkg) ([]*mutant, map[string][]byte) {
	f := &finder{pkg: p, keyCounts: map[string]int{}, constants: map[types.Object][2]int{}, settings: settings(p)}
	texts := map[string][]byte{}
	for _, f.file = range p.files {
		if filepath.Base(f.file.path) == brokenFile {
			continue
		}
		f.edits = edits{}
		for _, d := range f.file.syntax.Decls {
			if fn, ok := d.(*ast.FuncDecl); ok && fn.Body != nil && !isFormatMethod(fn) {
				f.in = functionName(fn)
				f.results = p.info.Defs[fn.Name].Type().(*types.Signature).Results()
				f.block(fn.Body)
			}
		}
		if len(f.edits.list) == 0 {
			continue
		}
		end := p.offset(f.file.syntax.Name.End())
		f.edits.replace(end, end, fmt.Sprintf("; import %s %q", runtimeName, runtimePath))
		texts[f.file.path] = f.edits.apply(f.file.text)
	}
	return f.mutants, texts
}

func functionName(fn *ast.FuncDecl) string {
	if fn.Recv == nil {
		return fn.Name.Name
	}
	t := fn.Recv.List[0].Type
	if star, ok := t.(*ast.StarExpr); ok {
		t = star.X
	}
	switch generic := t.(type) {
	case *ast.IndexExpr:
		t = generic.X
	case *ast.IndexListExpr:
		t = generic.X
	}
	return t.(*ast.Ident).Name + "." + fn.Name.Name
}

// point records a mutant at n and returns its ID.
func (f *finder) point(n ast.Node, operator, from, to string) int {
	m := &mutant{id: len(f.mutants), pkg: f.name, in: f.in, operator: operator, from: shorten(from), to: shorten(to)}
	at := f.fset.Position(n.Pos())
	m.file, m.line = at.Filename, at.Line
	k := m.key()
	f.keyCounts[k]++
	m.nth = f.keyCounts[k]
	f.mutants = append(f.mutants, m)
	return m.id
}

// shorten puts s on one line, and truncates it if it is long.
func shorten(s string) string {
	const most = 90
	s = strings.Join(strings.Fields(s), " ")
	if r := []rune(s); len(r) > most {
		return string(r[:most]) + "…"
	}
	return s
}

func (f *finder) text(n ast.Node) string { return f.source(f.file, n) }

// call returns the opening of a call to a function of package point, as source text: the function's
// name, "(" and the mutant IDs. The caller appends the other arguments.
func call(name string, ids ...int) string {
	s := runtimeName + "." + name + "("
	for _, id := range ids {
		s += strconv.Itoa(id) + ", "
	}
	return s
}

func on(id int) string { return fmt.Sprintf("%s.On(%d)", runtimeName, id) }

func off(id int) string { return fmt.Sprintf("%s.Off(%d)", runtimeName, id) }

// negate adds a mutant that negates a condition.
func (f *finder) negate(e ast.Expr, to string) {
	id := f.point(e, negation, f.text(e), to)
	f.edits.wrap(f.pkg, e, "(", " != "+on(id)+")")
}

// plainBool reports whether e is a non-constant expression of type bool or untyped bool.
func (f *finder) plainBool(e ast.Expr) bool {
	t := f.info.Types[e]
	b, ok := t.Type.(*types.Basic)
	return ok && b.Info()&types.IsBoolean != 0 && t.Value == nil
}

// replacement maps each Go operator to the one that its mutant uses instead.
var replacement = map[token.Token]token.Token{
	token.LSS: token.LEQ, token.LEQ: token.LSS, token.GTR: token.GEQ, token.GEQ: token.GTR,
	token.LAND: token.LOR, token.LOR: token.LAND,
	token.ADD: token.SUB, token.SUB: token.ADD, token.MUL: token.QUO, token.QUO: token.MUL, token.REM: token.MUL,
	token.AND: token.OR, token.OR: token.AND, token.XOR: token.AND, token.AND_NOT: token.AND,
	token.SHL: token.SHR, token.SHR: token.SHL,
	token.INC: token.DEC, token.DEC: token.INC,
	token.ADD_ASSIGN: token.SUB_ASSIGN, token.SUB_ASSIGN: token.ADD_ASSIGN,
	token.MUL_ASSIGN: token.QUO_ASSIGN, token.QUO_ASSIGN: token.MUL_ASSIGN, token.REM_ASSIGN: token.MUL_ASSIGN,
	token.AND_ASSIGN: token.OR_ASSIGN, token.OR_ASSIGN: token.AND_ASSIGN, token.XOR_ASSIGN: token.AND_ASSIGN,
	token.AND_NOT_ASSIGN: token.AND_ASSIGN, token.SHL_ASSIGN: token.SHR_ASSIGN, token.SHR_ASSIGN: token.SHL_ASSIGN,
}

// negated maps each comparison to its negation.
var negated = map[token.Token]token.Token{
	token.EQL: token.NEQ, token.NEQ: token.EQL,
	token.LSS: token.GEQ, token.GEQ: token.LSS, token.GTR: token.LEQ, token.LEQ: token.GTR,
}

// pointFunc maps each Go operator to the function of package point that implements it.
var pointFunc = map[token.Token]string{
	token.LSS: "Less", token.LEQ: "LessEqual", token.GTR: "Greater", token.GEQ: "GreaterEqual",
	token.ADD: "Add", token.SUB: "Sub", token.MUL: "Mul", token.QUO: "Quo", token.REM: "Rem",
	token.AND: "And", token.OR: "Or", token.XOR: "Xor", token.AND_NOT: "AndNot", token.SHL: "Shl", token.SHR: "Shr",
}

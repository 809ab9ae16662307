package main

import (
	"go/ast"
	"go/constant"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"strings"
)

// The following code is not mutated, because it has no behaviour that a test should check:
//
//   - Text: the methods String, GoString, Error and Format, the arguments of fmt, errors.New and panic,
//     and constant strings.
//   - Capacities: those passed to make and slices.Grow, the size hint of a map, and the calls of
//     slices.Grow and slices.Clip themselves.
//   - The deliberate bugs that `make mutants-list` switches on, which never run in a normal build.
//     These are rule.Broken, the && or || that joins it to another condition, the code that it guards,
//     files named broken.go, and calls of the functions in those files.
//   - Values that are returned together with false or an error.
//   - Panics, which only report a bug.
//   - Package-level tables, iota constants, and the constants of a named type other than time.Duration.

const brokenFile = "broken.go"

// isFormatMethod reports whether fn is a method that only formats its receiver as text.
func isFormatMethod(fn *ast.FuncDecl) bool {
	return fn.Recv != nil && slices.Contains([]string{"String", "GoString", "Error", "Format"}, fn.Name.Name)
}

func isTextFunc(callee string) bool {
	return strings.HasPrefix(callee, "fmt.") || strings.HasPrefix(callee, "errors.New") || callee == "panic"
}

// isBroken reports whether a condition is true only if a rule is deliberately broken, or is the
// negation of such a condition.
func isBroken(e ast.Expr) bool {
	not, ok := ast.Unparen(e).(*ast.UnaryExpr)
	return ok && isBroken(not.X) || onlyBroken(e)
}

// onlyBroken reports whether a condition is true only if a rule is deliberately broken, such as rule.Broken(r) && x.
func onlyBroken(e ast.Expr) bool {
	switch e := ast.Unparen(e).(type) {
	case *ast.BinaryExpr:
		return e.Op == token.LAND && onlyBroken(e.X) || e.Op == token.LOR && onlyBroken(e.X) && onlyBroken(e.Y)
	case *ast.CallExpr:
		sel, ok := e.Fun.(*ast.SelectorExpr)
		if !ok || sel.Sel.Name != "Broken" {
			return false
		}
		x, ok := sel.X.(*ast.Ident)
		return ok && x.Name == "rule"
	}
	return false
}

// callee returns the name of the called function if it is a built-in or belongs to another package,
// such as "make" or "slices.Grow". Otherwise it returns "".
func (f *finder) callee(e *ast.CallExpr) string {
	switch fun := ast.Unparen(e.Fun).(type) {
	case *ast.Ident:
		if _, ok := f.info.Uses[fun].(*types.Builtin); ok {
			return fun.Name
		}
	case *ast.SelectorExpr:
		if x, ok := fun.X.(*ast.Ident); ok {
			if p, ok := f.info.Uses[x].(*types.PkgName); ok {
				return p.Imported().Path() + "." + fun.Sel.Name
			}
		}
	}
	return ""
}

// returnsFailure reports whether the last result of a return statement is false or an error, so that
// the other results have no meaning.
func (f *finder) returnsFailure(s *ast.ReturnStmt) bool {
	last := s.Results[len(s.Results)-1]
	t := f.info.Types[last]
	if t.Value != nil && t.Value.Kind() == constant.Bool {
		return !constant.BoolVal(t.Value)
	}
	return !t.IsNil() && types.Identical(f.results.At(f.results.Len()-1).Type(), types.Universe.Lookup("error").Type()) && f.makesError(last)
}

// makesError reports whether an expression is certainly a non-nil error: a call of fmt.Errorf or
// errors.New, or a variable with a name like ErrClosed.
func (f *finder) makesError(e ast.Expr) bool {
	switch e := ast.Unparen(e).(type) {
	case *ast.CallExpr:
		return isTextFunc(f.callee(e))
	case *ast.Ident:
		_, ok := f.info.Uses[e].(*types.Var)
		return ok && strings.HasPrefix(strings.ToLower(e.Name), "err") && e.Name != "err"
	}
	return false
}

func (f *finder) worthRemoving(e ast.Expr) bool {
	c, ok := ast.Unparen(e).(*ast.CallExpr)
	return ok && f.callee(c) != "panic" && !f.callsBrokenFile(c)
}

// callsBrokenFile reports whether the called function is declared in a file named broken.go.
func (f *finder) callsBrokenFile(c *ast.CallExpr) bool {
	var name *ast.Ident
	switch fun := ast.Unparen(c.Fun).(type) {
	case *ast.Ident:
		name = fun
	case *ast.SelectorExpr:
		name = fun.Sel
	}
	o := f.info.Uses[name]
	return o != nil && filepath.Base(f.fset.Position(o.Pos()).Filename) == brokenFile
}

// onlyCapacity reports whether an assignment only changes the capacity of a slice, or assigns to the
// blank identifier.
func (f *finder) onlyCapacity(s *ast.AssignStmt) bool {
	if x, ok := s.Lhs[0].(*ast.Ident); ok && x.Name == "_" && len(s.Lhs) == 1 {
		return true
	}
	c, ok := ast.Unparen(s.Rhs[0]).(*ast.CallExpr)
	if !ok {
		return false
	}
	name := f.callee(c)
	return name == "slices.Grow" || name == "slices.Clip"
}

// settings returns the constants of a package that are quantities, that is, numbers and durations that
// do not use iota. It maps each to the source text of its value.
func settings(p *pkg) map[types.Object]string {
	found := map[types.Object]string{}
	for _, f := range p.files {
		ast.Inspect(f.syntax, func(n ast.Node) bool {
			d, ok := n.(*ast.GenDecl)
			if !ok || d.Tok != token.CONST {
				return true
			}
			for _, s := range d.Specs {
				v := s.(*ast.ValueSpec)
				for i, x := range v.Names {
					if i < len(v.Values) && !usesIota(v.Values[i]) && isAmount(p.info.Defs[x].Type()) {
						found[p.info.Defs[x]] = p.source(f, v.Values[i])
					}
				}
			}
			return false
		})
	}
	return found
}

func usesIota(e ast.Expr) bool {
	found := false
	ast.Inspect(e, func(n ast.Node) bool {
		x, ok := n.(*ast.Ident)
		found = found || ok && x.Name == "iota"
		return true
	})
	return found
}

func isAmount(t types.Type) bool {
	if named, ok := t.(*types.Named); ok {
		return isDuration(named)
	}
	return isNumber(t)
}

func isDuration(t types.Type) bool { return types.TypeString(t, nil) == "time.Duration" }

// setting returns the two mutants that halve and double a constant expression. If the expression uses
// named numbers or durations of the package, they are the mutants of the first of those constants. A
// literal duration gets two mutants of its own. For any other expression, ok is false.
func (f *finder) setting(e ast.Expr) (ids [2]int, ok bool) {
	var of types.Object
	unit := false
	ast.Inspect(e, func(n ast.Node) bool {
		x, isName := n.(*ast.Ident)
		if !isName {
			return true
		}
		c, isConst := f.info.Uses[x].(*types.Const)
		switch {
		case !isConst || of != nil:
		case c.Pkg() != nil && c.Pkg().Path() == "time":
			unit = true
		case f.settings[c] != "":
			of = c
		}
		return true
	})
	switch {
	case of != nil:
		if ids, ok = f.constants[of]; !ok {
			in := f.in
			f.in = "const " + of.Name()
			ids = f.halfAndTwice(e, of.Name(), f.settings[of])
			f.in = in
			f.constants[of] = ids
		}
		return ids, true
	case unit:
		return f.halfAndTwice(e, f.text(e), f.text(e)), true
	}
	return ids, false
}

func (f *finder) halfAndTwice(e ast.Expr, name, value string) [2]int {
	return [2]int{f.point(e, constantChange, name+" = "+value, "half of it"), f.point(e, constantChange, name+" = "+value, "twice")}
}

func isZero(v constant.Value) bool {
	switch v.Kind() {
	case constant.Int, constant.Float:
		return constant.Sign(v) == 0
	}
	return true
}

// typeText returns the name of a type as the current file would write it. It returns false if the type
// cannot be named there.
func (f *finder) typeText(t types.Type) (string, bool) {
	if b, ok := t.(*types.Basic); ok && b.Info()&types.IsUntyped != 0 {
		return "", false
	}
	ok := true
	s := types.TypeString(t, func(p *types.Package) string {
		if p == f.types {
			return ""
		}
		for _, spec := range f.file.syntax.Imports {
			if strings.Trim(spec.Path.Value, `"`) == p.Path() {
				if spec.Name != nil {
					return spec.Name.Name
				}
				return p.Name()
			}
		}
		ok = false
		return ""
	})
	return s, ok
}

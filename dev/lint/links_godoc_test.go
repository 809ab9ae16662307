package lint

import (
	"fmt"
	"go/ast"
	"go/build"
	"go/doc/comment"
	"go/parser"
	"go/token"
	"maps"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// brokenGodocLinks returns the links in square brackets that name no declaration. go doc prints such a
// link as plain text, without a warning.
func (r *tree) brokenGodocLinks(t *testing.T) (broken []Violation) {
	packages := map[string][]*source{}
	for name, text := range r.files {
		if path.Ext(name) == ".go" {
			s, err := parse(name, text)
			require.NoError(t, err)
			packages[path.Dir(name)] = append(packages[path.Dir(name)], s)
		}
	}
	for dir, sources := range packages {
		imports := map[string]string{} // a link may use a package that any file of this one imports
		for _, s := range sources {
			if !s.test {
				maps.Copy(imports, s.imports)
				imports[s.syntax.Name.Name] = path.Join(Module, dir)
			}
		}
		for _, s := range sources {
			for _, group := range s.syntax.Comments {
				for _, link := range docLinks(group.Text()) {
					if err := r.findDocLink(s, imports, link); err != nil {
						v := s.violation(linePos(group, link), "%v", err)
						v.Rule, v.File = "links", s.name
						broken = append(broken, v)
					}
				}
			}
		}
	}
	return broken
}

// docLinks returns everything in a comment that has the form of a link to a package or a declaration.
// The ImportPath of each is the package as the comment spells it.
func docLinks(text string) (links []*comment.DocLink) {
	if !strings.Contains(text, "[") {
		return nil
	}
	p := comment.Parser{
		LookupPackage: func(name string) (string, bool) { return name, true },
		LookupSym:     func(_, _ string) bool { return true },
	}
	var collect func([]comment.Block)
	collect = func(blocks []comment.Block) {
		for _, block := range blocks {
			switch block := block.(type) {
			case *comment.List:
				for _, item := range block.Items {
					collect(item.Content)
				}
			case *comment.Paragraph:
				for _, text := range block.Text {
					if link, ok := text.(*comment.DocLink); ok {
						links = append(links, link)
					}
				}
			}
		}
	}
	collect(p.Parse(text).Content)
	return links
}

// linePos returns the position of the comment's first line with a link to that name.
func linePos(group *ast.CommentGroup, link *comment.DocLink) token.Pos {
	for _, line := range group.List {
		if strings.Contains(line.Text, link.Name+"]") {
			return line.Pos()
		}
	}
	return group.Pos()
}

func (r *tree) findDocLink(s *source, imports map[string]string, link *comment.DocLink) error {
	dir, symbol := path.Dir(s.name), strings.TrimPrefix(link.Recv+"."+link.Name, ".")
	switch name := link.ImportPath; {
	case name == "":
		return r.findSymbol(dir, path.Join(Module, dir), symbol)
	case s.imports[name] != "":
		return r.findSymbol(dir, s.imports[name], symbol)
	case imports[name] != "":
		return r.findSymbol(dir, imports[name], symbol)
	case symbol == "" && !strings.HasPrefix(name, Module):
		return nil // a word in brackets, as in a usage line
	default:
		return r.findSymbol(dir, name, symbol) // a whole import path
	}
}

// findSymbol returns an error unless the package exists, and declares the symbol if there is one. The module
// of the directory from decides which version of another module's package is meant.
func (r *tree) findSymbol(from, importPath, symbol string) error {
	dir := filepath.Join(r.root, strings.TrimPrefix(importPath, Module))
	if !strings.HasPrefix(importPath, Module) {
		context := build.Default
		context.Dir = filepath.Join(r.root, from)
		pkg, err := context.Import(importPath, context.Dir, build.FindOnly)
		if err != nil {
			return fmt.Errorf("cannot find the package of %s.%s: %w", importPath, symbol, err)
		}
		dir = pkg.Dir
	}
	if r.symbols[dir] == nil {
		symbols, err := symbolsIn(dir)
		if err != nil {
			return err
		}
		r.symbols[dir] = symbols
	}
	if symbol != "" && !r.symbols[dir][symbol] {
		return fmt.Errorf("%s has no %s", importPath, symbol)
	}
	return nil
}

// symbolsIn returns the names that the package in dir declares, with methods and fields as Type.Name.
func symbolsIn(dir string) (map[string]bool, error) {
	files, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil || len(files) == 0 {
		return nil, fmt.Errorf("there is no package in %s", dir)
	}
	symbols := map[string]bool{}
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		for _, decl := range file.Decls {
			for _, symbol := range declared(decl) {
				symbols[symbol] = true
			}
		}
	}
	return symbols, nil
}

func declared(decl ast.Decl) (names []string) {
	if f, ok := decl.(*ast.FuncDecl); ok {
		if f.Recv != nil {
			for node := range ast.Preorder(f.Recv.List[0].Type) {
				if receiver, ok := node.(*ast.Ident); ok {
					return []string{receiver.Name + "." + f.Name.Name}
				}
			}
		}
		return []string{f.Name.Name}
	}
	for _, spec := range decl.(*ast.GenDecl).Specs {
		switch spec := spec.(type) {
		case *ast.ValueSpec:
			for _, name := range spec.Names {
				names = append(names, name.Name)
			}
		case *ast.TypeSpec:
			names = append(names, spec.Name.Name)
			for _, member := range members(spec.Type) {
				for _, name := range member.Names {
					names = append(names, spec.Name.Name+"."+name.Name)
				}
			}
		}
	}
	return names
}

// members returns the fields of a struct, or the methods of an interface.
func members(typ ast.Expr) []*ast.Field {
	switch typ := typ.(type) {
	case *ast.StructType:
		return typ.Fields.List
	case *ast.InterfaceType:
		return typ.Methods.List
	}
	return nil
}

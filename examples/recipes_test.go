package examples

import (
	"go/ast"
	"go/doc/comment"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var repository = os.DirFS("..")

// readAll returns the contents of the repository's files that match the patterns, by name.
func readAll(t *testing.T, patterns ...string) map[string]string {
	files := map[string]string{}
	for _, pattern := range patterns {
		names, err := fs.Glob(repository, pattern)
		require.NoError(t, err)
		require.NotEmpty(t, names, pattern)
		for _, name := range names {
			text, err := fs.ReadFile(repository, name)
			require.NoError(t, err)
			files[name] = string(text)
		}
	}
	return files
}

// snippets returns the blocks of Go code in the manual and in the package's godoc, by page.
func snippets(t *testing.T) map[string][]string {
	blocks := map[string][]string{}
	for page, text := range readAll(t, "README.md", "docs/*.md", "docs/contributing/*.md") {
		for _, match := range regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(text, -1) {
			blocks[page] = append(blocks[page], match[1])
		}
	}
	for _, block := range new(comment.Parser).Parse(parse(t, readAll(t, "doc.go")["doc.go"]).Doc.Text()).Content {
		if code, ok := block.(*comment.Code); ok {
			blocks["doc.go"] = append(blocks["doc.go"], code.Text)
		}
	}
	return blocks
}

// programs returns the Go files that users copy from, by name.
func programs(t *testing.T) map[string]string {
	return readAll(t, "examples/*/*.go", "examples/*/*/*.go", "example*_test.go", "*/example_test.go", "contrib/*/example_test.go")
}

var fileSet = token.NewFileSet()

func withPackageClause(code string) string {
	if regexp.MustCompile(`(?m)^package `).MatchString(code) {
		return code
	}
	return "package snippet\n" + code
}

// parse fails unless code consists of whole declarations.
func parse(t *testing.T, code string) *ast.File {
	file, err := parser.ParseFile(fileSet, "", withPackageClause(code), parser.ParseComments)
	require.NoError(t, err, "quote whole functions:\n%s", code)
	return file
}

// declarations returns the text of each top-level declaration, except for the imports.
func declarations(t *testing.T, code string) (texts []string) {
	code = withPackageClause(code)
	file := parse(t, code)
	for _, d := range file.Decls {
		if g, ok := d.(*ast.GenDecl); !ok || g.Tok != token.IMPORT {
			texts = append(texts, code[d.Pos()-file.FileStart:d.End()-file.FileStart])
		}
	}
	return texts
}

// imports returns the paths that code imports, by the names under which it uses them.
func imports(t *testing.T, code string) map[string]string {
	paths := map[string]string{}
	for _, spec := range parse(t, code).Imports {
		imported, err := strconv.Unquote(spec.Path.Value)
		require.NoError(t, err)
		name := path.Base(regexp.MustCompile(`/v\d+$`).ReplaceAllString(imported, ""))
		if spec.Name != nil {
			name = spec.Name.Name
		}
		paths[name] = imported
	}
	return paths
}

func TestTheManualQuotesWholeFunctionsOfPrograms(t *testing.T) {
	compiled := map[string]bool{}
	for _, code := range programs(t) {
		for _, text := range declarations(t, code) {
			compiled[text] = true
		}
	}
	for page, blocks := range snippets(t) {
		for _, block := range blocks {
			for _, text := range declarations(t, block) {
				assert.True(t, compiled[text], "%s quotes code that no example has:\n%s", page, text)
			}
		}
	}
}

// undefined returns the names that code uses but does not declare, and the packages that it uses.
func undefined(t *testing.T, code string) (names []string, packages map[string]bool) {
	file, packages := parse(t, code), map[string]bool{}
	file.Decls = slices.DeleteFunc(file.Decls, func(d ast.Decl) bool {
		g, ok := d.(*ast.GenDecl)
		return ok && g.Tok == token.IMPORT
	})
	qualifiers := map[token.Pos]bool{}
	for node := range ast.Preorder(file) {
		if selector, ok := node.(*ast.SelectorExpr); ok {
			qualifiers[selector.X.Pos()] = true
		}
	}
	config := types.Config{Error: func(err error) {
		problem := err.(types.Error)
		name, isName := strings.CutPrefix(problem.Msg, "undefined: ")
		switch {
		case isName && qualifiers[problem.Pos]:
			packages[name] = true
		case strings.Contains(problem.Msg, "undefined"):
			names = append(names, problem.Msg)
		}
	}}
	_, _ = config.Check("snippet", fileSet, []*ast.File{file}, nil) // Error receives each problem
	return names, packages
}

// excerpt matches the first line of a snippet that shows a part of a program, and names the file.
var excerpt = regexp.MustCompile(`^// An excerpt of (\S+)\.\n`)

// A name that a snippet does not declare binds to whatever is in scope where it is pasted. If that is a
// nil err, a failed message is committed.
func TestSnippetsDeclareWhatTheyUse(t *testing.T) {
	known := map[string]string{}
	for _, code := range programs(t) {
		maps.Copy(known, imports(t, code))
	}
	for page, blocks := range snippets(t) {
		var program string // the code of package main that the page has shown so far
		for _, block := range blocks {
			if match := excerpt.FindStringSubmatch(block); match != nil { // the block is an excerpt, so the file that it comes from declares the names that it uses
				assert.Subset(t, declarations(t, readAll(t, match[1])[match[1]]), declarations(t, block), page)
				continue
			}
			names, packages := undefined(t, block)
			isFile := strings.HasPrefix(block, "package main\n")
			if isFile || strings.Contains(block, "\nfunc Test") { // a reader saves such a block beside the page's earlier files, so it may use their names
				names = slices.DeleteFunc(names, func(problem string) bool {
					name := strings.TrimPrefix(problem, "undefined: ")
					return strings.Contains(program, "\nfunc "+name+"(") || strings.Contains(program, "\ntype "+name+" ")
				})
			}
			if isFile {
				program += block
			}
			assert.Empty(t, names, "%s:\n%s", page, block)

			listed := imports(t, block)
			for name := range packages {
				assert.Contains(t, known, name, "%s uses a variable that it does not declare:\n%s", page, block)
			}
			for name, imported := range listed {
				assert.Equal(t, known[name], imported, page)
			}
			if len(listed) > 0 {
				assert.ElementsMatch(t, slices.Collect(maps.Keys(packages)), slices.Collect(maps.Keys(listed)), "%s: the imports of\n%s", page, block)
			}
		}
	}
}

// An empty BatchErrors is a non-nil error, which fails the batch once middleware wraps it.
func TestExamplesReturnTheResultOfBatchErrorsErr(t *testing.T) {
	for name, code := range programs(t) {
		file := parse(t, code)
		for node := range ast.Preorder(file) {
			assignment, ok := node.(*ast.AssignStmt)
			if !ok {
				continue
			}
			for i, value := range assignment.Rhs {
				if !strings.HasPrefix(code[value.Pos()-file.FileStart:], "marshal.BatchErrors{") {
					continue
				}
				variable := assignment.Lhs[i].(*ast.Ident).Name
				assert.False(t, regexp.MustCompile(`return `+variable+`\s`).MatchString(code), "%s must return %s.Err()", name, variable)
			}
		}
	}
}

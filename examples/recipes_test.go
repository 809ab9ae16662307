package examples

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"regexp"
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

// snippets returns the blocks of Go code in the manual, by page.
func snippets(t *testing.T) map[string][]string {
	blocks := map[string][]string{}
	for page, text := range readAll(t, "README.md", "docs/*.md") {
		for _, match := range regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(text, -1) {
			blocks[page] = append(blocks[page], match[1])
		}
	}
	return blocks
}

// programs returns the Go files that users copy from, by name.
func programs(t *testing.T) map[string]string {
	return readAll(t, "examples/*/*.go", "examples/postgres/*/*.go", "example*_test.go", "*/example_test.go", "contrib/*/example_test.go")
}

// declarations returns the text of each top-level declaration. It fails on anything else, such as a
// statement outside a function.
func declarations(code string) ([]string, error) {
	if !regexp.MustCompile(`(?m)^package `).MatchString(code) {
		code = "package snippet\n" + code
	}
	file, err := parser.ParseFile(token.NewFileSet(), "", code, 0)
	if err != nil {
		return nil, err
	}
	var texts []string
	for _, d := range file.Decls {
		texts = append(texts, code[d.Pos()-file.FileStart:d.End()-file.FileStart])
	}
	return texts, nil
}

// A fragment takes its variables from wherever it is pasted, and a nil err there commits a message.
func TestTheManualQuotesWholeFunctionsOfPrograms(t *testing.T) {
	compiled := map[string]bool{}
	for name, code := range programs(t) {
		texts, err := declarations(code)
		require.NoError(t, err, name)
		for _, text := range texts {
			compiled[text] = true
		}
	}
	for page, blocks := range snippets(t) {
		for _, block := range blocks {
			texts, err := declarations(block)
			assert.NoError(t, err, "%s has a fragment; quote the whole function:\n%s", page, block)
			for _, text := range texts {
				assert.True(t, compiled[text], "%s quotes code that no example has:\n%s", page, text)
			}
		}
	}
}

// An empty BatchErrors is a non-nil error, which fails the batch once middleware wraps it.
func TestExamplesReturnBatchErrorsThroughErr(t *testing.T) {
	for name, code := range programs(t) {
		file, err := parser.ParseFile(token.NewFileSet(), name, code, 0)
		require.NoError(t, err)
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

package lint

import (
	"go/ast"
	"go/token"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// rootBudget limits the root package's private code. The root is the API and its wiring; a mechanism
// belongs in an internal package (docs/contributing/architecture.md).
const rootBudget = 6400

// isPublic reports whether a declaration appears in the documentation, or is a list of imports.
func isPublic(d ast.Decl) bool {
	if f, ok := d.(*ast.FuncDecl); ok {
		public := f.Name.IsExported()
		if f.Recv != nil {
			ast.Inspect(f.Recv.List[0].Type, func(n ast.Node) bool {
				if name, ok := n.(*ast.Ident); ok && !name.IsExported() {
					public = false
				}
				return true
			})
		}
		return public
	}
	g := d.(*ast.GenDecl)
	for _, spec := range g.Specs {
		switch s := spec.(type) {
		case *ast.TypeSpec:
			if s.Name.IsExported() {
				return true
			}
		case *ast.ValueSpec:
			if s.Names[0].IsExported() {
				return true
			}
		}
	}
	return g.Tok == token.IMPORT
}

// privateLines counts the lines of a file's unexported declarations, without comments and empty lines.
func privateLines(t *testing.T, text string) (n int) {
	s, err := parse("x.go", text)
	require.NoError(t, err)
	lines := strings.Split(text, "\n")
	for _, d := range s.syntax.Decls {
		if isPublic(d) {
			continue
		}
		for _, line := range lines[s.set.Position(d.Pos()).Line-1 : s.set.Position(d.End()).Line] {
			if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, "//") {
				n++
			}
		}
	}
	return n
}

func TestRootPackagePrivateCodeStaysWithinBudget(t *testing.T) {
	require.Equal(t, 5, privateLines(t, `package x
import "io"
type Public struct{ r io.Reader }
func (*Public) Method() {}
func (*Public) helper() {
	// a comment

	println()
}
type adapter Public
func (adapter) Method() {}`))

	files, err := filepath.Glob("../../*.go")
	require.NoError(t, err)
	total := 0
	for _, file := range files {
		if text, err := os.ReadFile(file); assert.NoError(t, err) && !strings.HasSuffix(file, "_test.go") {
			total += privateLines(t, string(text))
		}
	}
	t.Logf("the root has %d lines of private code", total)
	assert.LessOrEqual(t, total, rootBudget, "move a mechanism to an internal package")
}

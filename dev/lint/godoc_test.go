package lint

import (
	"go/ast"
	"go/doc"
	"go/parser"
	"go/token"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// If any struct of a package embeds error, go doc mistakes error for one of the package's own types. go
// doc then stops listing the functions that return (*T, error) under the type T.
func TestGodocListsConstructorsUnderTheirTypes(t *testing.T) {
	names, err := filepath.Glob("../../*.go")
	require.NoError(t, err)
	fset := token.NewFileSet()
	var files []*ast.File
	for _, name := range names {
		if !strings.HasSuffix(name, "_test.go") {
			file, err := parser.ParseFile(fset, name, nil, 0)
			require.NoError(t, err)
			files = append(files, file)
		}
	}
	pkg, err := doc.NewFromFiles(fset, files, Module, doc.AllDecls) // as the go command does
	require.NoError(t, err)
	var listed []string
	for _, typ := range pkg.Types {
		for _, f := range typ.Funcs {
			listed = append(listed, typ.Name+": "+f.Name)
		}
	}
	assert.Subset(t, listed, []string{"KafkaCluster: Dial", "Marshaler: NewMarshaler", "Reader: NewReader"}, "does a struct embed error?")
}

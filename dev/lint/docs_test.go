package lint

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var repository = os.DirFS("../..")

// readFiles returns the contents of every file in the repository whose name ends in suffix.
func readFiles(t *testing.T, suffix string) map[string]string {
	files := map[string]string{}
	require.NoError(t, fs.WalkDir(repository, ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && skipped(name):
			return fs.SkipDir
		case d.IsDir() || !strings.HasSuffix(name, suffix):
			return nil
		}
		text, err := fs.ReadFile(repository, name)
		files[name] = string(text)
		return err
	}))
	require.NotEmpty(t, files)
	return files
}

// captures returns the first group of every match of pattern.
func captures(pattern, text string) []string {
	var all []string
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		all = append(all, m[1])
	}
	return all
}

func TestDocsCiteExistingTests(t *testing.T) {
	const name = `((?:Test|Fuzz|Benchmark|Example)[A-Z_]\w+)`
	declared := map[string]bool{}
	for _, text := range readFiles(t, "_test.go") {
		for _, test := range captures(`\nfunc `+name, text) {
			declared[test] = true
		}
	}
	for page, text := range readFiles(t, ".md") {
		for _, test := range captures(`\b`+name, text) {
			assert.True(t, declared[test], "%s cites %s, which does not exist", page, test)
		}
	}
}

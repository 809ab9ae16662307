package lint

import (
	"io/fs"
	"os"
	"path"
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

func TestDocsLinksResolve(t *testing.T) {
	pages := readFiles(t, ".md")
	punctuation := regexp.MustCompile(`[^\w -]`)
	code := regexp.MustCompile("(?s)```go\n.*?```") // a call of a generic function looks like a link
	for page, text := range pages {
		for _, link := range captures(`\]\(([^:)\s]+)\)`, code.ReplaceAllString(text, "")) {
			file, anchor, _ := strings.Cut(link, "#")
			target := page
			if file != "" {
				target = path.Join(path.Dir(page), file)
			}
			_, err := fs.Stat(repository, target)
			if !assert.NoError(t, err, "%s links to %s", page, link) || anchor == "" {
				continue
			}
			var anchors []string
			for _, heading := range captures(`(?m)^#+ (.*)`, pages[target]) {
				heading = punctuation.ReplaceAllString(strings.ToLower(heading), "")
				anchors = append(anchors, strings.ReplaceAll(heading, " ", "-"))
			}
			assert.Contains(t, anchors, anchor, "%s links to %s", page, link)
		}
	}
}

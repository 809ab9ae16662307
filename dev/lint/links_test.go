package lint

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// plantedLinks is a small repository with a good and a bad link of each kind.
const plantedLinks = "testdata/links"

func TestDocsLinksResolve(t *testing.T) {
	for _, broken := range readTree(t, "../..").brokenLinks(t) {
		t.Error(broken)
	}
}

func TestLinkCheckerFindsEachKindOfBrokenLink(t *testing.T) {
	planted := readTree(t, plantedLinks)
	var want, got []string
	for name, text := range planted.files {
		for i, line := range strings.Split(text, "\n") {
			if strings.Contains(line, "BROKEN") {
				want = append(want, fmt.Sprintf("%s:%d", name, i+1))
			}
		}
	}
	for _, broken := range planted.brokenLinks(t) {
		got = append(got, fmt.Sprintf("%s:%d", broken.File, broken.Line))
	}
	require.NotEmpty(t, want)
	slices.Sort(got)
	assert.ElementsMatch(t, want, slices.Compact(got))
}

// tree is a repository whose links are checked.
type tree struct {
	root    string
	files   map[string]string          // the text files, by their path from root
	symbols map[string]map[string]bool // the results of symbolsIn, by directory
}

// readTree reads the text files below root. Of test data it reads only the Markdown, because the rest may
// be what an earlier release wrote.
func readTree(t *testing.T, root string) *tree {
	root, err := filepath.Abs(root)
	require.NoError(t, err)
	r := &tree{root: root, files: map[string]string{}, symbols: map[string]map[string]bool{}}
	require.NoError(t, fs.WalkDir(os.DirFS(root), ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && (strings.HasSuffix(name, plantedLinks) || skipped(name) && d.Name() != "testdata"):
			return fs.SkipDir
		case !d.Type().IsRegular(), strings.Contains(name, "testdata/") && path.Ext(name) != ".md":
			return nil
		}
		text, err := os.ReadFile(filepath.Join(root, name))
		if !slices.Contains(text, 0) {
			r.files[name] = string(text)
		}
		return err
	}))
	require.NotEmpty(t, r.files)
	return r
}

// brokenLinks returns the links whose target does not exist. It does not follow links to other sites.
func (r *tree) brokenLinks(t *testing.T) []Violation {
	broken := r.brokenGodocLinks(t)
	for name, text := range r.files {
		check := func(text string, kind linkKind) {
			for _, at := range kind.pattern.FindAllStringIndex(text, -1) {
				match := kind.pattern.FindStringSubmatch(text[at[0]:at[1]])
				if err := kind.resolve(r, name, match); err != nil {
					broken = append(broken, Violation{"links", name, 1 + strings.Count(text[:at[1]], "\n"), err.Error()})
				}
			}
		}
		if path.Ext(name) == ".md" {
			prose := blank(codeSpan, blank(codeBlock, text))
			for _, kind := range markdownLinks {
				check(prose, kind)
			}
		}
		if strings.Contains(text, ".md") || strings.Contains(text, Module+"/blob/") || strings.Contains(text, "pkg.go.dev") {
			for _, kind := range mentions {
				check(text, kind)
			}
		}
	}
	slices.SortFunc(broken, func(a, b Violation) int { return strings.Compare(a.String(), b.String()) })
	return slices.Compact(broken)
}

// linkKind is one way to write a link. resolve gets the file that has the link, and the pattern's groups.
type linkKind struct {
	pattern *regexp.Regexp
	resolve func(r *tree, from string, match []string) error
}

// markdownLinks are the links of a Markdown file, outside its code.
var markdownLinks = []linkKind{
	{regexp.MustCompile(`\]\(([^\s)]+)(?: "[^"]*")?\)`), (*tree).relativeLink},
	{regexp.MustCompile(`(?m)^\[[^\]]+\]: +(\S+)`), (*tree).relativeLink},
	{regexp.MustCompile(`\]\[([^\]]+)\]`), func(r *tree, from string, match []string) error {
		if !strings.Contains(strings.ToLower(r.files[from]), "\n["+strings.ToLower(match[1])+"]: ") {
			return fmt.Errorf("the label [%s] is not defined", match[1])
		}
		return nil
	}},
}

const (
	pagePattern   = `(docs/[\w/-]+\.md)`
	anchorPattern = `(?:#([\w-]+))?`
)

// mentions are the links that any file can have, as in a comment, a message, an alert rule or a script.
var mentions = []linkKind{
	// A page of the manual, named by its path from the repository's root. The pattern's first part
	// excludes paths within other sites' URLs.
	{regexp.MustCompile(`(?:^|[^\w/.-])(?:\.\.?/)*(docs/[\w/-]+\.md|README\.md|CHANGELOG\.md)` + anchorPattern),
		func(r *tree, _ string, match []string) error { return r.find(match[1], match[2]) }},
	// A quoted heading, either before the page's path or after its section number.
	{regexp.MustCompile(`"([^"\n]+)" in ` + pagePattern),
		func(r *tree, _ string, match []string) error { return r.find(match[2], anchorOf(match[1])) }},
	{regexp.MustCompile(pagePattern + ` §\d+,? "([^"\n]+)"`),
		func(r *tree, _ string, match []string) error { return r.find(match[1], anchorOf(match[2])) }},
	// A page's path, followed on the same line by section numbers such as §5.
	{regexp.MustCompile(pagePattern + `( §.*)`), (*tree).numberedSections},
	// Our own files on GitHub, and our own godoc.
	{regexp.MustCompile(regexp.QuoteMeta(Module) + `/blob/main/([\w/.-]*\w)` + anchorPattern),
		func(r *tree, _ string, match []string) error { return r.find(match[1], match[2]) }},
	{regexp.MustCompile(`pkg\.go\.dev/(` + regexp.QuoteMeta(Module) + `[\w/-]*)(?:#([A-Z]\w*(?:\.\w+)?))?`),
		func(r *tree, _ string, match []string) error { return r.findSymbol(".", match[1], match[2]) }},
}

func (r *tree) relativeLink(from string, match []string) error {
	if strings.Contains(match[1], ":") {
		return nil // another site
	}
	file, anchor, _ := strings.Cut(match[1], "#")
	if file == "" {
		return r.find(from, anchor)
	}
	return r.find(path.Join(path.Dir(from), file), anchor)
}

// numberedSections resolves references such as §5, and §5.2 for the second item of that section's list.
func (r *tree) numberedSections(_ string, match []string) error {
	for _, reference := range captures(`§(\d+(?:\.\d+)?)`, match[2]) {
		number, item, hasItem := strings.Cut(reference, ".")
		_, rest, found := strings.Cut(r.files[match[1]], "\n## "+number+". ")
		section, _, _ := strings.Cut(rest, "\n## ")
		if !found || hasItem && !strings.Contains(section, "\n"+item+". ") {
			return fmt.Errorf("%s has no §%s", match[1], reference)
		}
	}
	return nil
}

// find returns an error unless the file or directory exists, and has the anchor if there is one.
func (r *tree) find(file, anchor string) error {
	if _, err := fs.Stat(os.DirFS(r.root), file); err != nil {
		return fmt.Errorf("%s does not exist", file)
	}
	if anchor != "" && (path.Ext(file) != ".md" || !slices.Contains(anchors(r.files[file]), anchor)) {
		return fmt.Errorf("%s has no heading #%s", file, anchor)
	}
	return nil
}

var (
	codeBlock   = regexp.MustCompile("(?ms)^ *```.*?^ *```")
	codeSpan    = regexp.MustCompile("`[^`\n]*`")
	punctuation = regexp.MustCompile(`[^\w -]`)
)

// blank removes the matches of pattern from text, but keeps their line ends.
func blank(pattern *regexp.Regexp, text string) string {
	return pattern.ReplaceAllStringFunc(text, func(match string) string {
		return " " + strings.Repeat("\n", strings.Count(match, "\n"))
	})
}

// anchors returns the anchors that GitHub gives a page's headings. It numbers those that repeat.
func anchors(page string) (all []string) {
	seen := map[string]int{}
	for _, heading := range captures(`(?m)^#+ (.*)`, blank(codeBlock, page)) {
		anchor := anchorOf(heading)
		if n := seen[anchor]; n > 0 {
			all = append(all, fmt.Sprintf("%s-%d", anchor, n))
		} else {
			all = append(all, anchor)
		}
		seen[anchor]++
	}
	return all
}

func anchorOf(heading string) string {
	return strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(heading), ""), " ", "-")
}

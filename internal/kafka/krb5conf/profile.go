package krb5conf

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

const (
	maxBytes = 4 << 20 // of all files together
	maxFiles = 1000
	maxDepth = 16 // of subsections
)

// A relation is a line "tag = value".
type relation struct {
	path  []string // the section, the subsections and the tag
	tag   string   // the last element of path, in its original case
	value string
	where string // file:line
}

// A profile holds the relations of all files, in the order of their precedence.
type profile struct {
	relations []relation
	skipped   []error

	final        map[string]bool // sections and tags marked with *, to which nothing more is added
	open         []os.FileInfo   // the files being read, to detect a cycle
	files, bytes int
}

// values returns the relations at a path. For a tag with a single value, the first one counts.
func (p *profile) values(path ...string) (found []relation) {
	for _, r := range p.relations {
		if slices.Equal(r.path, path) {
			found = append(found, r)
		}
	}
	return found
}

// An unreadableError means that a file is missing or cannot be read, as opposed to being invalid.
type unreadableError struct{ err error }

func (e unreadableError) Error() string { return e.err.Error() }
func (e unreadableError) Unwrap() error { return e.err }

// readProfile reads a list of files and directories, of which at least one must exist.
func readProfile(paths string) (*profile, error) {
	p := &profile{final: map[string]bool{}}
	list := filepath.SplitList(paths)
	if _, err := os.Stat(paths); err == nil || len(list) == 0 { // a file's name may contain the separator
		list = []string{paths}
	}
	var missing error
	found := false
	for _, path := range list {
		read := p.readFile
		if info, err := os.Stat(path); err == nil && info.IsDir() {
			read = p.readDir
		}
		switch err := read(path); {
		case err == nil:
			found = true
		case errors.As(err, new(unreadableError)):
			missing = cmp.Or(missing, err)
		default:
			return nil, err
		}
	}
	if !found {
		return nil, missing
	}
	return p, nil
}

// includedName matches the files that includedir reads. That leaves out backups such as x.rpmsave.
var includedName = regexp.MustCompile(`^([\w-]+|[^.].*\.conf)$`)

func (p *profile) readDir(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return unreadableError{err}
	}
	for _, e := range entries {
		if includedName.MatchString(e.Name()) && !e.IsDir() {
			if err := p.skipUnreadable(p.readFile(filepath.Join(dir, e.Name()))); err != nil {
				return err
			}
		}
	}
	return nil
}

// skipUnreadable notes an included file that cannot be read. MIT Kerberos fails on one, but a
// container often has the host's krb5.conf without its include directories.
func (p *profile) skipUnreadable(err error) error {
	if errors.As(err, new(unreadableError)) {
		p.skipped = append(p.skipped, err)
		return nil
	}
	return err
}

// readFile returns up to maxBytes+1 bytes. It refuses a pipe, which could block and be read only once.
func readFile(path string) ([]byte, error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() && path != os.DevNull {
		return nil, fmt.Errorf("%s is not a regular file", path)
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, maxBytes+1))
}

func (p *profile) readFile(path string) error {
	data, err := readFile(path)
	info, statErr := os.Stat(path)
	if err = cmp.Or(err, statErr); err != nil {
		return unreadableError{err}
	}
	p.files, p.bytes = p.files+1, p.bytes+len(data)
	switch {
	case slices.ContainsFunc(p.open, func(open os.FileInfo) bool { return os.SameFile(open, info) }):
		return fmt.Errorf("%s includes itself", path)
	case p.files > maxFiles || p.bytes > maxBytes:
		return fmt.Errorf("%s: the Kerberos configuration has more than %d files or 4 MiB", path, maxFiles)
	case slices.Contains(data, 0):
		return fmt.Errorf("%s is not a text file in UTF-8", path)
	}
	p.open = append(p.open, info)
	defer func() { p.open = p.open[:len(p.open)-1] }()

	f, number := fileParser{profile: p, dir: filepath.Dir(path)}, 0
	for line := range strings.Lines(lineEnds.Replace(string(data))) {
		number++
		f.where = fmt.Sprintf("%s:%d", path, number)
		if err := f.parseLine(strings.TrimSpace(line)); err != nil {
			return err
		}
	}
	f.closeTo(0)
	return nil
}

var (
	lineEnds        = strings.NewReplacer("\r\n", "\n", "\r", "\n", "\ufeff", "")
	directive       = regexp.MustCompile(`^(include|includedir|module)\s+([^=\s].*)$`)
	sectionHeader   = regexp.MustCompile(`^\[([^\]]*)\](\*?)`)
	quoted          = regexp.MustCompile(`^"((?:\\.|[^"\\])*)`)
	escape          = regexp.MustCompile(`\\(.)`)
	trailingComment = regexp.MustCompile(`\s*[#;].*`)
)

// A fileParser holds the position within one file. Each file starts outside any section.
type fileParser struct {
	*profile
	dir     string
	where   string
	path    []string // the current section and subsections
	finals  []bool   // for each element of path, whether it is marked final
	pending string   // a tag without a value, whose { may be on the next line
}

// parseLine never quotes the line in an error, because the file may be a secret named by mistake.
func (f *fileParser) parseLine(line string) error {
	if line == "" || line[0] == '#' || line[0] == ';' {
		return nil
	}
	pending := f.pending
	f.pending = ""
	if m := directive.FindStringSubmatch(line); m != nil {
		return f.include(m[1], m[2])
	}
	if m := sectionHeader.FindStringSubmatch(line); m != nil {
		f.closeTo(0)
		return f.enter(strings.TrimSpace(m[1]) + m[2])
	}
	tag, value, isRelation := strings.Cut(line, "=")
	switch {
	case len(f.path) == 0 || !slices.Contains([]string{"libdefaults", "realms", "domain_realm"}, f.path[0]):
		return nil // text before the first section is a comment, and gokrb5 uses no other section
	case line[0] == '{' && pending != "":
		return f.enter(pending)
	case line[0] == '}' && len(f.path) > 1:
		f.finals[len(f.path)-1] = f.finals[len(f.path)-1] || strings.HasPrefix(line, "}*")
		f.closeTo(len(f.path) - 1)
		return nil
	case line[0] == '}':
		return fmt.Errorf("%s: } has no matching {", f.where)
	case !isRelation || tag == "":
		return fmt.Errorf("%s: expected name = value", f.where)
	}
	return f.parseRelation(strings.TrimSpace(tag), strings.TrimSpace(value))
}

func (f *fileParser) parseRelation(tag, value string) error {
	if m := quoted.FindStringSubmatch(value); m != nil {
		f.add(tag, escape.ReplaceAllString(m[1], "$1"))
		return nil
	}
	// MIT Kerberos has no comments after a value, but gokrb5 does, so files in use have them.
	switch value = trailingComment.ReplaceAllString(value, ""); {
	case value == "":
		f.pending = tag
	case value == "{":
		return f.enter(tag)
	case value[0] == '{' && strings.TrimSpace(value[1:]) != "}":
		return fmt.Errorf("%s: { must be the end of its line", f.where)
	case strings.HasSuffix(value, "*"): // gokrb5's way to mark a tag as final
		f.add(tag+"*", strings.TrimSpace(strings.TrimSuffix(value, "*")))
	case value[0] != '{':
		f.add(tag, value)
	}
	return nil
}

func (f *fileParser) include(kind, path string) error {
	if kind == "module" {
		return fmt.Errorf("%s: profile modules are not supported", f.where)
	}
	if !filepath.IsAbs(path) {
		path = filepath.Join(f.dir, path)
	}
	if kind == "includedir" {
		return f.skipUnreadable(f.readDir(path))
	}
	return f.skipUnreadable(f.readFile(path))
}

func (f *fileParser) enter(name string) error {
	if len(f.path) == maxDepth {
		return fmt.Errorf("%s: more than %d nested sections", f.where, maxDepth)
	}
	f.path, f.finals = append(f.path, strings.TrimRight(name, "*")), append(f.finals, strings.HasSuffix(name, "*"))
	return nil
}

// closeTo leaves sections until depth of them are open.
func (f *fileParser) closeTo(depth int) {
	for n := len(f.path); n > depth; n-- {
		if f.finals[n-1] {
			f.final[key(f.path[:n])] = true
		}
	}
	f.path, f.finals = f.path[:depth], f.finals[:depth]
}

func (f *fileParser) add(tag, value string) {
	name := strings.TrimRight(tag, "*")
	path := append(slices.Clone(f.path), strings.ToLower(name))
	for n := range path {
		if f.final[key(path[:n+1])] {
			return
		}
	}
	if name != tag {
		f.final[key(path)] = true
	}
	f.relations = append(f.relations, relation{path: path, tag: name, value: value, where: f.where})
}

func key(path []string) string { return strings.Join(path, "\n") }

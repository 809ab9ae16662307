package clientconfig

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// A property is one setting of a file, or one JAAS option. The zero value is an absent one.
// Messages show a value only through invalid and fileError.
type property struct {
	name    string
	value   string
	literal string // the value as kcat reads it, with its backslashes
	source  string // the name and value as typed, with "\n" where a line is continued
	line    int
	dropped string // what tidy removed and the user should know of, such as "a comment"
	bare    bool   // the line has only a name
	notJava bool   // Java rejects the line, as it does C:\users
	hidden  bool   // the value includes other lines or files, so it may hold a secret
}

func (p property) errorf(format string, args ...any) error {
	return fmt.Errorf("line %d: %s: %w", p.line, p.name, fmt.Errorf(format, args...))
}

var keyword = regexp.MustCompile(`^[A-Z_-]{1,16}(-\d+)?$`)

// invalid reports that the value is not one of the choices.
func (p property) invalid(choices string) error {
	if strings.ContainsAny(p.value, `"'#;`) {
		choices += ", without quotes or a comment"
	} else if !p.hidden && keyword.MatchString(p.value) {
		p.name += "=" + p.value
	}
	return p.errorf("use %s", choices)
}

// is reports whether the value is one of the choices, in any letter case.
func (p property) is(choices ...string) bool {
	return slices.ContainsFunc(choices, func(c string) bool { return strings.EqualFold(c, p.value) })
}

func (p property) list() []string {
	return strings.FieldsFunc(p.value, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
}

// path returns the reading of the value under which a file exists.
func (p property) path() string {
	if _, err := os.Stat(p.value); err != nil {
		if _, err := os.Stat(p.literal); err == nil {
			return p.literal
		}
	}
	return p.value
}

// isLocation reports whether the property names a file or directory with certificates or keys.
func (p property) isLocation() bool {
	return strings.HasSuffix(p.name, ".location") && p.value != "" && p.value != "probe"
}

// contents returns the file that a .location property names, or the value of any other.
func (p property) contents() ([]byte, error) {
	if !strings.HasSuffix(p.name, ".location") {
		return []byte(p.value), nil
	}
	return p.read()
}

// read returns the file that the property names.
func (p property) read() ([]byte, error) {
	data, err := readFile(p.path())
	if err != nil {
		return nil, p.fileError(err)
	}
	return data, nil
}

// suspect reports whether a path may be a key or a password in the wrong place.
func (p property) suspect() bool {
	return p.hidden || len(p.value) > 255 || !strings.ContainsAny(p.value, `./\`) ||
		strings.ContainsAny(p.value, "=#") || strings.Contains(p.value, "-----") || strings.ContainsFunc(p.value, unicode.IsControl)
}

// fileError omits a suspect path from err.
func (p property) fileError(err error) error {
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok && p.suspect() {
		err = pathErr.Err
	}
	return p.errorf("%w", err)
}

const maxFileSize = 4 << 20

var errTooLarge = errors.New("larger than 4 MiB")

func readFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxFileSize+1))
	if len(data) > maxFileSize {
		return nil, &fs.PathError{Op: "read", Path: path, Err: errTooLarge}
	}
	return data, err
}

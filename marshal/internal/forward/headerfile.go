package forward

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"unicode"
)

const maxHeaderFile = 64 << 10

// HeaderFile holds the headers of -header-file. Its errors never quote the file.
type HeaderFile struct {
	path    string
	headers atomic.Pointer[fileHeaders]
}

// fileHeaders is one version of the file. It is never changed.
type fileHeaders struct {
	text     string
	header   http.Header
	secrets  []string // the values, and their words
	warnings []string
}

var noHeaders = new(fileHeaders)

// LoadHeaderFile reads a file with one "Name: value" on each line.
func LoadHeaderFile(path string) (*HeaderFile, error) {
	f := &HeaderFile{path: path}
	f.headers.Store(noHeaders)
	_, err := f.Reload()
	return f, err
}

// Reload reads the file again, and reports whether it has changed. After an error the previous headers stay
// in use. It compares the contents, because Kubernetes replaces a mounted secret through symbolic links.
func (f *HeaderFile) Reload() (changed bool, err error) {
	file, err := os.Open(f.path)
	if err != nil {
		return false, err
	}
	defer file.Close()
	text, err := io.ReadAll(io.LimitReader(file, maxHeaderFile+1))
	if err != nil {
		return false, err
	}
	headers, err := parseHeaders(string(text))
	if err != nil {
		return false, fmt.Errorf("%s: %w", f.path, err)
	}
	return f.headers.Swap(headers).text != headers.text, nil
}

// Warnings describes the lines in use that are probably mistyped. It returns nil for a nil f.
func (f *HeaderFile) Warnings() []string { return f.current().warnings }

// current returns no headers for a nil f.
func (f *HeaderFile) current() *fileHeaders {
	if f == nil {
		return noHeaders
	}
	return f.headers.Load()
}

var (
	headerName = regexp.MustCompile("^[\\w!#$%&'*+.^`|~-]+$")
	// ownHeader matches the headers that describe the message or the connection.
	ownHeader = regexp.MustCompile(`(?i)^(marshal-.*|ce-.*|traceparent|tracestate|content-(type|length)|transfer-encoding|host|connection)$`)
)

func parseHeaders(text string) (*fileHeaders, error) {
	switch {
	case len(text) > maxHeaderFile:
		return nil, fmt.Errorf("the file is larger than %d KiB", maxHeaderFile>>10)
	case strings.Contains(text, "\x00"):
		return nil, errors.New("the file is not UTF-8 text")
	}
	parsed := &fileHeaders{text: text, header: http.Header{}}
	lines := strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(strings.TrimPrefix(text, "\ufeff"))
	for i, line := range strings.Split(lines, "\n") {
		if line = strings.TrimSpace(line); line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		name, value, _ := strings.Cut(line, ":")
		name, value = strings.TrimSpace(name), strings.TrimSpace(value)
		switch {
		case !headerName.MatchString(name) || value == "":
			return nil, fmt.Errorf(`line %d is not of the form "Name: value"`, i+1)
		case strings.ContainsFunc(value, func(r rune) bool { return r != '\t' && unicode.IsControl(r) }):
			return nil, fmt.Errorf("line %d has a control character", i+1)
		case ownHeader.MatchString(name):
			return nil, fmt.Errorf("line %d has a header that marshal forward sets itself", i+1)
		}
		parsed.header.Add(name, value)
		parsed.secrets = append(parsed.secrets, value)
		parsed.secrets = slices.AppendSeq(parsed.secrets, strings.FieldsFuncSeq(value, func(r rune) bool { return strings.ContainsRune(" \t;,=\"", r) }))
	}
	if len(parsed.header) == 0 { // as while the file is being rewritten
		return nil, errors.New("the file has no headers")
	}
	return parsed, nil
}

// redact replaces each of the secrets in text. Very short ones would match by chance, and are left.
func redact(text string, secrets []string) string {
	for _, secret := range secrets {
		if len(secret) >= 4 {
			text = strings.ReplaceAll(text, secret, "[redacted]")
		}
	}
	return text
}

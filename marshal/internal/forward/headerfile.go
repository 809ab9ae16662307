package forward

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/kafka-marshal/marshal/internal/typed"
)

const maxHeaderFile = 64 << 10

// HeaderFile holds the headers of -header-file. Its errors and warnings never quote the file.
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
	data, err := io.ReadAll(io.LimitReader(file, maxHeaderFile+1))
	if err != nil {
		return false, err
	}
	headers, err := parseHeaders(data)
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

func parseHeaders(data []byte) (*fileHeaders, error) {
	if len(data) > maxHeaderFile {
		return nil, fmt.Errorf("the file is larger than %d KiB", maxHeaderFile>>10)
	}
	text, err := typed.FileText(data)
	if err != nil {
		return nil, err
	}
	parsed := &fileHeaders{text: text, header: http.Header{}}
	for i, line := range strings.Split(text, "\n") {
		if line = typed.Trim(line); line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		h, err := parseHeaderLine(line)
		if err != nil {
			return nil, fmt.Errorf("line %d %w", i+1, err)
		}
		for _, warning := range h.warnings(parsed.header) {
			parsed.warnings = append(parsed.warnings, fmt.Sprintf("line %d: %s", i+1, warning))
		}
		parsed.header.Add(h.name, h.value)
		parsed.secrets = append(parsed.secrets, h.value)
		parsed.secrets = slices.AppendSeq(parsed.secrets, strings.FieldsFuncSeq(h.value, func(r rune) bool {
			return typed.Invisible(r) || strings.ContainsRune(";,="+typed.QuotationMarks, r)
		}))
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

package typed

import (
	"encoding/binary"
	"errors"
	"regexp"
	"strings"
	"unicode/utf16"
)

var (
	lineEnds = strings.NewReplacer("\r\n", "\n", "\r", "\n")
	// asciiSetting matches a setting that a script has appended to a file in UTF-16.
	asciiSetting = regexp.MustCompile(`(?i)security|authorization|[a-z]{3}\.[a-z]{2,} *[=:]`)

	errNotText = errors.New("not a text file, or only partly in UTF-16, as after appending with >> on Windows; save it as UTF-8")
)

// FileText is like [Decode] for a file of settings. It also turns each line end into "\n", and
// refuses a file that is not text.
func FileText(data []byte) (string, error) {
	text := Decode(data)
	if strings.Contains(text, "\x00") {
		return "", errNotText
	}
	return lineEnds.Replace(text), nil
}

// Decode converts UTF-16, which PowerShell writes, to UTF-8, and removes a byte order mark. It leaves
// other encodings as they are, and so a mixture of UTF-16 and ASCII keeps its zero bytes.
func Decode(data []byte) string {
	text := string(data)
	if order := utf16Order(data); order != nil && !asciiSetting.Match(data) {
		units := make([]uint16, len(data)/2)
		for i := range units {
			units[i] = order.Uint16(data[2*i:])
		}
		text = string(utf16.Decode(units))
	}
	return strings.TrimPrefix(text, "\ufeff")
}

// utf16Order returns the byte order of data, or nil if it is not UTF-16.
func utf16Order(data []byte) binary.ByteOrder {
	switch {
	case len(data) < 2 || len(data)%2 != 0:
	case data[0] == 0xff && data[1] == 0xfe, data[1] == 0:
		return binary.LittleEndian
	case data[0] == 0xfe && data[1] == 0xff, data[0] == 0:
		return binary.BigEndian
	}
	return nil
}

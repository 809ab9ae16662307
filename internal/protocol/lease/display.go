package lease

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
)

// Printable quotes an untrusted name if it contains unprintable characters, so that it cannot forge
// a log line or control a terminal.
func Printable(name string) string {
	if strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return strconv.Quote(name)
	}
	return name
}

// Name returns the instance's printable client ID and its short instance ID, for messages.
func (in *Instance) Name() string { return fmt.Sprintf("%s (%v)", Printable(in.Client), in.ID) }

// NameOf returns the Name of an instance, or only its ID if it is unknown.
func (w *World) NameOf(id InstanceID) string {
	if in := w.Instance(id); in != nil {
		return in.Name()
	}
	return id.String()
}

package lease

import (
	"fmt"
	"strconv"
	"strings"
	"time"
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

// Overdue reports whether the instance's last renewal is older than its TTL at a time. It compares that time
// with a broker's timestamp, so it is no ground for an eviction.
func (in *Instance) Overdue(now time.Time) bool {
	return now.Sub(time.UnixMilli(in.RenewedTime)) > in.TTL
}

package forward

import (
	"bytes"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal"
)

// This file follows CloudEvents 1.0, and its bindings for Kafka and HTTP.

const (
	specVersion = "1.0"
	eventType   = "marshal.message"
)

// eventID returns the ID of a record that has none. A re-created or truncated topic uses offsets again, and
// a service that drops duplicates must not drop those records. The timestamp tells them apart.
func eventID(m *marshal.Message) string {
	id := append(make([]byte, 0, 64), m.Topic...)
	for _, n := range [...]int64{int64(m.Partition), m.Offset, max(m.Timestamp.UnixMilli(), 0)} {
		id = strconv.AppendInt(append(id, '/'), n, 10)
	}
	return string(id)
}

// isStructured reports whether a body of that type holds the event's attributes itself.
func isStructured(contentType string) bool {
	const prefix = "application/cloudevents"
	return len(contentType) >= len(prefix) && strings.EqualFold(contentType[:len(prefix)], prefix)
}

// recordAttributes returns the valid attributes among the ce_ headers, by name. It returns nil unless the
// four required ones are valid. Of several headers with one name, the last counts, as is usual in Kafka.
func recordAttributes(headers []*sarama.RecordHeader) map[string]string {
	var attributes map[string]string
	for _, h := range headers {
		name, ok := bytes.CutPrefix(h.Key, []byte("ce_"))
		if !ok {
			continue
		}
		if attributes == nil {
			attributes = map[string]string{}
		}
		if value := string(h.Value); isAttribute(string(name), value) {
			attributes[string(name)] = value
		} else {
			delete(attributes, string(name))
		}
	}
	for _, required := range [...]string{"specversion", "id", "source", "type"} {
		if attributes[required] == "" {
			return nil
		}
	}
	return attributes
}

var (
	attributeName = regexp.MustCompile(`^[a-z0-9]+$`)
	// time.Parse accepts more than RFC 3339 does, such as an hour with one digit.
	timestamp = regexp.MustCompile(`^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]([01]\d|2[0-3]):[0-5]\d)$`)
)

// isAttribute reports whether an attribute may be sent as a ce- header. An SDK refuses the whole event for
// one that is invalid.
func isAttribute(name, value string) bool {
	if !attributeName.MatchString(name) || !utf8.ValidString(value) || strings.ContainsFunc(value, isForbidden) {
		return false
	}
	switch name {
	case "data", "datacontenttype": // the body and Content-Type
		return false
	case "specversion":
		return value == specVersion
	case "subject":
		return value != ""
	case "source":
		_, err := url.Parse(value)
		return err == nil
	case "dataschema":
		u, err := url.Parse(value)
		return err == nil && u.IsAbs()
	case "time":
		t, err := time.Parse(time.RFC3339Nano, value)
		return err == nil && t.Year() > 0 && timestamp.MatchString(value)
	}
	return true
}

func isForbidden(r rune) bool {
	return unicode.IsControl(r) || unicode.Is(unicode.Noncharacter_Code_Point, r)
}

// isPlainInAttribute reports whether a byte of an attribute's value needs no percent-encoding.
func isPlainInAttribute(b byte) bool { return '!' <= b && b <= '~' && b != '"' && b != '%' }

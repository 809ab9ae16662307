package forward

import (
	"bytes"
	"mime"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal"
)

// requestHeader returns the HTTP headers for a message. The record's bytes are either percent-encoded or
// checked, so every record gives a valid request. The names are in Go's canonical form.
func requestHeader(m *marshal.Message, attempt int, replay bool, defaultType string) http.Header {
	h := make(http.Header, 14)
	values := make([]string, 0, 14) // shared, to save an allocation for each header
	set := func(name, value string) {
		values = append(values, value)
		h[name] = values[len(values)-1 : len(values) : len(values)]
	}

	set("Marshal-Topic", m.Topic)
	set("Marshal-Partition", strconv.Itoa(int(m.Partition)))
	set("Marshal-Offset", strconv.FormatInt(m.Offset, 10))
	set("Marshal-Token", strconv.FormatInt(m.Token(), 10))
	set("Marshal-Attempt", strconv.Itoa(attempt))
	if m.Key != nil {
		set("Marshal-Key", string(appendEscaped(nil, m.Key, isUnreserved)))
	}
	if len(m.Headers) > 0 {
		set("Marshal-Headers", queryString(m.Headers))
	}
	if m.Value == nil {
		set("Marshal-Tombstone", "true")
	}
	if replay {
		set("Marshal-Replay", "true")
	}

	if parent := lastHeader(m.Headers, "traceparent"); isTraceParent(parent) {
		set("Traceparent", parent)
		if state := lastHeader(m.Headers, "tracestate"); isTraceState(state) { // it means nothing without a parent
			set("Tracestate", state)
		}
	}

	attributes := recordAttributes(m.Headers)
	contentType := defaultType
	if own := lastHeader(m.Headers, "content-type"); IsContentType(own) {
		contentType = own
	} else if own := lastHeader(m.Headers, "ce_datacontenttype"); attributes != nil && IsContentType(own) {
		contentType = own
	}
	switch structured := isStructured(contentType); {
	case structured && len(m.Value) > 0:
		set("Content-Type", contentType)
		return h
	case structured: // an empty value, such as a tombstone, holds no event
		contentType = DefaultContentType
	}
	set("Content-Type", contentType)

	if attributes == nil {
		set("Ce-Specversion", specVersion)
		set("Ce-Id", eventID(m))
		set("Ce-Source", "/topics/"+m.Topic)
		set("Ce-Type", eventType)
	}
	for name, value := range attributes {
		set(http.CanonicalHeaderKey("ce-"+name), string(appendEscaped(nil, []byte(value), isPlainInAttribute)))
	}
	return h
}

// limitHeaders leaves the longest record headers out of Marshal-Headers until that has at most limit bytes,
// unless limit is 0. The others keep their order.
func limitHeaders(h http.Header, limit int) {
	if limit == 0 || len(h.Get("Marshal-Headers")) <= limit {
		return
	}
	query := h.Get("Marshal-Headers")
	pairs := strings.Split(query, "&")
	longestFirst := make([]*string, len(pairs))
	for i := range pairs {
		longestFirst[i] = &pairs[i]
	}
	slices.SortStableFunc(longestFirst, func(a, b *string) int { return len(*b) - len(*a) })
	omitted := 0
	for size := len(query); size > limit; omitted++ {
		size -= len(*longestFirst[omitted]) + len("&")
		*longestFirst[omitted] = ""
	}
	h.Set("Marshal-Headers-Omitted", strconv.Itoa(omitted))
	h.Del("Marshal-Headers")
	if kept := slices.DeleteFunc(pairs, func(pair string) bool { return pair == "" }); len(kept) > 0 {
		h.Set("Marshal-Headers", strings.Join(kept, "&"))
	}
}

// DefaultContentType is the default of Config.ContentType.
const DefaultContentType = "application/octet-stream"

// lastHeader returns the value of the last header with a name, in any case, or "".
func lastHeader(headers []*sarama.RecordHeader, name string) string {
	for _, h := range slices.Backward(headers) {
		if len(h.Key) == len(name) && bytes.EqualFold(h.Key, []byte(name)) {
			return strings.Trim(string(h.Value), " \t")
		}
	}
	return ""
}

// queryString encodes headers in their order. A null value is written like an empty one, because some
// parsers misread a name without "=".
func queryString(headers []*sarama.RecordHeader) string {
	var query []byte
	for i, h := range headers {
		if i > 0 {
			query = append(query, '&')
		}
		query = append(appendEscaped(query, h.Key, isUnreserved), '=')
		query = appendEscaped(query, h.Value, isUnreserved)
	}
	return string(query)
}

// appendEscaped percent-encodes every byte that is not plain.
func appendEscaped(to, data []byte, plain func(byte) bool) []byte {
	const digits = "0123456789ABCDEF"
	for _, b := range data {
		if plain(b) {
			to = append(to, b)
		} else {
			to = append(to, '%', digits[b>>4], digits[b&15])
		}
	}
	return to
}

// isUnreserved follows RFC 3986. What it leaves plain means the same to the decoders of paths and of forms.
func isUnreserved(b byte) bool {
	return 'a' <= b && b <= 'z' || 'A' <= b && b <= 'Z' || '0' <= b && b <= '9' || b == '-' || b == '.' || b == '_' || b == '~'
}

func isPrintableASCII(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' })
}

// IsContentType reports whether text is a media type, such as "text/plain; charset=utf-8".
func IsContentType(text string) bool {
	const longest = 1024
	if text == "" || len(text) > longest || !isPrintableASCII(text) {
		return false
	}
	mediaType, _, err := mime.ParseMediaType(text)
	return err == nil && strings.Contains(mediaType, "/")
}

// These follow W3C Trace Context. A later version of traceparent may have more fields.
var (
	traceParent      = regexp.MustCompile(`^([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-[0-9a-f]{2}(-[!-~]{0,200})?$`)
	traceStateMember = regexp.MustCompile(`^[a-z0-9][a-z0-9_*/@-]{0,255}=[ -<>-~]{1,256}$`)
)

func isTraceParent(text string) bool {
	fields := traceParent.FindStringSubmatch(text)
	if fields == nil {
		return false
	}
	version, trace, span, more := fields[1], fields[2], fields[3], fields[4]
	return version != "ff" && (version != "00" || more == "") && strings.Trim(trace, "0") != "" && strings.Trim(span, "0") != ""
}

func isTraceState(text string) bool {
	const mostMembers = 32
	if text == "" || strings.Count(text, ",") >= mostMembers {
		return false
	}
	for member := range strings.SplitSeq(text, ",") {
		if member = strings.Trim(member, " \t"); member != "" && !traceStateMember.MatchString(member) {
			return false
		}
	}
	return true
}

package forward

import (
	"io"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

const validParent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

// headersOf returns the HTTP headers of the request for m, except for those that start with "Marshal-".
func headersOf(t *testing.T, m *marshal.Message, defaultType string) map[string]string {
	found := map[string]string{}
	for name, values := range requestHeader(m, 1, false, defaultType) {
		require.Len(t, values, 1, name)
		require.Equal(t, http.CanonicalHeaderKey(name), name)
		if !strings.HasPrefix(name, "Marshal-") {
			found[strings.ToLower(name)] = values[0]
		}
	}
	return found
}

func TestRequestHeadersDescribeTheMessage(t *testing.T) {
	m := message(1042, "value", "b", "1 +1", "a", "", "b", "x&y=z")
	m.Key = []byte("a b+/é\x00")
	assert.Equal(t, http.Header{
		"Marshal-Topic": {"orders"}, "Marshal-Partition": {"3"}, "Marshal-Offset": {"1042"}, "Marshal-Token": {"7"}, "Marshal-Attempt": {"2"},
		"Marshal-Key": {"a%20b%2B%2F%C3%A9%00"}, "Marshal-Headers": {"b=1%20%2B1&a=&b=x%26y%3Dz"}, "Marshal-Replay": {"true"},
		"Content-Type":   {"text/plain"},
		"Ce-Specversion": {"1.0"}, "Ce-Id": {"orders/3/1042/1700000000123"}, "Ce-Source": {"/topics/orders"}, "Ce-Type": {"marshal.message"},
	}, requestHeader(m, 2, true, "text/plain"))
}

func TestMaxHeaderBytesOmitsLongestRecordHeaders(t *testing.T) {
	const query = "a=1&long=12345&b=22&a=3"
	for limit, want := range map[int]http.Header{
		0:              {"Marshal-Headers": {query}},
		len(query):     {"Marshal-Headers": {query}},
		len(query) - 1: {"Marshal-Headers": {"a=1&b=22&a=3"}, "Marshal-Headers-Omitted": {"1"}},
		7:              {"Marshal-Headers": {"a=1&a=3"}, "Marshal-Headers-Omitted": {"2"}},
		2:              {"Marshal-Headers-Omitted": {"4"}},
	} {
		h := http.Header{"Marshal-Headers": {query}}
		limitHeaders(h, limit)
		assert.Equal(t, want, h, "limit %d", limit)
	}
}

func TestRequestDistinguishesNullFromEmptyKeyAndValue(t *testing.T) {
	m := message(0, "")
	m.Key = []byte{}
	h := requestHeader(m, 1, false, DefaultContentType)
	assert.Equal(t, []string{""}, h["Marshal-Key"])
	assert.NotContains(t, h, "Marshal-Tombstone")
	assert.NotContains(t, h, "Marshal-Headers")
	assert.NotContains(t, h, "Marshal-Replay")

	m.Key, m.Value = nil, nil
	h = requestHeader(m, 1, false, DefaultContentType)
	assert.NotContains(t, h, "Marshal-Key")
	assert.Equal(t, "true", h.Get("Marshal-Tombstone"))
}

func TestCloudEventIDDependsOnlyOnTheRecord(t *testing.T) {
	m := message(5, "value")
	redelivered := marshal.NewTestMessage(m.ConsumerMessage, 99)
	assert.Equal(t, requestHeader(m, 1, false, "a/b")["Ce-Id"], requestHeader(redelivered, 4, true, "a/b")["Ce-Id"])

	redelivered.Timestamp = m.Timestamp.Add(time.Hour) // as in a re-created topic
	assert.NotEqual(t, eventID(m), eventID(redelivered))
	m.Timestamp = time.Time{}
	assert.Equal(t, "orders/3/5/0", eventID(m))
}

func TestValidCloudEventAttributesOfRecordAreForwarded(t *testing.T) {
	event := func(more ...string) map[string]string {
		required := []string{"ce_specversion", "1.0", "ce_id", "42", "ce_source", "urn:shop", "ce_type", "order.placed"}
		return headersOf(t, message(0, "{}", append(required, more...)...), "text/plain")
	}
	plain := event()
	assert.Equal(t, map[string]string{
		"ce-specversion": "1.0", "ce-id": "42", "ce-source": "urn:shop", "ce-type": "order.placed", "content-type": "text/plain",
	}, plain)

	for _, c := range []struct{ name, value, header, want string }{
		{"ce_subject", `Euro € "5%"`, "ce-subject", "Euro%20%E2%82%AC%20%225%25%22"},
		{"ce_time", "2026-01-31T08:00:00.5+01:00", "ce-time", "2026-01-31T08:00:00.5+01:00"},
		{"ce_dataschema", "https://example.com/order", "ce-dataschema", "https://example.com/order"},
		{"ce_tenant2", "a", "ce-tenant2", "a"},
		{"ce_id", "later", "ce-id", "later"},
		{"ce_datacontenttype", "application/json", "content-type", "application/json"},
	} {
		assert.Equal(t, c.want, event(c.name, c.value)[c.header], c.name)
	}
	assert.NotContains(t, event("ce_datacontenttype", "application/json"), "ce-datacontenttype")

	for _, invalid := range [][]string{
		{"ce_time", "yesterday"}, {"ce_time", "2026-01-31T8:00:00Z"}, {"ce_time", "0000-01-01T00:00:00Z"}, {"ce_time", "2026-02-30T08:00:00Z"},
		{"ce_subject", ""}, {"ce_dataschema", "relative"}, {"ce_data", "x"}, {"ce_", "x"}, {"ce_Tenant", "x"}, {"ce_a\r\nb", "x"},
		{"ce_tenant", "\xff"}, {"ce_tenant", "a\r\nHost: b"}, {"ce_tenant", "\ufffe"},
	} {
		assert.Equal(t, plain, event(invalid...), "%q should be left out", invalid)
	}

	generated := headersOf(t, message(0, "{}"), "text/plain")
	for _, invalid := range [][]string{{"ce_specversion", "0.3"}, {"ce_id", ""}, {"ce_source", "%zz"}, {"ce_type", "a\n"}} {
		assert.Equal(t, generated, event(append(invalid, "ce_subject", "s")...), "%q should cause all attributes to be replaced by generated ones", invalid)
	}
}

func TestStructuredCloudEventGetsNoAttributeHeaders(t *testing.T) {
	const structured = "Application/CloudEvents+json; charset=UTF-8"
	want := map[string]string{"content-type": structured}
	m := message(0, "{}", "content-type", structured, "ce_specversion", "1.0", "ce_id", "1", "ce_source", "/", "ce_type", "t")
	assert.Equal(t, want, headersOf(t, m, "text/plain"))
	assert.Equal(t, want, headersOf(t, message(0, "{}"), structured))

	tombstone := message(0, "")
	tombstone.Value = nil
	assert.Equal(t, headersOf(t, tombstone, DefaultContentType), headersOf(t, tombstone, structured), "a tombstone holds no structured event, so it should get the generated attributes")
}

func TestOnlyValidContentTypeAndTraceHeadersAreCopied(t *testing.T) {
	for _, c := range []struct {
		name, value string
		valid       bool
	}{
		{"content-type", "application/json; charset=utf-8", true},
		{"Content-Type", "text/plain", true},
		{"content-type", "json", false},
		{"content-type", "text/plain\r\nHost: x", false},
		{"content-type", "text/plain; a=\"\xff\"", false},
		{"traceparent", validParent, true},
		{"traceparent", "01" + validParent[2:] + "-more", true},
		{"traceparent", validParent + "-more", false},
		{"traceparent", "ff" + validParent[2:], false},
		{"traceparent", strings.ToUpper(validParent), false},
		{"traceparent", "00-00000000000000000000000000000000-b7ad6b7169203331-01", false},
		{"tracestate", "rojo=00f067aa0ba902b7, t1@congo=t61rcWkgMzE", true},
		{"tracestate", "no value", false},
		{"tracestate", "a=1\nb=2", false},
		{"Authorization", "Bearer x", false},
		{"Host", "example.com", false},
	} {
		got := headersOf(t, message(0, "value", "traceparent", validParent, c.name, c.value), "a/b")[strings.ToLower(c.name)]
		assert.Equal(t, c.valid, got == c.value, "%s: %q", c.name, c.value)
	}
	assert.NotContains(t, headersOf(t, message(0, "value", "tracestate", "a=1"), "a/b"), "tracestate")
}

// The same records are also sent to the CloudEvents SDK, by TestForwardedRecordsAreDecodedByThePythonCloudEventsSDK in the
// directory examples.
func TestArbitraryRecordsArriveIntact(t *testing.T) {
	type request struct {
		*http.Request
		body []byte
	}
	requests := make(chan request, 1)
	f := serve(t, func(_ http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		assert.NoError(t, err)
		requests <- request{r, body}
	})
	allowed := regexp.MustCompile(`^(Marshal-(Topic|Partition|Offset|Token|Attempt|Key|Headers|Tombstone)|Ce-[A-Za-z0-9]+|Content-(Type|Length)|Trace(parent|state)|Accept-Encoding|User-Agent|Connection)$`)

	for seed := range uint64(1000) {
		record, m := testenv.ArbitraryMessage(seed), message(int64(seed), "")
		m.Key, m.Value = record.Key, record.Value
		var want, got []string
		for _, h := range record.Headers {
			m.Headers = append(m.Headers, &sarama.RecordHeader{Key: []byte(h.Key), Value: h.Value})
			want = append(want, h.Key, string(h.Value))
		}
		require.NoError(t, f.handle(t.Context(), m), "seed %d", seed)
		r := <-requests

		require.Equal(t, "POST "+f.client.config.URL.Host+"/orders", r.Method+" "+r.Host+r.RequestURI, "seed %d", seed)
		require.Equal(t, string(record.Value), string(r.body), "seed %d", seed)
		require.Equal(t, record.Value == nil, r.Header.Get("Marshal-Tombstone") == "true", "seed %d", seed)
		require.Equal(t, record.Key == nil, r.Header["Marshal-Key"] == nil, "seed %d", seed)
		for _, unescape := range []func(string) (string, error){url.PathUnescape, url.QueryUnescape} {
			key, err := unescape(r.Header.Get("Marshal-Key"))
			require.NoError(t, err, "seed %d", seed)
			require.Equal(t, string(record.Key), key, "seed %d", seed)
		}
		for _, field := range strings.FieldsFunc(r.Header.Get("Marshal-Headers"), func(r rune) bool { return r == '&' }) {
			pair, err := url.ParseQuery(field)
			require.NoError(t, err, "seed %d", seed)
			for name, values := range pair {
				got = append(got, name, values[0])
			}
		}
		require.Equal(t, want, got, "seed %d", seed)
		for name, values := range r.Header {
			require.Regexp(t, allowed, name, "seed %d", seed)
			require.Len(t, values, 1, "seed %d", seed)
		}
	}
}

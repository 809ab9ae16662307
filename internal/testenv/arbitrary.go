package testenv

import (
	"math/rand/v2"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/testutil"
)

var (
	// awkwardTexts mean something to HTTP, to percent-encoding or to CloudEvents.
	awkwardTexts = []string{
		"", " ", "a b", " padded\t", "+", "%", "%20", "%zz", "&", "=", ";", `"`, `\`, "\x00", "\xff", "é€😀", "\ufffe", "\u0085",
		"\r\nHost: example.invalid\r\n\r\n", "../../admin", "1.0", "0.3", "urn:shop", "https://example.invalid/a?b=c#d",
		"application/json", "text/plain; charset=utf-8", "2026-01-31T08:00:00Z", "2026-01-31T08:00:00", "0000-01-01T00:00:00Z",
		"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "vendor=1", `{"id":1}`,
	}
	awkwardNames = []string{
		"ce_specversion", "ce_id", "ce_source", "ce_type", "ce_time", "ce_subject", "ce_dataschema", "ce_datacontenttype", "ce_data",
		"ce_tenant", "ce_", "ce_Bad Name", "ce-id", "content-type", "Content-Type", "traceparent", "tracestate",
		"Host", "Content-Length", "Transfer-Encoding", "Authorization", "Marshal-Offset", "Marshal-Replay",
	}
)

// ArbitraryMessage returns a record whose key, value and headers are null, empty, random bytes or awkward
// text. About half start with the headers of a CloudEvent, which later ones may spoil.
func ArbitraryMessage(seed uint64) testutil.Message {
	random := rand.New(rand.NewPCG(seed, 0))
	data := func() []byte {
		switch random.IntN(8) {
		case 0:
			return nil
		case 1, 2, 3:
			b := make([]byte, random.IntN(1<<random.IntN(11)))
			for i := range b {
				b[i] = byte(random.Uint32())
			}
			return b
		}
		return []byte(awkwardTexts[random.IntN(len(awkwardTexts))])
	}
	m := testutil.Message{Key: data(), Value: data()}
	if random.IntN(2) == 0 {
		m.Headers = []kmsg.Header{
			{Key: "ce_specversion", Value: []byte("1.0")}, {Key: "ce_id", Value: []byte(`é 1%"`)},
			{Key: "ce_source", Value: []byte("/shop")}, {Key: "ce_type", Value: []byte("order.placed")},
		}
	}
	for range random.IntN(8) {
		name := awkwardNames[random.IntN(len(awkwardNames))]
		if random.IntN(4) == 0 {
			name = string(data())
		}
		m.Headers = append(m.Headers, kmsg.Header{Key: name, Value: data()})
	}
	return m
}

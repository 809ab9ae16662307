package deadletters

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/run/deadletter"
)

func sampleDeadLetters() (letters []Waiting) {
	add := func(topic string, partition int32, key, text string) {
		w := Waiting{Record: &sarama.ConsumerMessage{Key: []byte(key), Timestamp: sent.Add(time.Duration(len(letters)) * time.Minute)}}
		w.Source, w.Error = deadletter.Origin{Topic: topic, Partition: partition, Offset: int64(10 * len(letters))}, text
		letters = append(letters, w)
	}
	add("refunds", 0, "user-1", "unexpected end of JSON input")
	for i := range 8 {
		add("pay", int32(i%4), fmt.Sprint("user-", 18+i), fmt.Sprintf("order %d: unknown VAT rate", i))
	}
	return letters
}

func nearestTo(f Filter, letters []Waiting) *Nearest {
	n := NewNearest(f)
	for _, w := range letters {
		n.Add(w)
	}
	return n
}

func TestFilterThatMatchesNoDeadLetterGetsASimilarOneSuggested(t *testing.T) {
	letters := sampleDeadLetters()
	for _, c := range []struct{ given, want Filter }{
		{Filter{Error: "vat"}, Filter{Error: "VAT"}},
		{Filter{Error: "Order*vat"}, Filter{Error: "order*VAT"}},
		{Filter{Error: "^order .* rate$"}, Filter{Error: "order * rate"}},
		{Filter{Error: "%json%"}, Filter{Error: "JSON"}},
		{Filter{Error: "unexpcted end"}, Filter{Error: "unexpected end"}},
		{Filter{Error: "timeout"}, Filter{Error: "order *: unknown VAT rate"}},
		{Filter{Error: "\xff"}, Filter{Error: "order *: unknown VAT rate"}},
		{Filter{Key: []byte("user-2*")}, Filter{Key: []byte("user-20")}},
		{Filter{Key: []byte("USER-19")}, Filter{Key: []byte("user-19")}},
		{Filter{Topic: "pay.dlq"}, Filter{Topic: "pay"}},
		{Filter{Partitions: []int32{9}}, Filter{Partitions: []int32{3}}},
		{Filter{Topic: "pay", Partitions: []int32{1}, Offsets: []int64{55}}, Filter{Topic: "pay", Partitions: []int32{1}, Offsets: []int64{60}}},
		{Filter{Topic: "refunds", Error: "json"}, Filter{Topic: "refunds", Error: "JSON"}},
		{Filter{Partitions: []int32{9}, Error: "vat"}, Filter{Partitions: []int32{3}, Error: "VAT"}},
		{Filter{Since: sent.Add(time.Hour)}, Filter{Since: sent.Add(8 * time.Minute)}},
		{Filter{Until: sent}, Filter{Until: sent.Add(time.Second)}},
	} {
		assert.False(t, slices.ContainsFunc(letters, c.given.Match), "%+v", c.given)
		n := nearestTo(c.given, letters)
		assert.Equal(t, c.want, n.Filter())
		assert.Equal(t, len(letters), n.Total)
	}
}

func TestSuggestingADeadLetterFilterUsesBoundedMemory(t *testing.T) {
	n := NewNearest(Filter{Key: []byte("k"), Error: "nothing like it"})
	for i := range 3 * maxCandidates {
		text := strings.Map(func(r rune) rune { return r - '0' + 'a' }, fmt.Sprintf("%04d", i))
		w := Waiting{Record: &sarama.ConsumerMessage{Key: fmt.Appendf(nil, "%04d", i)}}
		w.Error = text
		n.Add(w)
	}
	assert.Len(t, n.candidates, maxCandidates)
	assert.Len(t, n.errors, maxCandidates)
}

func FuzzTheNearestFilterMatches(f *testing.F) {
	f.Add("vat", "user-2*", "pay.dlq", "bad VAT", "user-21")
	f.Add("ſ.*k", "", "", "S*\xffK", "")
	f.Add("a 12", "\xff", "x", strings.Repeat("é 7", 600), strings.Repeat("k", 300))
	f.Fuzz(func(t *testing.T, pattern, key, topic, text, letterKey string) {
		w := Waiting{Record: &sarama.ConsumerMessage{Key: []byte(letterKey), Timestamp: sent}}
		w.Error, w.Source = text, deadletter.Origin{Partition: -1, Offset: -1}
		given := Filter{Error: pattern, Key: []byte(key), Topic: topic, Partitions: []int32{1}, Offsets: []int64{1}}
		nearest := nearestTo(given, []Waiting{w}).Filter()
		assert.True(t, nearest.Match(w), "%+v", nearest)
	})
}

package suggest

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestMisspelledNameGetsTheNearestKnownNamesSuggested(t *testing.T) {
	known := []string{"billing", "billing", "shipping", "eu-payments-prod", "audit"}
	for name, want := range map[string][]string{
		"biling":   {"billing"},
		"BILLING":  {"billing"},
		"adiut":    {"audit"},
		"payments": {"eu-payments-prod"},
		"zzz":      {"audit", "billing", "shipping"},
	} {
		assert.Equal(t, want, Nearest(name, known), name)
	}
}

func TestDidYouMeanHintQuotesItsSuggestions(t *testing.T) {
	assert.Empty(t, Hint("a", nil))
	assert.Equal(t, `; did you mean "w\x1b" or "w1"?`, Hint("w", []string{"w1", "w\x1b"}))
}

package mutants

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

func TestEveryBreakableRuleIsListedOnceWithAChecker(t *testing.T) {
	listed := map[rule.Rule]int{}
	for _, m := range List() {
		listed[m.Rule]++
		assert.NotEmpty(t, m.Nets, "%s", m.Rule)
	}
	for _, r := range rule.All() {
		assert.Equal(t, 1, listed[r], "%s", r)
		found, ok := rule.Parse(r.String())
		assert.True(t, ok && found == r, "the name %q must identify exactly one rule", r)
	}
	assert.Len(t, listed, len(rule.All()))
}

// Mutation tests can switch off some of the protocol's rules. docs/contributing/protocol.md must mark
// exactly those rules, each with `BREAK=name`.
func TestSpecificationMarksEveryBreakableRule(t *testing.T) {
	page, err := os.ReadFile(filepath.Join("..", "..", "..", "docs", "contributing", "protocol.md"))
	require.NoError(t, err)
	var marked, rules []string
	for _, m := range regexp.MustCompile("`BREAK=([a-z]+)`").FindAllStringSubmatch(string(page), -1) {
		marked = append(marked, m[1])
	}
	for _, r := range rule.All() {
		rules = append(rules, r.String())
	}
	assert.ElementsMatch(t, rules, marked)
}

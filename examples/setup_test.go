package examples

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestManualCreatesDeadLetterTopicsThatKeepEverything(t *testing.T) {
	commands := 0
	for _, pattern := range []string{"../README.md", "../docs/*.md", "*/README.md"} {
		pages, err := filepath.Glob(pattern)
		require.NoError(t, err)
		for _, page := range pages {
			text, err := os.ReadFile(page)
			require.NoError(t, err)
			for line := range strings.Lines(strings.ReplaceAll(string(text), "\\\n", "")) {
				if strings.Contains(line, "--create") && strings.Contains(line, "dlq") {
					commands++
					assert.Contains(t, line, "--config retention.ms=-1", page)
				}
			}
		}
	}
	assert.NotZero(t, commands)
}

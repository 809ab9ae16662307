package forward

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func writeFile(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "headers")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func TestAHeaderFileAsEditorsSaveIt(t *testing.T) {
	for _, text := range []string{
		"Authorization: Bearer a:b\nX-Team: 1\nX-Team: 2",
		"\ufeff# credentials\r\n\r\nauthorization:Bearer a:b \r\n  x-team :\t1\r\nX-TEAM: 2\r\n",
		"Authorization: Bearer a:b\rX-Team: 1\rX-Team: 2\r",
	} {
		f, err := LoadHeaderFile(writeFile(t, text))
		require.NoError(t, err, "%q", text)
		assert.Equal(t, http.Header{"Authorization": {"Bearer a:b"}, "X-Team": {"1", "2"}}, f.current().header, "%q", text)
	}
}

func TestABadHeaderFileIsNotQuoted(t *testing.T) {
	for text, says := range map[string]string{
		"":                                    "no headers",
		"secret":                              "line 1 is not of the form",
		"A: 1\nBearer secret: 1":              "line 2 is not of the form",
		"secret:":                             "line 1 is not of the form",
		"A: secret\x7f":                       "line 1 has a control character",
		"\xff\xfeA\x00:\x00":                  "not UTF-8",
		"Marshal-Key: secret":                 "sets itself",
		"content-length: 1":                   "sets itself",
		strings.Repeat("A: secret\n", 10_000): "larger than 64 KiB",
	} {
		_, err := LoadHeaderFile(writeFile(t, text))
		require.ErrorContains(t, err, says)
		assert.NotContains(t, err.Error(), "secret")
	}
}

func TestReloadKeepsTheLastGoodHeaders(t *testing.T) {
	path := writeFile(t, "A: 1")
	f, err := LoadHeaderFile(path)
	require.NoError(t, err)
	for _, step := range []struct {
		text, value    string
		changed, fails bool
	}{{"A: 1", "1", false, false}, {"", "1", false, true}, {"A: 2", "2", true, false}, {"A", "2", false, true}} {
		require.NoError(t, os.WriteFile(path, []byte(step.text), 0o600))
		changed, err := f.Reload()
		assert.Equal(t, step.changed, changed, step.text)
		assert.Equal(t, step.fails, err != nil, step.text)
		assert.Equal(t, step.value, f.current().header.Get("A"), step.text)
	}
	require.NoError(t, os.Remove(path))
	_, err = f.Reload()
	assert.ErrorIs(t, err, os.ErrNotExist)
	assert.Equal(t, "2", f.current().header.Get("A"))
}

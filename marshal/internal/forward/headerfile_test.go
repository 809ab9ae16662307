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

func TestHeaderFileAcceptsAnyEncodingAndLineEnding(t *testing.T) {
	const windows = "Authorization: Bearer a:b\r\nX-Team: 1\r\nX-Team: 2\r\n"
	for _, text := range []string{
		"Authorization: Bearer a:b\nX-Team: 1\nX-Team: 2",
		"\ufeff# credentials\r\n\r\nauthorization:Bearer a:b \r\n  x-team :\t1\r\nX-TEAM: 2\r\n",
		"Authorization: Bearer a:b\rX-Team: 1\rX-Team: 2\r",
		"# caf\xe9\nAuthorization:\u00a0Bearer\u00a0a:b\u200b\n\ufeffX-Team: 1\nX-Team: 2\u00a0",
		"\xff\xfe" + strings.Join(strings.Split(windows, ""), "\x00") + "\x00", // UTF-16, as PowerShell writes it
		"\xfe\xff\x00" + strings.Join(strings.Split(windows, ""), "\x00"),
		strings.Join(strings.Split(windows, ""), "\x00") + "\x00",
	} {
		f, err := LoadHeaderFile(writeFile(t, text))
		require.NoError(t, err, "%q", text)
		assert.Equal(t, http.Header{"Authorization": {"Bearer a:b"}, "X-Team": {"1", "2"}}, f.current().header, "%q", text)
		assert.Empty(t, f.Warnings(), "%q", text)
	}
}

// loadLine loads a file whose second line is line. It returns the headers and the warnings.
func loadLine(t *testing.T, line string) (http.Header, string) {
	t.Helper()
	f, err := LoadHeaderFile(writeFile(t, "# credentials\r\n"+line+"\r\n"))
	require.NoError(t, err, line)
	warnings := strings.Join(f.Warnings(), "\n")
	assert.NotContains(t, strings.ToLower(warnings), "secret")
	return f.current().header, warnings
}

func TestAMistypedHeaderIsSentAsTypedWithAWarning(t *testing.T) {
	for says, lines := range map[string][]string{
		"quotes": {
			`Authorization: "Bearer secret"`, `Authorization: 'Bearer secret'`, "Authorization: “Bearer secret”", `X-Team: "secret"`,
			`Authorization: Bearer "secret"`, `Authorization: Bearer secret"`, `Authorization: Bearer secret'`, `X-Api-Key: "secret`,
			`Authorization: "Bearer secret" # prod`, `Authorization: "Bearer secret",`, `'Authorization: Bearer secret`,
		},
		"variable that was not expanded": {
			"Authorization: Bearer ${SECRET}", "Authorization: Bearer $SECRET", "Authorization: Bearer $(SECRET)", "Authorization: Bearer $secret",
			"Authorization: Bearer %SECRET%", "Authorization: Bearer $env:SECRET", "Authorization: Bearer {{ .secret }}", "Authorization: Bearer {secret}",
			"X-Api-Key: $(cat /run/secret)", "X-Api-Key: ${SECRET}", `Authorization: "Bearer $SECRET"`, "$SECRET: 1",
		},
		"no token":      {"Authorization: Bearer", "authorization: bearer", "Authorization: Basic", "X-Auth-Token: Bearer"},
		"two schemes":   {"Authorization: Bearer Bearer secret"},
		"missing value": {"Authorization: Bearer null", "Authorization: Bearer undefined", "X-Api-Key: None"},
		"placeholder":   {"Authorization: Bearer <secret>", "X-Api-Key: <no value>", "Authorization: Bearer YOUR_SECRET"},
		"comment":       {"Authorization: Bearer secret # prod", "X-Team: secret\t# ours", "X-Api-Key: # secret"},
		"more text":     {"Authorization: Bearer secret // prod"},
		"colon":         {"Authorization: Bearer: secret"},
		"repeats":       {"Authorization: Authorization: Bearer secret"},
		"not in base64": {"Authorization: Basic user:secret"},
		"invisible":     {"Authorization: Bearer \u200bsecret"},
		"is not UTF-8":  {"X-Team: secr\xe8t"},
	} {
		for _, line := range lines {
			header, warnings := loadLine(t, line)
			name, value, _ := strings.Cut(line, ": ")
			assert.Equal(t, value, header.Get(name), line)
			assert.Regexp(t, "^line 2: .*"+says+".*sent as typed", warnings, line)
		}
	}
	_, warnings := loadLine(t, "Authorization: Bearer old\nauthorization: Bearer secret")
	assert.Contains(t, warnings, "line 3: an earlier line has the same header")
}

func TestAQuotedHeaderLineIsReadWithAWarning(t *testing.T) {
	for _, line := range []string{
		`"Authorization: Bearer secret"`, `'Authorization: Bearer secret'`, "“Authorization: Bearer secret”", `"Authorization: Bearer secret",`,
		`-H 'Authorization: Bearer secret'`, `  --header "Authorization: Bearer secret" \`, `header = "Authorization: Bearer secret"`,
		`"Authorization": "Bearer secret",`, `'Authorization': 'Bearer secret'`,
	} {
		header, warnings := loadLine(t, line)
		assert.Equal(t, http.Header{"Authorization": {"Bearer secret"}}, header, line)
		assert.Regexp(t, "^line 2: ignoring .*quotes", warnings, line)
	}
}

func TestOrdinaryHeadersGetNoWarning(t *testing.T) {
	for _, line := range []string{
		`If-Match: "abc"`, `If-None-Match: "a", "b"`, "Authorization: Basic dTpw==", "Authorization: raw$key#1", "X-Plan: Basic", "Origin: null",
		`Authorization: Token token="a", id="b"`, `Authorization: Digest username="u", realm="r"`, "Link: <https://example.com/a>", "X-Color: #fff",
		"Cookie: a=%C3%A4%20; b=$1", "X-Team: Zürich's", "X-Auth-Type: Bearer", `X-Context: {"a":{"b":1}}`, "Header: a=b",
	} {
		header, warnings := loadLine(t, line)
		name, value, _ := strings.Cut(line, ": ")
		assert.Equal(t, value, header.Get(name))
		assert.Empty(t, warnings, line)
	}
}

func TestHeaderFileErrorsDoNotRevealItsContents(t *testing.T) {
	for text, says := range map[string]string{
		"":                                    "no headers",
		"secret":                              "line 1 is not of the form",
		"A: 1\nBearer secret: 1":              "line 2 is not of the form",
		"secret:":                             "line 1 is not of the form",
		"A: secret\x7f":                       "line 1 has a control character",
		"A: 1\nB\x00:\x00":                    "only partly in UTF-16",
		"Authorization=Bearer secret":         "line 1 is not of the form \"Name: value\": it has = in the place of the colon",
		`"Authorization: Bearer secret`:       "remove the quotes",
		"curl -H 'A: secret' localhost":       "it is a curl command",
		"X-Api-Key: ":                         "the value is empty",
		"Marshal-Key: secret":                 "sets itself",
		"content-length: 1":                   "sets itself",
		strings.Repeat("A: secret\n", 10_000): "larger than 64 KiB",
	} {
		_, err := LoadHeaderFile(writeFile(t, text))
		require.ErrorContains(t, err, says)
		assert.NotContains(t, err.Error(), "secret")
	}
}

func TestHeaderFileReloadKeepsLastGoodHeaders(t *testing.T) {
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

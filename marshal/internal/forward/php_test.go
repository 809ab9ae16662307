package forward

import (
	"encoding/json"
	"fmt"
	"html"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPageWithPHPFatalErrorIsAFailedAttemptUnlessItIsQuoted(t *testing.T) {
	const (
		logLine   = `PHP Fatal error:  Uncaught TypeError: App\Cart->add("café") in /srv/b.php on line 7`
		firstLine = "PHP Fatal error:  Uncaught Exception: db down in /srv/a.php:3"
		xdebug    = "<span style='color: red'>( ! )</span> Fatal error: Uncaught Error"
	)
	asJSON := func(text string) string {
		encoded, err := json.Marshal(map[string]string{"log": text})
		require.NoError(t, err)
		return string(encoded)
	}
	for name, c := range map[string]struct{ value, page, want string }{
		"HTML":                    {page: phpHTML, want: "attempt"},
		"text":                    {page: phpText, want: "attempt"},
		"Xdebug":                  {page: xdebug, want: "attempt"},
		"the form of PHP's log":   {page: "PHP Fatal error:  Allowed memory size exhausted", want: "attempt"},
		"a syntax error":          {page: "<br />\n<b>Parse error</b>:  syntax error", want: "attempt"},
		"within a JSON reply":     {page: `{"total":` + phpText, want: "attempt"},
		"after a JSON reply":      {page: `{"total":1}` + phpHTML, want: "attempt"},
		"within a long page":      {page: strings.Repeat("x", 100_000) + phpText + strings.Repeat("y", 50_000), want: "attempt"},
		"with a long exception":   {page: strings.Replace(phpText, "db down", strings.Repeat("x", 20_000), 1), want: "attempt"},
		"for another error":       {value: logLine, page: phpText, want: "attempt"},
		"after an echo":           {value: logLine, page: logLine + phpText, want: "attempt"},
		"that quotes a message":   {value: phpText, page: strings.Replace(phpText, "db down", "bad log:"+phpText, 1), want: "attempt"},
		"for a mention of it":     {value: "Fatal error", page: phpHTML, want: "attempt"},
		"only the name":           {page: "Fatal error", want: "commit"},
		"a warning":               {page: "<br />\n<b>Warning</b>:  Undefined variable $x in <b>/srv/a.php</b> on line <b>1</b><br />\n", want: "commit"},
		"a deprecation":           {page: "\nDeprecated: f() is old in /srv/a.php on line 1\n\nNotice: x in /srv/a.php on line 2\nok", want: "commit"},
		"another program's":       {page: "3 rows imported\nParse error: invalid date on line 4\n", want: "commit"},
		"without its line":        {page: "Fatal error: Uncaught Exception: no database", want: "attempt"},
		"a syntax error in text":  {page: "\nParse error: Unclosed '{' in /srv/a.php on line 3\n", want: "attempt"},
		"alike in its first line": {value: logLine, page: "\nFatal error: Uncaught TypeError: \nno cart in /srv/a.php on line 2\n", want: "attempt"},
		"text in JSON":            {page: asJSON(phpText), want: "commit"},
		"HTML in JSON":            {page: fmt.Sprintf(`{"page": %q, "debug": %q}`, phpHTML, xdebug), want: "commit"},
		"an echo":                 {value: phpHTML + phpText, page: phpHTML + phpText, want: "commit"},
		"two echoes with a note":  {value: logLine, page: logLine + " (stored)\n" + logLine, want: "commit"},
		"an echo of a field":      {value: asJSON(logLine + phpHTML), page: "stored:\n" + logLine + phpHTML, want: "commit"},
		"an echo of a first line": {value: firstLine, page: firstLine + " (stored)", want: "commit"},
		"a long escaped echo":     {value: "Fatal error: " + strings.Repeat("<", 200), page: "Fatal error: " + strings.Repeat("&lt;", 200), want: "commit"},
		"an escaped echo":         {value: logLine, page: "<pre>\n" + html.EscapeString(logLine) + "</pre>", want: "commit"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				for _, topic := range []string{"", "invoices"} {
					service := func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, c.page) }
					f, m := serveInMemory(t, service, func(c *Config) { c.OutputTopic = topic }), message(0, c.value)
					assert.Equal(t, c.want, effect(f.handle(t.Context(), m)), "-output-topic %q", topic)
					assert.Equal(t, c.want == "commit" && topic != "", len(m.Emitted()) > 0, "whether the page is emitted")
				}
			})
		})
	}
}

package forward

import (
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPHPFatalErrorIsDetectedInResponseBody(t *testing.T) {
	for page, want := range map[string]bool{
		phpHTML: true, phpText: true, `{"total":` + phpText: true,
		"PHP Fatal error:  Allowed memory size exhausted":                   true,
		"<br />\n<b>Parse error</b>:  syntax error":                         true,
		"<span style='color: red'>( ! )</span> Fatal error: Uncaught Error": true,

		"": false, "ok": false, "Fatal error": false, "<b>Warning</b>:  Undefined variable": false,
		`{"subject": "Fatal error: in the payment", "log": "\nFatal error: Uncaught"}`: false,
	} {
		assert.Equal(t, want, findPHPError([]byte(page)) != nil, page)
	}
}

func TestPHPErrorIsFoundAcrossBufferBoundaries(t *testing.T) {
	for before := 7*phpExcerpt - 20; before < 9*phpExcerpt; before += 7 {
		found, err := discardPage(strings.NewReader(strings.Repeat("x", before) + phpText + strings.Repeat("y", 9*phpExcerpt)))
		require.NoError(t, err)
		require.True(t, strings.HasPrefix(found, phpText[1:]), "after %d bytes", before)
	}
	_, err := discardPage(io.MultiReader(strings.NewReader("cut"), iotest.ErrReader(io.ErrUnexpectedEOF)))
	assert.ErrorIs(t, err, io.ErrUnexpectedEOF)
}

package typed

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestTrimRemovesSpacesAndInvisibleCharactersAroundText(t *testing.T) {
	for _, text := range []string{"a b", " a b\t", "a b\r\n", "\ufeffa b", "a b\u00a0", "a b\u200b"} {
		assert.Equal(t, "a b", Trim(text), "%q", text)
	}
}

func TestUnquoteRemovesOnlyOneMatchingPairOfQuotes(t *testing.T) {
	for _, text := range []string{`"a b"`, "'a b'", "`a b`", "“a b”", "‘a b’", "„a b“"} {
		inner, ok := Unquote(text)
		assert.True(t, ok, text)
		assert.Equal(t, "a b", inner)
	}
	for _, text := range []string{"", `"`, `"a`, `a"`, `"a'`, `"a", "b"`, `say "a"`} {
		same, ok := Unquote(text)
		assert.False(t, ok, text)
		assert.Equal(t, text, same)
	}
}

func TestUnexpandedShellAndTemplateVariablesAreDetected(t *testing.T) {
	for text, want := range map[string]string{
		"$(GROUP)": "$(GROUP)", "billing-${env}": "${env}", "${GROUP:-a}": "${GROUP:-a}", "Bearer $TOKEN": "$TOKEN",
		"$HOST:9092": "$HOST", "%GROUP%": "%GROUP%", "$env:GROUP": "$env:GROUP", "{{ .Values.group }}": "{{ .Values.group }}",
		"billing-$STAGE": "$STAGE",

		"billing": "", "pa$$WORD": "", "US$5": "", "$Default": "", "$ConnectionString": "", "/%C3%A9": "", "?$filter=a": "", "100%": "",
	} {
		assert.Equal(t, want, Unexpanded(text), text)
	}
}

func TestCutCommentRemovesOnlyAHashThatStartsAWord(t *testing.T) {
	for text, want := range map[string]string{"a:1 # staging": "a:1", "a:1\t#staging": "a:1", "# none": "", "a#b": "a#b"} {
		value, cut := CutComment(text)
		assert.Equal(t, want, value)
		assert.Equal(t, want != text, cut, text)
	}
}

func TestSplitAcceptsCommonSeparatorsQuotesAndBracketsInAList(t *testing.T) {
	for _, list := range []string{"a:1,b:2", " a:1, b:2,\n", "a:1;b:2", "a:1\r\nb:2", `"a:1,b:2"`, `"a:1","b:2"`, `["a:1", "b:2"]`, "[a:1,b:2]"} {
		assert.Equal(t, []string{"a:1", "b:2"}, Split(list), "%q", list)
	}
	assert.Equal(t, []string{"[::1]:1", "[fe80::1%eth0]"}, Split("[::1]:1,[fe80::1%eth0]"))
	assert.Equal(t, []string{"[::1]"}, Split("[::1]"))
	assert.Equal(t, []string{"a:1"}, Split("[a:1]"))
	assert.Empty(t, Split(` "" `))
}

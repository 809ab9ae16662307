package explain

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFlagOfASuggestedCommandIsQuotedForAShell(t *testing.T) {
	assert.Equal(t, " -group=-n", Flag("group", "-n"))
	if _, err := exec.LookPath("bash"); err != nil {
		t.Skip("bash is not installed")
	}
	for _, value := range []string{"plain", "", "a b", "it's", `\'`, "$(echo x)", "`echo x`", "a;b", "*", "~", "né", "a\n", "\x1b[2J'1", "\xff"} {
		flag := Flag("group", value)
		assert.NotRegexp(t, `[[:cntrl:]]`, flag)
		out, err := exec.Command("bash", "-c", "printf '<%s>'"+flag).Output()
		require.NoError(t, err, flag)
		assert.Equal(t, "<-group><"+value+">", string(out))
	}
}

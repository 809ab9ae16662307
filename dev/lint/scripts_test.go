package lint

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// fakeGo is a script that stands in for the go command. It prints one package's name, and fails if its
// arguments contain $FAIL.
const fakeGo = `#!/bin/sh
echo example.com/internal/window
case " $* " in *" $FAIL "*) exit 1 ;; esac
`

// The test overrides the Makefile's .SHELLFLAGS on the command line to imitate macOS's make 3.81, which
// ignores that variable.
func TestMakeTestFailsIfAnyOfItsCommandsFails(t *testing.T) {
	bin := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(bin, "go"), []byte(fakeGo), 0o755))
	for _, target := range []string{"test", "race"} {
		for _, failing := range []string{"nothing", "list", "./test", "./marshal", "contrib/otel", "contrib/prometheus", "examples/avro"} {
			cmd := exec.CommandContext(t.Context(), "make", "-C", "../..", target, ".SHELLFLAGS=-c")
			cmd.Env = []string{"FAIL=" + failing, "PATH=" + bin + string(os.PathListSeparator) + os.Getenv("PATH")}
			out, err := cmd.CombinedOutput()
			assert.Equal(t, failing == "nothing", err == nil, "make %s, where %s fails:\n%s", target, failing, out)
		}
	}
}

var (
	// linuxScripts are the scripts of .ci that need Linux. docs/contributing/development.md lists them too.
	linuxScripts = []string{
		"bench", "browser", "chaos", "dist-check", "environments", "integration", "nightly", "parts", "postgres",
		"promtool", "python", "run", "servers", "shellcheck", "skew", "unpack",
	}

	// newSyntax matches what bash 3.2 cannot parse. No script may have it, because make lint parses them all.
	newSyntax = regexp.MustCompile(`\|&|&>>|;&|\[\[ (! )?-v |\bcoproc\b`)

	// notOnMacOS matches common features of later versions of bash and make, and of GNU's tools.
	notOnMacOS = regexp.MustCompile(`\b(mapfile|readarray|globstar|lastpipe|inherit_errexit|nproc|tac|realpath)\b|` +
		`\b(declare|local) -\w*[Agnlu]|\$\{\w+(\^|,|@|\[-)|\{\w+\}[<>]|\bwait -n|(^|[\s(])timeout |` +
		`\b(sed -i |readlink -f|mktemp( -d)? -p|install -D|grep -\w*P|date -d|stat -c|xargs -r)|` +
		`^\.(SHELLFLAGS|ONESHELL)|\$\(file `)
)

func TestShellScriptsAvoidFeaturesThatMacOSLacks(t *testing.T) {
	files := readFiles(t, ".sh")
	names, err := fs.Glob(repository, ".ci/*")
	require.NoError(t, err)
	for _, name := range append(names, "Makefile") {
		text, err := fs.ReadFile(repository, name)
		require.NoError(t, err)
		files[name] = string(text)
	}
	for name, text := range files {
		portable := !strings.HasSuffix(name, ".sh") && !slices.Contains(linuxScripts, strings.TrimPrefix(name, ".ci/"))
		for line := range strings.Lines(text) {
			code, _, _ := strings.Cut(line, "# ")
			assert.Empty(t, newSyntax.FindString(code), "%s: %s", name, line)
			if portable {
				assert.Empty(t, notOnMacOS.FindString(code), "%s: %s", name, line)
			}
		}
	}
}

//go:build python || tutorial

package examples

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// buildStage runs a Dockerfile's go build and mkdir commands in dir, without Docker. It returns the
// directory that took the place of /out, which becomes the image's root.
func buildStage(t *testing.T, dockerfile, dir string, env ...string) string {
	version := regexp.MustCompile(`(?m)^FROM .*golang:([\d.]+)`).FindStringSubmatch(dockerfile)
	require.NotNil(t, version)
	assert.Contains(t, readAll(t, "go.mod")["go.mod"], "\ngo "+version[1])
	root := t.TempDir()
	for _, command := range regexp.MustCompile(`(?m)^RUN (.*(?:go build|mkdir) .*)`).FindAllStringSubmatch(dockerfile, -1) {
		builder := exec.CommandContext(t.Context(), "sh", "-c", strings.ReplaceAll(command[1], "/out/", root+"/"))
		builder.Dir = dir
		builder.Env = append(builder.Environ(), env...)
		out, err := builder.CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	assert.Contains(t, dockerfile, "\nCOPY --from=build /out/ /\n")
	assert.Contains(t, dockerfile, "\nUSER 65532:65532\n")
	tmp, err := os.Stat(filepath.Join(root, "tmp"))
	require.NoError(t, err)
	assert.Equal(t, fs.ModeDir|fs.ModeSticky|fs.ModePerm, tmp.Mode(), "every user must be able to write to /tmp")
	return root
}

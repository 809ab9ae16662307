package main

import (
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestVersionNamesTheBuild(t *testing.T) {
	checkout := []debug.BuildSetting{{Key: "vcs", Value: "git"}, {Key: "vcs.revision", Value: "0123abc"}}
	for _, c := range []struct {
		name, module          string
		settings              []debug.BuildSetting
		version, commit, want string
	}{
		{"go install", "v0.5.0", nil, "", "", "v0.5.0 go1.26.8"},
		{"go build with changes", "v0.5.0+dirty", checkout, "", "", "v0.5.0+dirty go1.26.8 commit 0123abc"},
		{"make dist with changes", "v0.5.0+dirty", checkout, "devel+dirty", "0123abc", "devel+dirty go1.26.8 commit 0123abc"},
		{"image", "(devel)", nil, "v0.5.0", "4567def", "v0.5.0 go1.26.8 commit 4567def"},
		{"image without arguments", "(devel)", nil, "", "", "(devel) go1.26.8"},
	} {
		info := &debug.BuildInfo{GoVersion: "go1.26.8", Main: debug.Module{Version: c.module}, Settings: c.settings}
		assert.Equal(t, c.want, describeBuild(info, c.version, c.commit), c.name)
	}
}

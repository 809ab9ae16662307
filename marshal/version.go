package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"runtime/debug"
)

// "make dist" and docker/Dockerfile set these with the linker's -X flag. In any other build they are
// empty, and the command reports what Go recorded.
var buildVersion, buildCommit string

func version(_ context.Context, args []string, stdout, stderr io.Writer) error {
	f := newFlags("version", "Prints the version of Marshal, the Go toolchain that built it, and the commit if it is known.", stdout, stderr)
	if err := parse(f, args); err != nil {
		return err
	}
	return printVersion(stdout)
}

func printVersion(stdout io.Writer) error {
	text := "(unknown)"
	if info, ok := debug.ReadBuildInfo(); ok {
		text = describeBuild(info, buildVersion, buildCommit)
	}
	_, err := fmt.Fprintln(stdout, "marshal", text)
	return err
}

// describeBuild returns a text such as "v0.5.0 go1.26.8 commit 0123abc…". It takes the version or the
// commit from info if that argument is empty.
func describeBuild(info *debug.BuildInfo, version, commit string) string {
	for _, setting := range info.Settings {
		if setting.Key == "vcs.revision" {
			commit = cmp.Or(commit, setting.Value)
		}
	}
	text := cmp.Or(version, info.Main.Version) + " " + info.GoVersion
	if commit != "" {
		text += " commit " + commit
	}
	return text
}

package examples

import (
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// binaries is the directory of the programs that the tests have built. make test names one that it keeps, so that
// Go links only those that have changed.
var binaries = os.Getenv("MARSHAL_EXAMPLES_DIR")

func TestMain(m *testing.M) {
	if binaries == "" {
		var err error
		if binaries, err = os.MkdirTemp("", "marshal-examples-"); err != nil {
			log.Fatal(err)
		}
		defer os.RemoveAll(binaries)
	}
	m.Run()
}

var (
	buildExamples = buildOnce("./worker", "./channel", "./migration", "./kubernetes")
	buildCommand  = buildOnce("../marshal") // only tests with a build tag need it
)

// buildOnce returns a function that builds packages when it is first called. It leaves out the debug
// information, which takes much of the linker's time.
func buildOnce(packages ...string) func() error {
	return sync.OnceValue(func() error {
		args := append([]string{"build", "-buildvcs=false", "-ldflags=-s -w", "-o", binaries}, packages...)
		if out, err := exec.Command("go", args...).CombinedOutput(); err != nil {
			return fmt.Errorf("go build: %w\n%s", err, out)
		}
		return nil
	})
}

// build returns the path of the binary of a program, which all tests share.
func build(t *testing.T, program string) string {
	t.Helper()
	compile := buildExamples
	if program == "../marshal" {
		compile = buildCommand
	}
	require.NoError(t, compile())
	return filepath.Join(binaries, filepath.Base(program))
}

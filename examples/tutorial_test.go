//go:build tutorial

package examples

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/testenv"
)

// student follows docs/tutorial.md in an empty directory. The page's own commands clone the repository's
// last commit, so this test needs git. make tutorial runs it.
type student struct {
	t       *testing.T
	dir     string
	exports string     // the export commands so far, which every later shell repeats
	broker  string     // replaces localhost:9092
	workers []*process // those that are running
	output  func() string
}

func newStudent(t *testing.T) *student {
	root, err := filepath.Abs("..")
	require.NoError(t, err)
	home := t.TempDir()
	s := &student{t: t, dir: filepath.Join(home, "packing"), broker: testenv.ReservedAddr(t)}
	require.NoError(t, os.Mkdir(s.dir, 0o755))
	t.Setenv("REPO", root)
	t.Setenv("GOBIN", filepath.Join(home, "bin")) // instead of the user's own directory
	t.Setenv("PATH", filepath.Join(home, "bin")+string(os.PathListSeparator)+os.Getenv("PATH"))
	return s
}

func TestTutorial(t *testing.T) {
	s := newStudent(t)
	// Only the broker's port differs from the page.
	page := readAll(t, "docs/tutorial.md")["docs/tutorial.md"]
	page = strings.ReplaceAll(page, "localhost:9092", s.broker)
	steps := regexp.MustCompile("(?s)(.*?)```(\\w+)\n(.*?)```").FindAllStringSubmatch(page, -1)
	require.NotEmpty(t, steps)
	for _, step := range steps {
		switch prose, language, block := step[1], step[2], step[3]; language {
		case "go":
			s.save(prose, block)
		case "sh":
			for line := range strings.Lines(block) {
				s.enter(strings.TrimSpace(line))
			}
		case "text":
			s.expect(block)
		default:
			t.Fatalf("cannot follow a block of %s", language)
		}
	}

	s.enter("./worker -id b") // the last worker can also run twice
	require.Len(t, s.workers, 2)
	for _, worker := range s.workers {
		address := worker.await(`probes at http://(\S+)/live`)[1]
		worker.await(`goes in a \w+ box`)
		probe(t, address, "/live")
		probe(t, address, "/ready")
	}
	s.stopWorkers()
}

// This installs Marshal as the README says, and builds the README's worker with the Dockerfile of
// docs/deployment.md. As in docker build, the clone is then out of reach. .ci/nightly runs it.
func TestWorkerDockerfile(t *testing.T) {
	s, pages := newStudent(t), readAll(t, "README.md", "docs/deployment.md")
	block := func(page, heading, language string) string {
		found := regexp.MustCompile("(?s)\n## " + heading + "\n.*?```" + language + "\n(.*?)```").FindStringSubmatch(pages[page])
		require.NotNil(t, found, "%s has no block of %s under %q", page, language, heading)
		return found[1]
	}
	s.save("`main.go`", block("README.md", "A worker", "go"))
	for line := range strings.Lines(block("README.md", "Install", "sh") + block("docs/deployment.md", "Building an image", "sh")) {
		if !strings.HasPrefix(line, "docker ") {
			s.enter(strings.TrimSpace(line))
		}
	}
	require.NoError(t, os.RemoveAll(filepath.Join(s.dir, "../marshal")))
	root := buildStage(t, block("docs/deployment.md", "Building an image", "dockerfile"), s.dir, "GOPROXY=off", "GOMODCACHE="+t.TempDir())

	broker := newBroker(t)
	produce(t, broker, "order", 0, 1)
	worker := start(t, filepath.Join(root, "worker"), "-broker", broker.Addrs()[0])
	worker.await(`(?s): order.*: order`)
	worker.stop()
	assertNoLag(t, broker)
}

// save writes code to the last file that the prose before it names. A single function replaces the one
// of the same name in that file.
func (s *student) save(prose, code string) {
	names := regexp.MustCompile("`(\\w+\\.go)`").FindAllStringSubmatch(prose, -1)
	require.NotEmpty(s.t, names, "no file is named for:\n%s", code)
	file := filepath.Join(s.dir, names[len(names)-1][1])
	if function := regexp.MustCompile(`^func \w+`).FindString(code); function != "" {
		old, err := os.ReadFile(file)
		require.NoError(s.t, err)
		code = regexp.MustCompile(`(?ms)^`+function+`\(.*?^}\n`).ReplaceAllLiteralString(string(old), code)
	}
	require.NoError(s.t, os.WriteFile(file, []byte(code), 0o644))
}

// enter runs one command. The broker and the workers keep running, as in terminals of their own.
func (s *student) enter(command string) {
	s.t.Log(command)
	switch {
	case strings.HasPrefix(command, "export "):
		s.exports += command + "\n"
	case command == "marshal dev":
		s.output = s.start(command + " -addr " + s.broker).output
	case strings.HasPrefix(command, "./worker "):
		worker := s.start(command)
		s.workers, s.output = append(s.workers, worker), worker.output
	case regexp.MustCompile(`^marshal (state|why|deadletters) `).MatchString(command):
		s.output = func() string { // these commands only read, so the test repeats them until the group has caught up
			out, _ := s.shell(command).CombinedOutput()
			return string(out)
		}
	default:
		if strings.HasPrefix(command, "go build") { // the page says to stop the workers first
			s.stopWorkers()
		}
		out, err := s.shell(command).CombinedOutput()
		require.NoError(s.t, err, "%s:\n%s", command, out)
		s.output = func() string { return string(out) }
	}
}

func (s *student) script(command string) string {
	return "set -eu\ncd '" + s.dir + "'\n" + s.exports + "exec 1>&2\n" + command
}

func (s *student) shell(command string) *exec.Cmd {
	return exec.CommandContext(s.t.Context(), "bash", "-c", s.script(command))
}

func (s *student) start(command string) *process {
	return start(s.t, "bash", "-c", s.script("exec "+command))
}

func (s *student) stopWorkers() {
	for _, worker := range s.workers {
		worker.stop()
	}
	s.workers = nil
}

// expect waits until the last command has printed each line of a sample. Spacing may differ, and so
// may each word that has a digit. "..." stands for any text.
func (s *student) expect(sample string) {
	varies := regexp.MustCompile(`\S*\d\S*`)
	var patterns []string
	for line := range strings.Lines(sample) {
		pattern := varies.ReplaceAllLiteralString(regexp.QuoteMeta(line), `\S*\d\S*`)
		pattern = strings.ReplaceAll(pattern, `\.\.\.`, `.*`)
		patterns = append(patterns, strings.Join(strings.Fields(pattern), `\s+`))
	}
	require.EventuallyWithT(s.t, func(t *assert.CollectT) {
		output := s.output()
		for _, pattern := range patterns {
			assert.Regexp(t, pattern, output)
		}
	}, timeout, 4*tick)
}

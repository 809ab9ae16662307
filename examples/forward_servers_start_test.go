//go:build servers && linux

package examples

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"text/template"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/testenv"
)

// site starts the web servers and proxies of one test case, in a copy of forward/testdata/servers. Each
// method that is named after a server starts it, and returns its address once it listens.
type site struct {
	t       *testing.T
	dir     string
	workers int
	work    time.Duration // how long the handler sleeps
	limit   int           // see serverCase
}

func newSite(t *testing.T, workers int, work time.Duration, limit int) *site {
	// If root starts Apache, nginx or FPM, their workers run as nobody, who cannot enter t.TempDir.
	dir, err := os.MkdirTemp("", "marshal-servers-")
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, os.RemoveAll(dir)) })
	s := &site{t, dir, workers, work, limit}
	require.NoError(t, os.CopyFS(dir, os.DirFS("forward/testdata/servers")))
	require.NoError(t, os.WriteFile(s.path("finished.log"), nil, 0o600))
	if os.Geteuid() == 0 {
		out, err := exec.Command("chown", "-R", "nobody", dir).CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	return s
}

func (s *site) path(name string) string { return filepath.Join(s.dir, name) }

func (s *site) unusedAddr() netip.AddrPort {
	return netip.MustParseAddrPort(testenv.ReservedAddr(s.t))
}

// installed finds a file whose name contains a version.
func (s *site) installed(pattern string) string {
	paths, err := filepath.Glob(pattern)
	require.NoError(s.t, err)
	require.NotEmpty(s.t, paths, "cannot find %s; make servers installs it", pattern)
	return paths[len(paths)-1]
}

// configure fills in a configuration file, and returns its path.
func (s *site) configure(name string, values map[string]any) string {
	values["Dir"], values["Workers"] = s.dir, s.workers
	file, err := template.ParseFiles(s.path(name))
	require.NoError(s.t, err)
	var text bytes.Buffer
	require.NoError(s.t, file.Option("missingkey=error").Execute(&text, values))
	require.NoError(s.t, os.WriteFile(s.path(name), text.Bytes(), 0o600))
	return s.path(name)
}

// start runs a program until the test ends. Unlike the function start, it also ends the program's
// children, and does so even if the test is interrupted.
func (s *site) start(program string, args ...string) *process {
	log, err := os.Create(filepath.Join(s.t.TempDir(), "output"))
	require.NoError(s.t, err)
	defer log.Close()
	cmd := exec.CommandContext(s.t.Context(), program, args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = s.dir, log, log
	// Gunicorn creates a control socket in the home directory.
	cmd.Env = append(os.Environ(), "HOME="+s.dir, "XDG_RUNTIME_DIR="+s.dir,
		fmt.Sprint("WORK_SECONDS=", s.work.Seconds()), fmt.Sprint("RATE_LIMIT=", s.limit))
	// Apache signals its whole process group when it stops, so it must not share the test's.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGTERM) }, 5*time.Second
	require.NoError(s.t, cmd.Start())
	p := &process{s.t, cmd, log.Name()}
	s.t.Cleanup(func() {
		if cmd.ProcessState == nil {
			_ = cmd.Wait()
			_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // workers outlive a master that was killed
		}
		if s.t.Failed() {
			lines := strings.SplitAfter(p.output(), "\n")
			s.t.Logf("the log of %s ends with:\n%s", filepath.Base(program), strings.Join(lines[max(0, len(lines)-12):], ""))
		}
	})
	return p
}

func (s *site) awaitListener(addr netip.AddrPort) netip.AddrPort {
	require.EventuallyWithT(s.t, func(t *assert.CollectT) {
		conn, err := net.Dial("tcp", addr.String())
		require.NoError(t, err)
		conn.Close()
	}, timeout, tick)
	return addr
}

func (s *site) gunicorn(flags ...string) netip.AddrPort {
	addr := s.unusedAddr()
	s.start("gunicorn", append(flags, "--workers", fmt.Sprint(s.workers), "--bind", addr.String(), "app")...)
	return s.awaitListener(addr)
}

func (s *site) puma() netip.AddrPort {
	addr, threads := s.unusedAddr(), fmt.Sprintf("%d:%[1]d", s.workers)
	s.start("puma", "-e", "production", "-t", threads, "-b", "tcp://"+addr.String(), "app.ru").await(`Puma version: 6\.`)
	return s.awaitListener(addr)
}

func (s *site) apache() netip.AddrPort {
	addr := s.unusedAddr()
	config := s.configure("httpd.conf", map[string]any{"Listen": addr, "PHP": s.installed("/usr/lib/apache2/modules/libphp*.so")})
	s.start("apache2", "-d", s.dir, "-f", config, "-DFOREGROUND")
	return s.awaitListener(addr)
}

// fpm starts PHP-FPM behind nginx.
func (s *site) fpm() netip.AddrPort { return s.fpmAt(s.unusedAddr(), "") }

// fpmAt is like fpm. The option is a further part of nginx's server block.
func (s *site) fpmAt(addr netip.AddrPort, option string) netip.AddrPort {
	values := map[string]any{"Listen": addr, "Option": option}
	s.start(s.installed("/usr/sbin/php-fpm*"), "-n", "-F", "-y", s.configure("fpm.conf", values)).await("ready to handle connections")
	s.start("nginx", "-e", "stderr", "-p", s.dir, "-c", s.configure("nginx.conf", values))
	return s.awaitListener(addr)
}

// haproxy starts HAProxy. The option is a further line of its configuration.
func (s *site) haproxy(option string, instances ...netip.AddrPort) netip.AddrPort {
	addr := s.unusedAddr()
	config := s.configure("haproxy.cfg", map[string]any{"Listen": addr, "Option": option, "Instances": instances})
	s.start("haproxy", "-db", "-f", config)
	return s.awaitListener(addr)
}

func (s *site) envoy(instances ...netip.AddrPort) netip.AddrPort {
	addr := s.unusedAddr()
	config := s.configure("envoy.yaml", map[string]any{"Listen": addr, "Instances": instances})
	s.start("envoy", "-c", config, "--disable-hot-restart", "--concurrency", "1", "--log-level", "error")
	return s.awaitListener(addr)
}

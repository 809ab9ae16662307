package workers

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"sync"
	"syscall"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/clientconfig"
	"github.com/kafka-marshal/marshal/internal/kafka"
)

// workerVariable names the environment variable that holds the configuration of a worker process.
const workerVariable = "MARSHAL_WORKER"

// launch is the value of workerVariable, as JSON. JSON cannot hold Options.Hooks, so RecordedHooks stands in for it.
type launch struct {
	Worker
	RecordedHooks bool
	// PropertiesSize is the length of the properties file that the parent writes to the standard input. The file
	// has secrets, which other programs could read from the environment.
	PropertiesSize int
}

// Serve runs the worker if this process was started by [Start]. Otherwise it returns immediately.
// It must be the first call in a program that uses Start.
//
// In a worker process, Serve does not return. It consumes messages until the process receives
// SIGTERM or SIGINT, or until the parent process exits. It then exits the process.
func Serve() {
	text, isWorker := os.LookupEnv(workerVariable)
	if !isWorker {
		return
	}
	if err := serve(text); err != nil {
		fmt.Fprintln(os.Stderr, "worker:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

func serve(text string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var w launch
	if err := json.Unmarshal([]byte(text), &w); err != nil {
		return err
	}
	properties := make([]byte, w.PropertiesSize)
	if _, err := io.ReadFull(os.Stdin, properties); err != nil {
		return fmt.Errorf("reading the properties file from the parent: %w", err)
	}
	var parent sync.WaitGroup // never waited for; the goroutine ends with the process
	parent.Go(func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // returns when the parent's end of the pipe closes
		os.Exit(1)
	})
	if len(properties) > 0 {
		file, err := clientconfig.Parse(properties)
		if err != nil {
			return err
		}
		w.Config = file.Sarama
	}
	if w.RecordedHooks {
		w.Options.Hooks = &marshal.ClaimHooks{}
	}
	m, err := Open(w.Worker)
	if err != nil {
		return err
	}
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, hurrySignal, cutSignal)
	m.wg.Go(func() {
		for sig := range signals {
			if sig == hurrySignal {
				m.Hurry()
			} else if m.network != nil {
				m.network.toggle()
			}
		}
	})
	err = m.Run(ctx)
	signal.Stop(signals)
	close(signals)
	m.wg.Wait()
	return err
}

// Process is a worker that runs in a child process.
type Process struct {
	Worker
	cmd    *exec.Cmd
	output bytes.Buffer
	parent io.WriteCloser // the child's standard input; the child exits when it closes
	wg     sync.WaitGroup
	done   chan struct{} // closed when the process has exited
	err    error         // the result of cmd.Wait, once done is closed

	mu     sync.Mutex
	ending bool // an exit is expected
}

// Start runs a worker in a child process, by running the current program again; see [Serve]. The
// caller must call [Process.Kill] or [Process.Wait].
//
// If w.Config comes from package clientconfig, the worker gets the settings of that properties
// file. It does not get changes that the caller made to the Config afterwards. The worker ignores
// any other Config.
//
// Start returns an error if w.Options.Hooks holds a function, because functions cannot be passed to
// another process.
func Start(w Worker) (*Process, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	var properties []byte
	if contents := kafka.FileSettingsOf(w.Config).Contents; contents != nil {
		properties = contents()
	}
	l := launch{w, w.wantsRecordedHooks(), len(properties)}
	if w.Options.Hooks != nil && !l.RecordedHooks {
		return nil, fmt.Errorf("worker %s: the functions in Options.Hooks cannot be passed to another process", w.Process)
	}
	text, err := json.Marshal(l)
	if err != nil {
		return nil, err
	}
	p := &Process{Worker: w, done: make(chan struct{}), cmd: exec.Command(self)} //nolint:gosec // ourselves
	p.cmd.Env = append(os.Environ(), workerVariable+"="+string(text))
	p.cmd.Stdout, p.cmd.Stderr = &p.output, &p.output
	if p.parent, err = p.cmd.StdinPipe(); err != nil { // the pipe closes when this process exits, for whatever reason
		return nil, err
	}
	if err := p.cmd.Start(); err != nil {
		return nil, fmt.Errorf("starting worker %s: %w", w.Process, err)
	}
	p.wg.Go(func() {
		_, _ = p.parent.Write(properties) // it fails only if the worker has exited, which Wait reports
		p.err = p.cmd.Wait()
		close(p.done)
	})
	return p, nil
}

// Alive reports whether the process is running.
func (p *Process) Alive() bool {
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// Failed returns an error if the process has exited unexpectedly.
func (p *Process) Failed() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.Alive() || p.ending {
		return nil
	}
	return fmt.Errorf("worker %s exited unexpectedly: %w\n%s", p.Worker.Process, p.err, p.output.Bytes())
}

func (p *Process) expectEnd() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ending = true
}

// Signal sends a signal to the process. After SIGTERM, [Process.Failed] treats an exit as expected.
func (p *Process) Signal(sig syscall.Signal) error {
	p.mustBeReal()
	if sig == syscall.SIGTERM {
		p.expectEnd()
	}
	if err := p.cmd.Process.Signal(sig); err != nil {
		return fmt.Errorf("worker %s: %v: %w", p.Worker.Process, sig, err)
	}
	return nil
}

// Hurry removes the worker's processing delays; see [Member.Hurry]. It fails on Windows.
func (p *Process) Hurry() error { return p.Signal(hurrySignal) }

// Cut disconnects the worker from the brokers, or reconnects it if it is disconnected. It has no
// effect unless [Worker.Cuttable] is set. It fails on Windows.
func (p *Process) Cut() error { return p.Signal(cutSignal) }

// Kill sends SIGKILL and waits for the process to exit.
func (p *Process) Kill() {
	p.mustBeReal()
	p.expectEnd()
	_ = p.cmd.Process.Kill() // the process may have exited already
	p.wg.Wait()
}

// Wait waits for the process to exit. It does not ask the process to stop, so send SIGTERM first.
// Wait returns an error if the process exits with a nonzero status, or if ctx is done first. It
// returns nil if a signal killed the process, as after [Process.Kill].
func (p *Process) Wait(ctx context.Context) error {
	select {
	case <-p.done:
	case <-ctx.Done():
		return fmt.Errorf("worker %s did not exit: %w\n%s", p.Worker.Process, ctx.Err(), p.output.Bytes())
	}
	var exit *exec.ExitError
	if errors.As(p.err, &exit) && exit.Sys().(syscall.WaitStatus).Signaled() {
		return nil
	}
	if p.err != nil {
		return fmt.Errorf("worker %s: %w\n%s", p.Worker.Process, p.err, p.output.Bytes())
	}
	return nil
}

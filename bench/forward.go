package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	forwardMode       = "marshal-forward"
	bareMode          = "bare-http"
	bodyOnlyMode      = "bare-http-body-only"
	forwardPythonMode = "forward-python"
	pollLoopMode      = "confluent-python"

	forwardConcurrency = 256 // the command's default
)

// forwardContents returns the topics that marshal forward posts to a service.
func forwardContents() []content {
	if *command == "" {
		return nil
	}
	// The smaller backlog already exceeds MaxBufferedBytes, which a worker may fill.
	cs := []content{
		{Name: "forward_noop", Size: 100, N: 200_000, Modes: []string{forwardMode, bareMode, bodyOnlyMode}},
		{Name: "forward_backlog", Size: 2048, N: 60_000, Modes: []string{forwardMode}},
		{Name: "forward_backlog_10x", Size: 2048, N: 600_000, Modes: []string{forwardMode}},
	}
	if *embedded {
		cs = cs[:1] // that broker keeps everything in memory
	}
	if *python != "" {
		cs = append(cs, content{Name: "forward_python", Size: 100, N: 200_000, Delay: 10 * time.Millisecond, Modes: []string{forwardPythonMode, pollLoopMode}})
	}
	for i := range cs {
		cs[i].Codec, cs[i].Keys = "none", 10_000
	}
	return cs
}

func (c content) forwards() bool { return strings.HasPrefix(c.Name, "forward_") }

func forwardBars() []bar {
	return []bar{
		{name: "rate_forward", unit: "ratio", limit: 0.7, least: true, value: func(m measured) float64 {
			return median(m.topic("forward_noop").ratios(rate, forwardMode, bareMode))
		}},
		{name: "rss_forward_10x", unit: "ratio", limit: 1.2, value: func(m measured) float64 {
			return median(m.topic("forward_backlog_10x").values(rss, forwardMode)) / median(m.topic("forward_backlog").values(rss, forwardMode))
		}},
		{name: "rate_forward_python", unit: "ratio", limit: 5, least: true, value: func(m measured) float64 {
			return median(m.topic("forward_python").ratios(rate, forwardPythonMode, pollLoopMode))
		}},
	}
}

// forwardTable is empty if nothing was forwarded.
func forwardTable(all []readings) string {
	var rows strings.Builder
	for _, rs := range all {
		if !rs.forwards() {
			continue
		}
		for _, mode := range rs.Modes {
			fmt.Fprintf(&rows, "| %s | %s | %.0f |", rs.Name, mode, median(rs.values(rate, mode)))
			if peak := median(rs.values(rss, mode)); peak > 0 {
				fmt.Fprintf(&rows, " %.0f", peak)
			}
			rows.WriteString(" |\n")
		}
	}
	if rows.Len() == 0 {
		return ""
	}
	return "| topic | mode | messages/s | forwarder's peak RSS, MiB |\n|---|---|---:|---:|\n" + rows.String()
}

// forwardOnce makes one measurement on a topic of forwardContents. Its time starts at the first message.
func forwardOnce(ctx context.Context, mode string, c content) (result, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	group := fmt.Sprintf("bench-%d", time.Now().UnixNano())
	switch mode {
	case forwardPythonMode:
		return forwardToPython(ctx, group, c)
	case pollLoopMode:
		return pollInPython(ctx, group, c)
	}

	service := &noopService{total: c.N, done: make(chan result, 1)}
	server := httptest.NewServer(service)
	defer server.Close()
	if mode != forwardMode {
		self, err := os.Executable()
		if err != nil {
			return result{}, err
		}
		loop := exec.CommandContext(ctx, self, "-post", server.URL, "-mode", mode, "-topic", c.topic(), "-n", fmt.Sprint(c.N), "-size", fmt.Sprint(c.Size))
		if out, err := loop.CombinedOutput(); err != nil {
			return result{}, fmt.Errorf("%w: %s", err, out)
		}
		return service.await(ctx)
	}
	r, err := withForwarder(ctx, group, c, server.URL, func() (result, error) { return service.await(ctx) })
	if err != nil {
		return r, err
	}
	return r, checkAllRead(r, c)
}

// noopService reads each request, and responds with 200.
type noopService struct {
	total      int64
	started    sync.Once
	first      time.Time
	count, sum atomic.Int64
	done       chan result
}

func (s *noopService) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	s.started.Do(func() { s.first = time.Now() })
	_, _ = io.Copy(io.Discard, r.Body)
	if text := r.Header.Get("Marshal-Offset"); text != "" {
		partition, _ := strconv.Atoi(r.Header.Get("Marshal-Partition"))
		offset, _ := strconv.ParseInt(text, 10, 64)
		s.sum.Add(weigh(int32(partition), offset))
	}
	if s.count.Add(1) == s.total {
		s.done <- result{Messages: s.total, Sum: s.sum.Load(), Seconds: time.Since(s.first).Seconds()}
	}
}

func (s *noopService) await(ctx context.Context) (result, error) {
	select {
	case r := <-s.done:
		return r, nil
	case <-ctx.Done():
		return result{}, fmt.Errorf("the service got %d of %d messages: %w", s.count.Load(), s.total, ctx.Err())
	}
}

// withForwarder runs marshal forward with its defaults until measure returns.
func withForwarder(ctx context.Context, group string, c content, url string, measure func() (result, error)) (result, error) {
	cmd := exec.CommandContext(ctx, *command, "forward", "-brokers", *brokers, "-group", group, "-topic", c.topic(), "-url", url)
	var log bytes.Buffer
	cmd.Stderr = &log
	if err := cmd.Start(); err != nil {
		return result{}, err
	}
	r, err := measure()
	r.RSS = peakRSS(strconv.Itoa(cmd.Process.Pid))
	if err := errors.Join(err, cmd.Process.Signal(syscall.SIGTERM), cmd.Wait()); err != nil {
		return r, fmt.Errorf("%w; the forwarder's log:\n%s", err, &log)
	}
	return r, nil
}

// postBare is the upper bound for marshal forward: goroutines that post one fixed request in a loop, with
// no timeout. In bareMode it has the headers of a forwarded message, which the service must parse too.
func postBare(url string) error {
	header := http.Header{"Content-Type": {"application/octet-stream"}}
	if *mode == bareMode {
		maps.Copy(header, http.Header{
			"Marshal-Topic": {*topic}, "Marshal-Partition": {"1"}, "Marshal-Offset": {"25000"}, "Marshal-Token": {"10"},
			"Marshal-Attempt": {"1"}, "Marshal-Key": {"00005000"}, "Ce-Specversion": {"1.0"}, "Ce-Type": {"marshal.message"},
			"Ce-Id": {fmt.Sprint(*topic, "/1/25000/", int64(writtenAt))}, "Ce-Source": {"/topics/" + *topic},
		})
	}
	transport, body := &http.Transport{MaxIdleConnsPerHost: forwardConcurrency, DisableCompression: true}, make([]byte, *bodySize)
	post := func() error {
		request, err := http.NewRequest(http.MethodPost, url, bytes.NewReader(body))
		if err != nil {
			return err
		}
		request.Header = header
		response, err := transport.RoundTrip(request)
		if err != nil {
			return err
		}
		return response.Body.Close()
	}

	errs := make([]error, forwardConcurrency)
	var sent atomic.Int64
	var posting sync.WaitGroup
	for i := range errs {
		posting.Go(func() {
			for errs[i] == nil && sent.Add(1) <= *total {
				errs[i] = post()
			}
		})
	}
	posting.Wait()
	return errors.Join(errs...)
}

// pythonHandler returns a command for python/handler.py. The benchmark runs in the repository's root.
func pythonHandler(ctx context.Context, c content, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, *python, append([]string{"-B", "bench/python/handler.py", "--delay", fmt.Sprint(c.Delay.Seconds())}, args...)...)
	cmd.Env, cmd.Stderr = append(os.Environ(), "PYTHONPATH=examples/forward"), os.Stderr
	return cmd
}

func forwardToPython(ctx context.Context, group string, c content) (result, error) {
	cmd := pythonHandler(ctx, c, "serve")
	out, err := cmd.StdoutPipe()
	if err != nil {
		return result{}, err
	}
	if err := cmd.Start(); err != nil {
		return result{}, err
	}
	defer cmd.Wait()
	defer cmd.Process.Kill()
	var port int
	lines := json.NewDecoder(out)
	if err := lines.Decode(&port); err != nil {
		return result{}, fmt.Errorf("reading the service's port: %w", err)
	}
	return withForwarder(ctx, group, c, fmt.Sprintf("http://127.0.0.1:%d/orders", port), func() (r result, err error) {
		err = lines.Decode(&r)
		return r, err
	})
}

func pollInPython(ctx context.Context, group string, c content) (r result, err error) {
	out, err := pythonHandler(ctx, c, "poll", "--brokers", *brokers, "--topic", c.topic(), "--group", group, "--processes", fmt.Sprint(c.partitions())).Output()
	if err != nil {
		return r, err
	}
	err = json.Unmarshal(out, &r)
	return r, err
}

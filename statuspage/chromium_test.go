//go:build browser

package statuspage

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	patience   = 90 * time.Second
	phoneWidth = 390
)

type params = map[string]any

// chromium is a headless browser, driven through its DevTools pipe by one goroutine at a time.
type chromium struct {
	requests, responses *os.File
	reader              *bufio.Reader
	lastID              int
	navigations         int // of all tabs
}

func startChromium(t *testing.T) *chromium {
	program, err := exec.LookPath(cmp.Or(os.Getenv("CHROMIUM"), "chromium"))
	require.NoError(t, err, "install Chromium, or set CHROMIUM to its path")
	profile, err := os.MkdirTemp("", "chromium") // not t.TempDir: child processes may still write to it
	require.NoError(t, err)
	cmd := exec.Command(program, "--headless", "--disable-gpu", "--disable-quic", "--no-first-run",
		"--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-dev-shm-usage",
		"--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--no-startup-window",
		"--hide-scrollbars", "--remote-debugging-pipe", "--user-data-dir="+profile)
	if os.Geteuid() == 0 { // Chromium's sandbox does not start as root
		cmd.Args = append(cmd.Args, "--no-sandbox")
	}
	in, requests, err := os.Pipe()
	require.NoError(t, err)
	defer in.Close()
	responses, out, err := os.Pipe()
	require.NoError(t, err)
	defer out.Close()
	cmd.ExtraFiles = []*os.File{in, out}
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		requests.Close() // makes Chromium exit
		responses.Close()
		defer time.AfterFunc(10*time.Second, func() { cmd.Process.Kill() }).Stop()
		cmd.Wait()
		os.RemoveAll(profile)
	})
	return &chromium{requests: requests, responses: responses, reader: bufio.NewReader(responses)}
}

// A tab fails its test if the page throws an exception or violates its content security policy.
type tab struct {
	*chromium
	t       *testing.T
	session string
}

func (c *chromium) newTab(t *testing.T) *tab {
	p := &tab{chromium: c, t: t}
	var ids struct{ TargetID, SessionID string }
	p.call("Target.createTarget", params{"url": "about:blank"}, &ids)
	p.call("Target.attachToTarget", params{"targetId": ids.TargetID, "flatten": true}, &ids)
	p.session = ids.SessionID
	t.Cleanup(func() {
		p.session = ""
		p.call("Target.closeTarget", params{"targetId": ids.TargetID}, nil)
	})
	p.call("Runtime.enable", params{}, nil)
	p.call("Performance.enable", params{}, nil)
	p.call("Page.enable", params{}, nil)
	p.call("Log.enable", params{}, nil)
	p.call("Emulation.setFocusEmulationEnabled", params{"enabled": true}, nil)
	p.resize(1280)
	return p
}

func (p *tab) call(method string, arguments params, result any) {
	p.t.Helper()
	p.lastID++
	request, err := json.Marshal(params{"id": p.lastID, "sessionId": p.session, "method": method, "params": arguments})
	require.NoError(p.t, err)
	_, err = p.requests.Write(append(request, 0))
	require.NoError(p.t, err)
	require.NoError(p.t, p.responses.SetReadDeadline(time.Now().Add(patience)))
	for {
		data, err := p.reader.ReadBytes(0)
		require.NoError(p.t, err, method)
		var message struct {
			ID            int
			Method        string
			Result, Error json.RawMessage
			Params        struct{ Entry struct{ Source string } }
		}
		require.NoError(p.t, json.Unmarshal(data[:len(data)-1], &message))
		if message.Method == "Runtime.exceptionThrown" || message.Params.Entry.Source == "security" {
			p.t.Fatalf("the page reported %s", data)
		}
		if message.Method == "Page.frameNavigated" {
			p.navigations++
		}
		if message.ID == p.lastID {
			require.Empty(p.t, string(message.Error), method)
			if result != nil {
				require.NoError(p.t, json.Unmarshal(message.Result, result))
			}
			return
		}
	}
}

func (p *tab) open(url string) { p.call("Page.navigate", params{"url": url}, nil) }

// navigate runs a script that leaves the page, and waits for the next one. Until then, eval could fail.
func (p *tab) navigate(script string) {
	p.t.Helper()
	before := p.navigations
	p.eval("setTimeout(() => { const $ = (selector) => document.querySelector(selector); " + script + " }, 0)")
	for start := time.Now(); p.navigations == before; time.Sleep(10 * time.Millisecond) {
		require.Less(p.t, time.Since(start), patience, "%s did not leave the page", script)
		p.call("Browser.getVersion", params{}, nil) // reads the events
	}
}

func (p *tab) resize(width int) {
	p.call("Emulation.setDeviceMetricsOverride", params{"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": false}, nil)
}

func (p *tab) setScheme(scheme string) {
	p.call("Emulation.setEmulatedMedia", params{"features": []params{{"name": "prefers-color-scheme", "value": scheme}}}, nil)
}

// eval returns the value of a JavaScript expression as text. $ and $$ select elements.
func (p *tab) eval(expression string) string {
	p.t.Helper()
	var out struct {
		Result           struct{ Value any }
		ExceptionDetails json.RawMessage
	}
	p.call("Runtime.evaluate", params{"expression": expression, "awaitPromise": true, "includeCommandLineAPI": true}, &out)
	require.Empty(p.t, string(out.ExceptionDetails), expression)
	return fmt.Sprint(out.Result.Value)
}

// await waits until the selected element contains the text.
func (p *tab) await(selector, text string) {
	p.t.Helper()
	p.until(fmt.Sprintf("$(%q)?.textContent.includes(%q)", selector, text))
}

// until waits until a JavaScript expression is true.
func (p *tab) until(expression string) {
	p.t.Helper()
	for start := time.Now(); p.eval(expression) != "true"; {
		if time.Since(start) > patience {
			p.t.Fatalf("%s is not true. The page says:\n%s", expression, p.eval("document.body.innerText"))
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func (p *tab) expect(expression, want string) {
	p.t.Helper()
	assert.Equal(p.t, want, p.eval(expression), expression)
}

func (p *tab) press(keys ...string) {
	for _, key := range keys {
		event := params{"type": "keyDown", "key": key, "windowsVirtualKeyCode": map[string]int{"Tab": 9, "Enter": 13}[key]}
		if key == "Enter" {
			event["text"] = "\r"
		} else if len(key) == 1 {
			event["text"] = key
		}
		p.call("Input.dispatchKeyEvent", event, nil)
		p.call("Input.dispatchKeyEvent", params{"type": "keyUp", "key": key}, nil)
	}
}

// filterBy moves to the filter with its shortcut, and types the text key by key.
func (p *tab) filterBy(text string) { p.press(strings.Split("/"+text, "")...) }

// tabTo presses Tab until the selected element has the focus.
func (p *tab) tabTo(selector string) {
	p.t.Helper()
	for presses := 0; p.eval(fmt.Sprintf("document.activeElement.matches(%q)", selector)) != "true"; presses++ {
		require.Less(p.t, presses, 100, "Tab does not reach %s", selector)
		p.press("Tab")
	}
}

// cpuTime waits for a frame, and returns the CPU time of the renderer's main thread so far.
func (p *tab) cpuTime() time.Duration {
	p.eval("new Promise((done) => requestAnimationFrame(() => setTimeout(done)))")
	var out struct {
		Metrics []struct {
			Name  string
			Value float64
		}
	}
	p.call("Performance.getMetrics", params{}, &out)
	for _, m := range out.Metrics {
		if m.Name == "ThreadTime" {
			return time.Duration(m.Value * float64(time.Second))
		}
	}
	p.t.Fatal("Chromium reports no ThreadTime")
	return 0
}

// screenshot saves the page in light and dark, if SCREENSHOTS names a directory.
func (p *tab) screenshot(name string) { p.capture(name, true) }

// screenshotOfScreen is like screenshot, but saves only what is in view.
func (p *tab) screenshotOfScreen(name string) { p.capture(name, false) }

func (p *tab) capture(name string, whole bool) {
	dir := os.Getenv("SCREENSHOTS")
	if dir == "" {
		return
	}
	require.NoError(p.t, os.MkdirAll(dir, 0o755))
	p.call("Page.bringToFront", params{}, nil) // Chromium may never draw a tab in the background
	if whole {
		p.eval("scrollTo(0, 0)")
	}
	for _, scheme := range []string{"dark", "light"} {
		p.setScheme(scheme)
		var image struct{ Data []byte }
		p.call("Page.captureScreenshot", params{"captureBeyondViewport": whole}, &image)
		require.NoError(p.t, os.WriteFile(filepath.Join(dir, name+"-"+scheme+".png"), image.Data, 0o644))
	}
}

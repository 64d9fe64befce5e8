//go:build browser

package ui

import (
	"bufio"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"
)

// browser is a headless Chromium, controlled with the DevTools protocol over two pipes. Each message ends with a zero
// byte.
type browser struct {
	t           *testing.T
	commandPipe io.Writer
	session     string

	mu             sync.Mutex
	lastID         int
	pendingReplies map[int]chan devToolsMessage
	// pageErrors are console errors, exceptions, and requests to hosts other than loopback.
	pageErrors []string
}

type devToolsMessage struct {
	ID      int             `json:"id,omitempty"`
	Session string          `json:"sessionId,omitempty"`
	Method  string          `json:"method,omitempty"`
	Params  json.RawMessage `json:"params,omitempty"`
	Result  json.RawMessage `json:"result,omitempty"`
	Error   *struct {
		Message string `json:"message"`
	} `json:"error,omitempty"`
}

// browserTimeout is generous, to allow for a heavily loaded machine.
const browserTimeout = 2 * time.Minute

// startBrowser starts Chromium with a blank page. It can reach only 127.0.0.1.
func startBrowser(t *testing.T) *browser {
	t.Helper()
	fromUs, toBrowser, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	fromBrowser, toUs, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("chromium", "--headless", "--no-sandbox", "--disable-gpu", "--remote-debugging-pipe", "--user-data-dir="+t.TempDir(), "--no-first-run",
		"--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-extensions", "--disable-dev-shm-usage",
		"--force-device-scale-factor=1", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "about:blank")
	cmd.ExtraFiles = []*os.File{fromUs, toUs} // --remote-debugging-pipe uses file descriptors 3 and 4
	if err := cmd.Start(); err != nil {
		t.Fatalf("start Debian's chromium: %v", err)
	}
	_, _ = fromUs.Close(), toUs.Close()
	b := &browser{t: t, commandPipe: toBrowser, pendingReplies: map[int]chan devToolsMessage{}}
	read := make(chan struct{})
	go func() {
		defer close(read)
		b.readMessages(fromBrowser)
	}()
	t.Cleanup(func() {
		b.call("Browser.close", nil, nil)
		_ = cmd.Wait()
		<-read
		_ = toBrowser.Close()
	})
	var target struct{ TargetID, SessionID string }
	b.call("Target.createTarget", map[string]any{"url": "about:blank"}, &target)
	b.call("Target.attachToTarget", map[string]any{"targetId": target.TargetID, "flatten": true}, &target)
	b.session = target.SessionID
	for _, domain := range []string{"Page", "Runtime", "Log", "Network"} {
		b.call(domain+".enable", nil, nil)
	}
	return b
}

func (b *browser) readMessages(from io.Reader) {
	for r := bufio.NewReader(from); ; {
		text, err := r.ReadBytes(0)
		if err != nil {
			return
		}
		var m devToolsMessage
		if err := json.Unmarshal(text[:len(text)-1], &m); err != nil {
			b.addPageError("read %s: %v", text, err)
			continue
		}
		b.mu.Lock()
		response := b.pendingReplies[m.ID]
		delete(b.pendingReplies, m.ID)
		b.mu.Unlock()
		if response != nil {
			response <- m
		} else {
			b.checkEvent(m)
		}
	}
}

func (b *browser) addPageError(format string, args ...any) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pageErrors = append(b.pageErrors, fmt.Sprintf(format, args...))
}

// checkEvent records an event as a page error if it is an exception, a console error or an external request.
func (b *browser) checkEvent(m devToolsMessage) {
	var p struct {
		Type    string
		Entry   struct{ Level, Text string }
		Request struct{ URL string }
	}
	_ = json.Unmarshal(m.Params, &p) // ignore errors: each kind of event has different fields, and only some are needed
	switch {
	case m.Method == "Runtime.exceptionThrown", m.Method == "Runtime.consoleAPICalled" && p.Type == "error", m.Method == "Log.entryAdded" && p.Entry.Level == "error":
		b.addPageError("%s: %s", m.Method, m.Params)
	case m.Method == "Network.requestWillBeSent" && !strings.HasPrefix(p.Request.URL, "http://127.0.0.1:"):
		b.addPageError("a request leaves this machine: %s", p.Request.URL)
	}
}

// call sends a DevTools command and decodes its result. It fails the test on an error.
func (b *browser) call(method string, params, result any) {
	b.t.Helper()
	text, err := json.Marshal(params)
	if err != nil {
		b.t.Fatal(err)
	}
	if params == nil {
		text = nil
	}
	b.mu.Lock()
	b.lastID++
	m, response := devToolsMessage{ID: b.lastID, Method: method, Params: text}, make(chan devToolsMessage, 1)
	if !strings.HasPrefix(method, "Target.") && !strings.HasPrefix(method, "Browser.") && !strings.HasPrefix(method, "SystemInfo.") {
		m.Session = b.session
	}
	b.pendingReplies[m.ID] = response
	text, _ = json.Marshal(m)
	_, err = b.commandPipe.Write(append(text, 0))
	b.mu.Unlock()
	if err != nil {
		b.t.Fatalf("%s: %v", method, err)
	}
	select {
	case m = <-response:
	case <-time.After(browserTimeout):
		b.t.Fatalf("%s: timed out after %s", method, browserTimeout)
	}
	if m.Error != nil {
		b.t.Fatalf("%s: %s", method, m.Error.Message)
	}
	if result != nil {
		if err := json.Unmarshal(m.Result, result); err != nil {
			b.t.Fatalf("%s: %v", method, err)
		}
	}
}

// eval evaluates a JavaScript expression in the page, awaits it if it is a promise, and returns its value as text.
func (b *browser) eval(expression string) string {
	b.t.Helper()
	var out struct {
		Result           struct{ Value any }
		ExceptionDetails *struct{ Exception struct{ Description string } }
	}
	b.call("Runtime.evaluate", map[string]any{"expression": expression, "awaitPromise": true, "returnByValue": true}, &out)
	if out.ExceptionDetails != nil {
		b.t.Fatalf("%s: %s", expression, out.ExceptionDetails.Exception.Description)
	}
	return fmt.Sprint(out.Result.Value)
}

// expect fails the test unless a JavaScript expression has the wanted value.
func (b *browser) expect(what, expression, want string) {
	b.t.Helper()
	if got := b.eval(expression); got != want {
		b.t.Errorf("%s: got %s, want %s", what, got, want)
	}
}

// resize sets the size of the window.
func (b *browser) resize(width, height int) {
	b.t.Helper()
	b.call("Emulation.setDeviceMetricsOverride", map[string]any{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false}, nil)
}

// choose selects an option of the select element with the given ID.
func (b *browser) choose(id, value string) {
	b.t.Helper()
	b.eval(fmt.Sprintf(`Object.assign(document.getElementById(%q), {value: %q}).dispatchEvent(new Event("change"))`, id, value))
}

// await waits until a JavaScript expression is true, and fails the test on a timeout.
func (b *browser) await(expression string) {
	b.t.Helper()
	if got := b.eval(fmt.Sprintf(`new Promise((done) => {
		const end = Date.now() + %d, look = () => (%s) ? done("yes") : Date.now() > end ? done(document.body.innerText) : setTimeout(look, 20);
		look();
	})`, (browserTimeout / 2).Milliseconds(), expression)); got != "yes" {
		b.checkNoPageErrors()
		b.t.Fatalf("timed out waiting for: %s\n%s", expression, got)
	}
}

// pressKeys presses and releases each key in turn. A key is a name such as "Enter", or a character.
func (b *browser) pressKeys(keys ...string) {
	b.t.Helper()
	codes := map[string]int{"Enter": 13, "Escape": 27, "ArrowLeft": 37, "ArrowUp": 38, "ArrowRight": 39, "ArrowDown": 40, "Tab": 9}
	for _, key := range keys {
		down := map[string]any{"type": "keyDown", "key": key, "windowsVirtualKeyCode": codes[key], "code": key}
		if codes[key] == 0 {
			down["text"] = key
		} else if key == "Enter" {
			down["text"] = "\r"
		}
		b.call("Input.dispatchKeyEvent", down, nil)
		b.call("Input.dispatchKeyEvent", map[string]any{"type": "keyUp", "key": key, "windowsVirtualKeyCode": codes[key]}, nil)
	}
}

// setColorScheme emulates the system's preferred color scheme, "dark" or "light".
func (b *browser) setColorScheme(scheme string) {
	b.t.Helper()
	b.call("Emulation.setEmulatedMedia", map[string]any{"features": []map[string]string{{"name": "prefers-color-scheme", "value": scheme}}}, nil)
}

// screenshot returns a screenshot of the page as a PNG.
func (b *browser) screenshot() []byte {
	b.t.Helper()
	var shot struct{ Data string }
	b.call("Page.captureScreenshot", map[string]any{"format": "png", "optimizeForSpeed": false}, &shot)
	png, err := base64.StdEncoding.DecodeString(shot.Data)
	if err != nil {
		b.t.Fatal(err)
	}
	return png
}

// checkNoPageErrors fails the test for each page error recorded so far.
func (b *browser) checkNoPageErrors() {
	b.t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, text := range b.pageErrors {
		b.t.Error(text)
	}
}

// Package chromium controls a headless Chromium, for tests of the web UI. The module e2e does not depend on this
// one, so it has a symbolic link to this file, which may therefore import only the standard library.
package chromium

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

// Browser is a headless Chromium, controlled with the DevTools protocol over two pipes. Each message ends with a zero
// byte.
type Browser struct {
	T           *testing.T // the test that fails; a subtest replaces it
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

// Start starts Chromium with a blank page. It can reach only 127.0.0.1.
func Start(t *testing.T) *Browser {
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
	b := &Browser{T: t, commandPipe: toBrowser, pendingReplies: map[int]chan devToolsMessage{}}
	read := make(chan struct{})
	go func() {
		defer close(read)
		b.readMessages(fromBrowser)
	}()
	t.Cleanup(func() {
		b.Call("Browser.close", nil, nil)
		_ = cmd.Wait()
		<-read
		_ = toBrowser.Close()
	})
	var target struct{ TargetID, SessionID string }
	b.Call("Target.createTarget", map[string]any{"url": "about:blank"}, &target)
	b.Call("Target.attachToTarget", map[string]any{"targetId": target.TargetID, "flatten": true}, &target)
	b.session = target.SessionID
	for _, domain := range []string{"Page", "Runtime", "Log", "Network"} {
		b.Call(domain+".enable", nil, nil)
	}
	return b
}

func (b *Browser) readMessages(from io.Reader) {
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

func (b *Browser) addPageError(format string, args ...any) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pageErrors = append(b.pageErrors, fmt.Sprintf(format, args...))
}

// checkEvent records an event as a page error if it is an exception, a console error or an external request.
func (b *Browser) checkEvent(m devToolsMessage) {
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

// Call sends a DevTools command and decodes its result. It fails the test on an error.
func (b *Browser) Call(method string, params, result any) {
	b.T.Helper()
	text, err := json.Marshal(params)
	if err != nil {
		b.T.Fatal(err)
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
		b.T.Fatalf("%s: %v", method, err)
	}
	select {
	case m = <-response:
	case <-time.After(browserTimeout):
		b.T.Fatalf("%s: timed out after %s", method, browserTimeout)
	}
	if m.Error != nil {
		b.T.Fatalf("%s: %s", method, m.Error.Message)
	}
	if result != nil {
		if err := json.Unmarshal(m.Result, result); err != nil {
			b.T.Fatalf("%s: %v", method, err)
		}
	}
}

// Eval evaluates a JavaScript expression in the page, awaits it if it is a promise, and returns its value as text.
func (b *Browser) Eval(expression string) string {
	b.T.Helper()
	var out struct {
		Result           struct{ Value any }
		ExceptionDetails *struct{ Exception struct{ Description string } }
	}
	b.Call("Runtime.evaluate", map[string]any{"expression": expression, "awaitPromise": true, "returnByValue": true}, &out)
	if out.ExceptionDetails != nil {
		b.T.Fatalf("%s: %s", expression, out.ExceptionDetails.Exception.Description)
	}
	return fmt.Sprint(out.Result.Value)
}

// Expect fails the test unless a JavaScript expression has the wanted value.
func (b *Browser) Expect(what, expression, want string) {
	b.T.Helper()
	if got := b.Eval(expression); got != want {
		b.T.Errorf("%s: got %s, want %s", what, got, want)
	}
}

// Resize sets the size of the window.
func (b *Browser) Resize(width, height int) {
	b.T.Helper()
	b.Call("Emulation.setDeviceMetricsOverride", map[string]any{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false}, nil)
}

// Choose selects an option of the select element with the given ID, and waits for the result.
func (b *Browser) Choose(id, value string) {
	b.T.Helper()
	b.Eval(fmt.Sprintf(`Object.assign(document.getElementById(%q), {value: %q}).dispatchEvent(new Event("change"))`, id, value))
	b.awaitView()
}

// Filter replaces the text of the page's filter.
func (b *Browser) Filter(text string) {
	b.T.Helper()
	b.Eval(fmt.Sprintf(`Object.assign(document.getElementById("filter"), {value: %q}).dispatchEvent(new Event("input"))`, text))
	b.awaitView()
}

// awaitView waits until the page shows the selected scope and filter.
func (b *Browser) awaitView() {
	b.T.Helper()
	b.Await(`document.querySelector("main").ariaBusy !== "true" && !/Looking up|Reading the history/.test(document.body.textContent)`)
}

// Await waits until a JavaScript expression is true, and fails the test on a timeout.
func (b *Browser) Await(expression string) {
	b.T.Helper()
	if got := b.Eval(fmt.Sprintf(`new Promise((done) => {
		const end = Date.now() + %d, look = () => (%s) ? done("yes") : Date.now() > end ? done(document.body.innerText) : setTimeout(look, 20);
		look();
	})`, (browserTimeout / 2).Milliseconds(), expression)); got != "yes" {
		b.CheckNoPageErrors()
		b.T.Fatalf("timed out waiting for: %s\n%s", expression, got)
	}
}

// PressKeys presses and releases each key in turn. A key is a name such as "Enter", or a character.
func (b *Browser) PressKeys(keys ...string) {
	b.T.Helper()
	codes := map[string]int{"Enter": 13, "Escape": 27, "ArrowLeft": 37, "ArrowUp": 38, "ArrowRight": 39, "ArrowDown": 40, "Tab": 9}
	for _, key := range keys {
		down := map[string]any{"type": "keyDown", "key": key, "windowsVirtualKeyCode": codes[key], "code": key}
		if codes[key] == 0 {
			down["text"] = key
		} else if key == "Enter" {
			down["text"] = "\r"
		}
		b.Call("Input.dispatchKeyEvent", down, nil)
		b.Call("Input.dispatchKeyEvent", map[string]any{"type": "keyUp", "key": key, "windowsVirtualKeyCode": codes[key]}, nil)
	}
}

// SetColorScheme emulates the system's preferred color scheme, "dark" or "light".
func (b *Browser) SetColorScheme(scheme string) {
	b.T.Helper()
	b.Call("Emulation.setEmulatedMedia", map[string]any{"features": []map[string]string{{"name": "prefers-color-scheme", "value": scheme}}}, nil)
}

// Screenshot returns a screenshot of the page as a PNG.
func (b *Browser) Screenshot() []byte {
	b.T.Helper()
	var shot struct{ Data string }
	b.Call("Page.captureScreenshot", map[string]any{"format": "png", "optimizeForSpeed": false}, &shot)
	png, err := base64.StdEncoding.DecodeString(shot.Data)
	if err != nil {
		b.T.Fatal(err)
	}
	return png
}

// CheckNoPageErrors fails the test for each page error recorded so far.
func (b *Browser) CheckNoPageErrors() {
	b.T.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, text := range b.pageErrors {
		b.T.Error(text)
	}
}

// ForgetPageErrors discards the page errors recorded so far.
func (b *Browser) ForgetPageErrors() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pageErrors = nil
}

// Package chromium drives a headless Chromium in tests, with real mouse and keyboard events.
package chromium

import (
	"bufio"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"lunar/appliance/test/lab/labtest"
)

// Browser is a headless Chromium, driven by the DevTools protocol over a pipe. Messages are JSON,
// each followed by a zero byte.
type Browser struct {
	t   *testing.T
	cmd *exec.Cmd
	out *os.File

	mu      sync.Mutex // guards what follows
	id      int
	waiting map[int]chan devToolsReply
	tabs    map[string]*Tab
	ended   error
}

type devToolsReply struct {
	Result json.RawMessage
	Error  *struct{ Message string }
}

// callLimit bounds one reply of the browser, and PageLimit the wait for a page's content. The first of each
// includes Chromium's start, which takes more than a minute on a starved machine.
const (
	callLimit = 2 * time.Minute
	PageLimit = 3 * time.Minute
)

// ProxyName is a name of 127.0.0.1 that the browser does not take for a local one.
const ProxyName = "storage.example"

// Start starts a browser that ends with the test. flags are added to its command line.
func Start(t *testing.T, flags ...string) *Browser {
	t.Helper()
	dir, err := os.MkdirTemp("", "chromium")
	labtest.Check(t, err)
	toIn, to, err := os.Pipe()
	labtest.Check(t, err)
	from, fromOut, err := os.Pipe()
	labtest.Check(t, err)
	b := &Browser{t: t, out: to, waiting: map[int]chan devToolsReply{}, tabs: map[string]*Tab{}}
	b.cmd = exec.Command("chromium", "--headless=new",
		"--remote-debugging-pipe", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run",
		"--disable-quic", "--disable-background-networking", "--disable-component-update",
		"--disable-sync", "--no-proxy-server",
		"--host-resolver-rules=MAP "+ProxyName+" 127.0.0.1, MAP *.com ~NOTFOUND",
		"--hide-scrollbars", "--force-color-profile=srgb",
		"--lang=en-GB", "--user-data-dir="+dir, "about:blank")
	b.cmd.Args = append(b.cmd.Args, flags...)
	if os.Geteuid() == 0 { // Chromium does not start as root otherwise
		b.cmd.Args = append(b.cmd.Args, "--no-sandbox")
	}
	b.cmd.Env = append(os.Environ(), "HOME="+dir, "TMPDIR="+dir, "TZ=UTC")
	b.cmd.ExtraFiles = []*os.File{toIn, fromOut}
	b.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	labtest.Check(t, b.cmd.Start())
	labtest.Check(t, errors.Join(toIn.Close(), fromOut.Close()))
	var reading sync.WaitGroup
	reading.Go(func() { b.read(from) })
	t.Cleanup(func() {
		_ = syscall.Kill(-b.cmd.Process.Pid, syscall.SIGKILL)
		_ = b.cmd.Wait()
		_ = to.Close()
		reading.Wait()
		_ = from.Close()
		_ = os.RemoveAll(dir)
	})
	return b
}

// read dispatches messages until the browser exits.
func (b *Browser) read(from *os.File) {
	r := bufio.NewReader(from)
	for {
		text, err := r.ReadBytes(0)
		if err != nil {
			b.end(err)
			return
		}
		var m struct {
			ID        int
			Method    string
			SessionID string
			Params    json.RawMessage
			devToolsReply
		}
		if err := json.Unmarshal(text[:len(text)-1], &m); err != nil {
			b.end(err)
			return
		}
		b.mu.Lock()
		answer, tab := b.waiting[m.ID], b.tabs[m.SessionID]
		delete(b.waiting, m.ID)
		b.mu.Unlock()
		switch {
		case answer != nil:
			answer <- m.devToolsReply
		case tab != nil:
			tab.handleEvent(m.Method, m.Params)
		}
	}
}

func (b *Browser) end(err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.ended = err
	for id, w := range b.waiting {
		w <- devToolsReply{Error: &struct{ Message string }{err.Error()}}
		delete(b.waiting, id)
	}
}

// Call sends a command and decodes its result into out, unless that is nil.
func (b *Browser) Call(session, method string, params, out any) error {
	answer := make(chan devToolsReply, 1)
	b.mu.Lock()
	b.id++
	m := map[string]any{"id": b.id, "method": method, "params": params}
	if session != "" {
		m["sessionId"] = session
	}
	text, err := json.Marshal(m)
	if err == nil && b.ended == nil {
		b.waiting[b.id] = answer
		_, err = b.out.Write(append(text, 0))
	}
	err = errors.Join(err, b.ended)
	b.mu.Unlock()
	if err != nil {
		return fmt.Errorf("%s: %w", method, err)
	}
	select {
	case r := <-answer:
		if r.Error != nil {
			return fmt.Errorf("%s: %s", method, r.Error.Message)
		}
		if out == nil {
			return nil
		}
		return json.Unmarshal(r.Result, out)
	case <-time.After(callLimit):
		return fmt.Errorf("%s: no answer within %v", method, callLimit)
	}
}

// Tab is an open page.
type Tab struct {
	*Browser
	Session string

	mu       sync.Mutex // guards what follows
	problems []string   // exceptions and errors from the JavaScript console
	mocked   []byte     // answers the requests that Fetch.enable names

	reloading atomic.Bool
}

// NewTab opens an empty tab.
func (b *Browser) NewTab() *Tab {
	b.t.Helper()
	var target struct{ TargetID string }
	labtest.Check(b.t, b.Call("", "Target.createTarget", map[string]any{"url": "about:blank"}, &target))
	var attached struct{ SessionID string }
	labtest.Check(b.t,
		b.Call("", "Target.attachToTarget", map[string]any{"targetId": target.TargetID, "flatten": true}, &attached))
	p := &Tab{Browser: b, Session: attached.SessionID}
	b.mu.Lock()
	b.tabs[p.Session] = p
	b.mu.Unlock()
	for _, domain := range []string{"Page", "Runtime", "Log", "Network"} {
		p.Do(domain+".enable", map[string]any{})
	}
	return p
}

// handleEvent processes a message that is not a reply.
func (p *Tab) handleEvent(method string, params json.RawMessage) {
	var e struct {
		ExceptionDetails struct {
			Text      string
			Exception struct{ Description string }
		}
		Entry     struct{ Level, Text, Source, URL string }
		RequestID string
	}
	_ = json.Unmarshal(params, &e)
	switch method {
	case "Runtime.exceptionThrown":
		p.recordProblem(e.ExceptionDetails.Text + " " + e.ExceptionDetails.Exception.Description)
	case "Log.entryAdded":
		if strings.HasSuffix(e.Entry.URL, ".js") && e.Entry.Source == "network" {
			p.t.Log(e.Entry.URL, e.Entry.Text)
			// Chromium drops its requests when an interface of the test gets an address, and the page stays empty.
			if strings.Contains(e.Entry.Text, "ERR_NETWORK_CHANGED") && !p.reloading.Swap(true) {
				go func() { _ = p.Call(p.Session, "Page.reload", map[string]any{}, nil) }()
			}
		}
		if e.Entry.Level == "error" && e.Entry.Source != "network" { // nodes may be down on purpose
			p.recordProblem(e.Entry.Source + ": " + e.Entry.Text + " " + e.Entry.URL)
		}
	case "Page.frameNavigated":
		p.reloading.Store(false)
	case "Fetch.requestPaused":
		go p.answer(e.RequestID)
	}
}

func (p *Tab) recordProblem(text string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.problems = append(p.problems, text)
}

func (p *Tab) answer(request string) {
	p.mu.Lock()
	body := base64.StdEncoding.EncodeToString(p.mocked)
	p.mu.Unlock()
	_ = p.Call(p.Session, "Fetch.fulfillRequest",
		map[string]any{"requestId": request, "responseCode": 200, "body": body,
			"responseHeaders": []map[string]string{{"name": "Content-Type", "value": "application/json"}}}, nil)
}

// Mock sets the JSON that answers the requests which Fetch.enable names.
func (p *Tab) Mock(body []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mocked = body
}

// Do sends a command that must succeed.
func (p *Tab) Do(method string, params any) {
	p.t.Helper()
	labtest.Check(p.t, p.Call(p.Session, method, params, nil))
}

// Eval runs an expression in the page.
func (p *Tab) Eval(expression string, out any) error {
	var r struct {
		Result           struct{ Value json.RawMessage }
		ExceptionDetails *struct {
			Exception struct{ Description string }
		}
	}
	err := p.Call(p.Session, "Runtime.evaluate", map[string]any{
		"expression": expression, "returnByValue": true, "awaitPromise": true,
	}, &r)
	switch {
	case err != nil:
		return err
	case r.ExceptionDetails != nil:
		return errors.New(r.ExceptionDetails.Exception.Description)
	case out == nil:
		return nil
	}
	return json.Unmarshal(r.Result.Value, out)
}

// WaitFor waits until an expression, or the promise that it returns, is true.
func (p *Tab) WaitFor(what, expression string) {
	p.t.Helper()
	end := time.Now().Add(PageLimit)
	for {
		var ok bool
		err := p.Eval("Promise.resolve("+expression+").then(Boolean)", &ok)
		if ok {
			return
		}
		if time.Now().After(end) {
			var text string
			_ = p.Eval("document.body.innerText", &text)
			p.t.Fatalf("the page does not show %s within %v: %v\n%s\n%s",
				what, PageLimit, err, text, strings.Join(p.problems, "\n"))
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// HasText returns an expression that is true if the page shows text.
func HasText(text string) string { return fmt.Sprintf("document.body.innerText.includes(%q)", text) }

// Button returns an expression that finds the clickable element with the given text.
func Button(text string) string {
	return fmt.Sprintf("[...(document.querySelector('dialog:last-of-type') || document).querySelectorAll('button, a')]"+
		".find((b) => b.innerText.trim() === %q && !b.disabled)", text)
}

// clickTargetScript is a JavaScript function that returns an element's centre, and suppresses the
// next click unless it hits that element.
const clickTargetScript = `((find) => {
	find().scrollIntoView({block: 'nearest'});
	window.hit = false;
	window.aiming?.abort();
	window.aiming = new AbortController();
	addEventListener('click', (e) => {
		window.hit = Boolean(find()?.contains(e.target));
		if (!hit) { e.stopPropagation(); e.preventDefault(); }
	}, {capture: true, once: true, signal: aiming.signal});
	const r = find().getBoundingClientRect();
	return {X: r.x + r.width / 2, Y: r.y + r.height / 2};
})`

// Click presses the mouse on an element, again if the page has moved it in between.
func (p *Tab) Click(element string) {
	p.t.Helper()
	for end := time.Now().Add(PageLimit); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		p.WaitFor(element, element)
		var at struct{ X, Y float64 }
		if p.Eval(clickTargetScript+"(() => "+element+")", &at) != nil {
			continue
		}
		for _, kind := range []string{"mousePressed", "mouseReleased"} {
			p.Do("Input.dispatchMouseEvent", map[string]any{
				"type": kind, "x": at.X, "y": at.Y, "button": "left", "clickCount": 1,
			})
		}
		var hit bool
		if labtest.Check(p.t, p.Eval("window.hit", &hit)); hit {
			return
		}
	}
	p.t.Fatalf("the mouse does not reach %s", element)
}

// TypeInto types into the field of that name.
func (p *Tab) TypeInto(name, text string) {
	p.t.Helper()
	p.WaitFor("a field "+name, fmt.Sprintf("document.querySelector('[name=%q]')", name))
	labtest.Check(p.t, p.Eval(fmt.Sprintf(
		"(() => { const e = document.querySelector('[name=%q]'); e.focus(); e.select?.(); })()",
		name), nil))
	p.Do("Input.insertText", map[string]any{"text": text})
}

var keyCodes = map[string]int{"Enter": 13, "Escape": 27, "Tab": 9, "ArrowDown": 40, "End": 35}

// Press presses keys one after the other.
func (p *Tab) Press(keys ...string) {
	p.t.Helper()
	for _, k := range keys {
		m := map[string]any{"key": k, "windowsVirtualKeyCode": keyCodes[k]}
		if len(k) == 1 {
			m["text"] = k
		}
		if k == "Enter" {
			m["text"] = "\r"
		}
		for _, kind := range []string{"keyDown", "keyUp"} {
			m["type"] = kind
			p.Do("Input.dispatchKeyEvent", m)
		}
	}
}

// CheckNoErrors fails the test if the page had errors.
func (p *Tab) CheckNoErrors() {
	p.t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, e := range p.problems {
		p.t.Errorf("the page: %s", e)
	}
	p.problems = nil
}

// Choose selects a value in the field of that name.
func (p *Tab) Choose(name, value string) {
	p.t.Helper()
	p.WaitFor("a field "+name, fmt.Sprintf("((e) => (e.value = %q, e.value === %[1]q && "+
		"['input', 'change'].every((kind) => e.dispatchEvent(new Event(kind, {bubbles: true})))))"+
		"(document.querySelector('[name=%q]'))", value, name))
}

// TrustCertificate waits for the browser's certificate warning, and proceeds as a user does.
func (p *Tab) TrustCertificate() {
	p.t.Helper()
	p.WaitFor("a certificate warning", "document.querySelector('#proceed-link') && document.readyState === 'complete'")
	labtest.Check(p.t, p.Eval("setTimeout(() => document.querySelector('#proceed-link').click())", nil))
}

package web

import (
	"os"
	"path/filepath"
	"testing"

	"lunar/appliance/test/lab/chromium"
	"lunar/appliance/test/lab/labtest"
)

const (
	pageLimit = chromium.PageLimit
	proxyName = chromium.ProxyName
)

var (
	hasText = chromium.HasText
	button  = chromium.Button
)

// browser is the Chromium of one test.
type browser struct {
	t       *testing.T
	process *chromium.Browser
}

func startBrowser(t *testing.T) *browser {
	t.Helper()
	return &browser{t, chromium.Start(t, "--ignore-certificate-errors")}
}

// browserTab is an open page of the console.
type browserTab struct {
	*browser
	*chromium.Tab
	width int
}

func (b *browser) open(url string) *browserTab {
	b.t.Helper()
	p := &browserTab{browser: b, Tab: b.process.NewTab()}
	p.screen(desktop, "light")
	p.do("Page.navigate", map[string]any{"url": url})
	return p
}

func (p *browserTab) eval(expression string, out any) error { return p.Eval(expression, out) }
func (p *browserTab) call(session, method string, params, out any) error {
	return p.Call(session, method, params, out)
}
func (p *browserTab) do(method string, params any)    { p.t.Helper(); p.Do(method, params) }
func (p *browserTab) waitFor(what, expression string) { p.t.Helper(); p.WaitFor(what, expression) }
func (p *browserTab) click(element string)            { p.t.Helper(); p.Click(element) }
func (p *browserTab) typeInto(name, text string)      { p.t.Helper(); p.TypeInto(name, text) }
func (p *browserTab) choose(name, value string)       { p.t.Helper(); p.Choose(name, value) }
func (p *browserTab) press(keys ...string)            { p.t.Helper(); p.Press(keys...) }
func (p *browserTab) checkNoErrors()                  { p.t.Helper(); p.CheckNoErrors() }

// bringToFront makes the tab visible. Hidden tabs pause.
func (p *browserTab) bringToFront() {
	p.t.Helper()
	p.do("Page.bringToFront", map[string]any{})
}

type screenSize struct {
	name          string
	width, height int
	phone         bool
}

var (
	desktop = screenSize{"desktop", 1440, 900, false}
	phone   = screenSize{"phone", 390, 844, true}
)

func (p *browserTab) screen(s screenSize, scheme string) {
	p.t.Helper()
	p.width = s.width
	p.do("Emulation.setDeviceMetricsOverride", map[string]any{"width": s.width, "height": s.height,
		"deviceScaleFactor": 1, "mobile": s.phone})
	p.do("Emulation.setTouchEmulationEnabled", map[string]any{"enabled": s.phone})
	p.do("Emulation.setEmulatedMedia", map[string]any{"features": []map[string]string{
		{"name": "prefers-color-scheme", "value": scheme}, {"name": "prefers-reduced-motion", "value": "reduce"},
	}})
}

// screenshot takes a picture into the folder LUNAR_SHOTS, unless that is empty.
func (p *browserTab) screenshot(name string) {
	p.t.Helper()
	labtest.Check(p.t, p.eval("document.querySelector('dialog') || document.activeElement.blur()", nil))
	p.do("Input.dispatchMouseEvent", map[string]any{"type": "mouseMoved", "x": 0, "y": 0})
	var shot struct{ Data []byte }
	labtest.Check(p.t, p.call(p.Session, "Page.captureScreenshot", map[string]any{"format": "png", "optimizeForSpeed": true}, &shot))
	if dir := os.Getenv("LUNAR_SHOTS"); dir != "" {
		labtest.Check(p.t, os.MkdirAll(dir, 0o755))
		small, err := shrink(shot.Data)
		labtest.Check(p.t, err)
		labtest.Check(p.t, os.WriteFile(filepath.Join(dir, name+".png"), small, 0o644))
	}
}

func (p *browserTab) checkWidth(what string) {
	p.t.Helper()
	var over int
	labtest.Check(p.t, p.eval("document.documentElement.scrollWidth", &over))
	if over -= p.width; over > 0 {
		p.t.Errorf("%s is %d pixels wider than its window", what, over)
	}
}

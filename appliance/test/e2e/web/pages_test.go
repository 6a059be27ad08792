package web

import (
	"fmt"

	"lunar/appliance/test/lab/labtest"
)

// pages lists the console's pages, each with the sign that it has loaded.
var pages = []struct{ path, shows string }{
	{"overview", "Used"}, {"map", "Paths to volumes"}, {"volumes", "Content or use"},
	{"images", "web.img"}, {"targets", "1 target"}, {"live", "Busiest initiators"},
	{"events", "events, following"}, {"settings", "web.address"}, {"help", "Glossary"},
	{"alerts", "New channel"}, {"tokens", "Fingerprint"}, {"audit", "entries, following"}, {"api", "/v1/images"},
	{"snapshots", "From deleted images"}, {"protection", "Last backup"}, {"replication", "No site is paired"},
	{"history", "Click a peak"}, {"tasks", " task"},
}

// pointsDrawn is an expression: the samples in the first chart's first series.
const pointsDrawn = "[...document.querySelector('.chart').querySelectorAll('.line.s1')].flatMap((l) => l.getAttribute('d').split('L')).length"

// forbiddenTexts is an expression that finds text that no page may show.
const forbiddenTexts = `document.body.innerText.match(/.*(\x60|\bundefined\b|\bNaN\b|\[object |IncompatibleVolumeFilter|UserRequest|` +
	`\b1 (sessions|initiators|images|LUNs|targets|warnings|events)).*/g)`

func field(name string) string { return fmt.Sprintf("document.querySelector('[name=%q]')", name) }

func row(text string) string {
	return fmt.Sprintf("[...document.querySelectorAll('.row')].find((r) => r.innerText.includes(%q))", text)
}

func (p *browserTab) navigate(path string) {
	p.t.Helper()
	labtest.Check(p.t, p.eval(fmt.Sprintf("location.hash = '#/%s'; new Promise((done) => setTimeout(done))", path), nil))
}

func (p *browserTab) awaitText(text string) {
	p.t.Helper()
	p.waitFor(text, hasText(text))
}

// clickButtons clicks buttons, one after the other.
func (p *browserTab) clickButtons(texts ...string) {
	p.t.Helper()
	for _, text := range texts {
		p.click(button(text))
	}
}

// attach picks a file in the form that is open.
func (p *browserTab) attach(paths ...string) {
	p.t.Helper()
	p.waitFor("a field for a file", field("file"))
	var input struct{ Result struct{ ObjectID string } }
	labtest.Check(p.t, p.call(p.Session, "Runtime.evaluate", map[string]any{"expression": field("file")}, &input))
	p.do("DOM.setFileInputFiles", map[string]any{"objectId": input.Result.ObjectID, "files": paths})
}

func (p *browserTab) signIn(user, password string) {
	p.t.Helper()
	p.typeInto("user", user)
	p.typeInto("password", password)
	p.press("Enter")
	p.waitFor("the console", "document.querySelector('nav')")
}

// confirmIdentity answers the dialog that an action opens if it needs the password again.
func (p *browserTab) confirmIdentity(password string) {
	p.t.Helper()
	p.typeInto("session-password", password)
	p.clickButtons("Confirm")
	p.waitFor("the confirmation", "!"+hasText("Confirm your identity"))
}

// confirmIdentityIfAsked is confirmIdentity for a form that may be submitted while an earlier confirmation lasts.
func (p *browserTab) confirmIdentityIfAsked(password string) {
	p.t.Helper()
	asks := hasText("Confirm your identity")
	p.waitFor("the question or the form's end", asks+" || !document.querySelector('dialog form')")
	var asked bool
	labtest.Check(p.t, p.eval(asks, &asked))
	if asked {
		p.confirmIdentity(password)
	}
}

// screenshotPages takes screenshots of every page.
func (p *browserTab) screenshotPages(phase string) {
	p.t.Helper()
	for _, page := range pages {
		p.navigate(page.path)
		p.awaitText(page.shows)
		p.waitFor("its content", "!"+hasText("Reading …")+" && !document.querySelector('.legend:empty')")
		p.screenshotVariants(page.path + "-" + phase)
	}
}

// screenshotVariants checks the page and captures it at both screen sizes, dark and light.
func (p *browserTab) screenshotVariants(name string) {
	p.t.Helper()
	var found []string
	labtest.Check(p.t, p.eval("document.querySelector('.toasts')?.replaceChildren(); "+forbiddenTexts, &found))
	if len(found) > 0 {
		p.t.Errorf("%s shows %q", name, found)
	}
	for _, s := range []screenSize{phone, desktop} {
		for _, scheme := range []string{"dark", "light"} {
			p.screen(s, scheme)
			p.screenshot(name + "-" + s.name + "-" + scheme)
		}
		p.checkWidth(name + " on the " + s.name)
	}
}

package schedule

import (
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

// pacedNode owns a schedule, and notes each run as r for regular or x for extra.
type pacedNode struct {
	s    records.Schedule
	c    *calendar
	n    nodeState
	runs string
}

func newPacedNode(when, keep string) *pacedNode {
	start := utc("2026-01-01T00:00")
	p := &pacedNode{s: records.Schedule{Task: api.TaskSnapshot, Keep: keep, Cursor: start}}
	p.c = must(parseCalendar(when, "UTC"))
	p.n = nodeState{now: start, uptime: uptime{boot: "first"}}
	p.settle()
	return p
}

func (p *pacedNode) settle() {
	for {
		s := p.s
		p.n.result = &attemptResult{run: s.Current.Number, result: api.RunOK}
		action := advance(&s, p.c, &p.n)
		if action == stepNone {
			return
		}
		if p.s = s; action == stepStart {
			p.runs += map[bool]string{false: "r", true: "x"}[s.Current.Extra]
		}
	}
}

func (p *pacedNode) wait(d time.Duration) {
	for range d / simTick {
		p.n.uptime.since += simTick
		p.step(simTick)
	}
}

func (p *pacedNode) step(d time.Duration) {
	p.n.now = p.n.now.Add(d)
	p.settle()
}

func (p *pacedNode) reboot(outage time.Duration) {
	p.n.uptime = uptime{boot: p.n.uptime.boot + "+"}
	p.step(outage)
}

func (p *pacedNode) runByHand() {
	p.s.Requested = true
	p.settle()
}

func TestOnlyElapsedTimeMakesRegularRuns(t *testing.T) {
	for name, c := range map[string]struct {
		act  func(*pacedNode)
		want string
	}{
		"time passes":       {func(p *pacedNode) { p.wait(3 * day) }, "rrr"},
		"manual runs":       {func(p *pacedNode) { p.runByHand(); p.runByHand(); p.wait(day) }, "xxr"},
		"steps forward":     {func(p *pacedNode) { p.step(day); p.step(day); p.wait(2 * day) }, "xxxr"},
		"steps and reboots": {func(p *pacedNode) { p.reboot(day); p.reboot(day); p.reboot(day) }, "xxx"},
		"back and forward":  {func(p *pacedNode) { p.step(-day); p.step(day); p.wait(day) }, "xr"},
		"a corrected step":  {func(p *pacedNode) { p.step(400 * day); p.step(-400 * day); p.wait(day) }, "xr"},
		"a short reboot":    {func(p *pacedNode) { p.wait(day / 2); p.reboot(time.Hour); p.wait(day / 2) }, "r"},
		"a long outage":     {func(p *pacedNode) { p.reboot(90 * day); p.wait(8 * day) }, "xxxxxxxrr"},
		"root resumes":      {func(p *pacedNode) { p.reboot(90 * day); resumeExpiry(&p.s.Pace); p.wait(day) }, "xr"},
	} {
		p := newPacedNode("daily", "7 daily, 4 weekly")
		p.wait(day)
		if c.act(p); p.runs != "r"+c.want {
			t.Errorf("%s: the runs are %s, want r%s", name, p.runs, c.want)
		}
	}
}

// A node that is switched off whenever its run is due must still expire copies.
func TestNightlyOutagesDoNotEndExpiry(t *testing.T) {
	p := newPacedNode("02:30", "7 daily")
	for range 30 {
		p.reboot(16 * time.Hour)
		p.wait(8 * time.Hour)
	}
	if n := strings.Count(p.runs, "r"); n < 9 || n > 10 {
		t.Errorf("the runs of 10 measured days are %s", p.runs)
	}
}

func TestLongSuspensionIsShown(t *testing.T) {
	p := newPacedNode("daily", "4 weekly")
	if p.reboot(time.Hour); paceWarnings(&p.s, p.c) != nil {
		t.Error("a short outage is reported")
	}
	if p.reboot(47 * time.Hour); !strings.Contains(strings.Join(paceWarnings(&p.s, p.c), ""), "about 48 hours") {
		t.Errorf("%q", paceWarnings(&p.s, p.c))
	}
}

func TestLimitOfManualRuns(t *testing.T) {
	p := newPacedNode("daily", "3")
	for range maxManualRuns {
		if err := checkManualRun(&p.s); err != nil {
			t.Fatal(err)
		}
		p.runByHand()
	}
	if err := checkManualRun(&p.s); api.CodeOf(err) != api.Refused {
		t.Errorf("beyond the limit: %v", err)
	}
	if p.wait(day); checkManualRun(&p.s) != nil {
		t.Error("a scheduled run does not allow manual runs again")
	}
}

func TestDefaultKeepFollowsTheInterval(t *testing.T) {
	for when, want := range map[string]string{
		"every 15m": "12 last, 24 hourly, 7 daily, 4 weekly", "hourly": "24 hourly, 7 daily, 4 weekly",
		"0 9,17 * * 1-5": "24 hourly, 7 daily, 4 weekly", "02:30": "7 daily, 4 weekly",
		"mon-fri 22:00": "7 daily, 4 weekly", "sun 04:00": "8 weekly", "monthly": "12 monthly",
		"0 0 29 2 *": "12 monthly",
	} {
		s := &records.Schedule{Task: api.TaskBackup, When: when, Zone: "Europe/Berlin"}
		if s.Keep = defaultKeep(s); s.Keep != want || coarseKeepWarnings(s) != nil {
			t.Errorf("%s: %q, %q; want %q", when, s.Keep, coarseKeepWarnings(s), want)
		}
	}
	if coarseKeepWarnings(&records.Schedule{When: "hourly", Zone: "UTC", Keep: "7 daily, 4 weekly"}) == nil {
		t.Error("no warning for an hourly schedule without hourly history")
	}
}

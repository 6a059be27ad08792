package netconfig

import (
	"strings"
	"testing"
	"time"
)

func TestFaults(t *testing.T) {
	for name, c := range map[string]struct {
		end                    func(m *model, id string)
		rolledBack, notApplied string
	}{
		"confirmed": {end: func(m *model, id string) { must(m.t, m.confirm(id)) }},
		"canceled":  {end: func(m *model, id string) { must(m.t, m.cancel(id)) }},
		"reset on the screen": {end: func(m *model, _ string) {
			_, err := m.Configure(BootSettings{}, Reset{Network: true})
			must(m.t, err)
		}},
		"expired":   {end: func(m *model, _ string) { m.wait(time.Minute) }, rolledBack: "not confirmed within"},
		"restarted": {end: func(m *model, _ string) { m.boot(BootSettings{}) }, rolledBack: "machine restarted"},
		"changed again": {end: func(m *model, _ string) {
			m.wait(time.Minute)
			m.establish(interfaces(m.t, allJSON))
		}},
		"damaged file": {notApplied: "unreadable", end: func(m *model, _ string) {
			must(m.t, m.write(m.savedPath(), []byte("# {")))
			m.boot(BootSettings{})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			m := newModel(t).establish(interfaces(t, cardJSON))
			id, err := m.try(interfaces(t, allJSON))
			must(t, err)
			m.wait(time.Second)
			c.end(m, id)
			faults, err := m.faults(true)
			must(t, err)
			reason := ""
			if faults.RolledBack != nil {
				reason = faults.RolledBack.Reason
			}
			for _, pair := range [][2]string{{reason, c.rolledBack}, {faults.NotApplied, c.notApplied}} {
				if got, want := pair[0], pair[1]; (got == "") != (want == "") || !strings.Contains(got, want) {
					t.Errorf("the fault is %q, want %q", got, want)
				}
			}
			if faults, err := m.faults(false); faults != (Faults{}) || err != nil {
				t.Errorf("a package installation reports %+v, %v", faults, err)
			}
		})
	}
}

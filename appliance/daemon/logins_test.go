package daemon

import (
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/node/export"
	"lunar/internal/eventually"
)

// The operation log names a refused initiator and the command that would admit it.
func TestRefusedLoginIsLogged(t *testing.T) {
	b := newTestNode(t)
	c, ctx := b.start(), t.Context()
	b.exportImage(b.disk())
	must(t, c.Allow(ctx, iqn, "iqn.2026-01.io.lunar:other"))
	for range 3 {
		if qemuIO(t, b.portal(), "", "read 0 4k") == nil {
			t.Fatal("an initiator that is not on the list was let in")
		}
	}
	eventually.True(t, "the event", func() bool { return len(logged(t, c, "login.refused")) > 0 })
	found := logged(t, c, "login.refused")
	if len(found) != 1 || found[0].Target != iqn || !strings.Contains(found[0].Text, "lunarctl target allow "+iqn+" iqn.") {
		t.Errorf("%+v", found)
	}
}

// The operation log names the user behind each change, and none for automatic events.
func TestAuthors(t *testing.T) {
	b := newTestNode(t)
	c := b.start()
	b.exportImage(b.disk())
	made := logged(t, c, "target.create")
	if len(made) != 1 || made[0].By == "" || strings.HasPrefix(made[0].By, "user ") {
		t.Errorf("%+v", made)
	}
	must(t, qemuIO(t, b.portal(), "", "read 0 4k"))
	must(t, c.Log(t.Context(), "", false, func(e api.Event) error {
		if strings.HasPrefix(e.Kind, "coordinator.") && e.By != "" {
			t.Errorf("%+v", e)
		}
		return nil
	}))
}

// Two hosts that share an initiator name and displace each other's sessions are reported once.
func TestDuplicateInitiatorName(t *testing.T) {
	b := newTestNode(t)
	c := b.start()
	b.exportImage(b.disk())
	for range 2 * export.TwinReplacements {
		login(t, b.portal(), initiatorName, iqn)
	}
	eventually.True(t, "the event", func() bool { return len(logged(t, c, "login.twins")) > 0 })
	if found := logged(t, c, "login.twins"); len(found) != 1 || !strings.Contains(found[0].Text, initiatorName) {
		t.Errorf("%+v", found)
	}
}

func logged(t *testing.T, c *api.Client, kind string) (found []api.Event) {
	t.Helper()
	must(t, c.Log(t.Context(), "", false, func(e api.Event) error {
		if e.Kind == kind {
			found = append(found, e)
		}
		return nil
	}))
	return found
}

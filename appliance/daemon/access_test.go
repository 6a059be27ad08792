package daemon

import (
	"slices"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

func TestNewTargetIsClosed(t *testing.T) {
	b := newTestNode(t)
	c, ctx := b.start(), t.Context()
	b.exportImage(b.disk())
	must(t, c.DeleteTarget(ctx, iqn, true))
	for _, allow := range [][]string{{"not a name"}, {api.AllInitiators, initiatorName}} {
		_, err := c.CreateTargetFor(ctx, iqn, allow...)
		apitest.WantRefusal(t, err, api.Invalid)
	}
	made, err := c.CreateTarget(ctx, iqn)
	if err != nil || !made.Restricted || len(made.Allow) > 0 {
		t.Fatalf("%+v, %v", made, err)
	}
	_, err = c.Map(ctx, iqn, api.Map{Image: "Volume1/disk.img"})
	must(t, err)
	if qemuIO(t, b.portal(), "", "read 0 4k") == nil {
		t.Fatal("an initiator that nobody has allowed reads the disk")
	}
	status, err := c.Status(ctx)
	if err != nil || slices.ContainsFunc(status.Problems, func(p api.Problem) bool { return p.Kind == "target-closed" }) {
		t.Errorf("%+v, %v", status.Problems, err)
	}
	must(t, c.Allow(ctx, iqn, "iqn.2008-11.org.linux-kvm"))
	must(t, qemuIO(t, b.portal(), "", "read 0 4k"))
}

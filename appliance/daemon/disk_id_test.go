package daemon

import (
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

// A LUN from an older release keeps its identity, which is stored only in the database.
func TestIdentityOfOlderLUNIsKept(t *testing.T) {
	b := newTestNode(t)
	c, ctx := b.start(), t.Context()
	b.exportImage(b.disk())
	n := b.daemon.parts
	v, err := n.volumes.ByName("Volume1")
	must(t, err)
	var number uint16
	for naa, remove := range map[string]func() error{
		"3cfc831f7c274e84": func() error { return c.Unmap(ctx, iqn, number) },
		"3982eec63f010576": func() error { return c.DeleteTarget(ctx, iqn, true) },
	} {
		_, err = c.CreateImage(ctx, api.CreateImage{Image: "Volume1/" + naa, Size: 1 << 20})
		must(t, err)
		old, err := b.daemon.db.Map(ctx, iqn, records.Disk{VolumeID: v.ID, Path: naa, Wanted: records.DiskID{NAA: naa}}, -1)
		must(t, err)
		number = old.Number
		must(t, n.reconciler.Reconcile(ctx))
		must(t, remove())
		_, _ = c.CreateTargetFor(ctx, iqn, api.AllInitiators)
		l, err := c.Map(ctx, iqn, api.Map{Image: "Volume1/" + naa})
		if err != nil || l.NAA != naa || l.Serial != old.Serial {
			t.Errorf("%+v, %v; was %+v", l, err, old)
		}
	}
}

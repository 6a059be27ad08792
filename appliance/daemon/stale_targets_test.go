package daemon

import (
	"bytes"
	"fmt"
	"os/exec"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/export"
	"lunar/appliance/node/operation"
)

// newStaleNode returns a node with one LUN that follows the database no further, and a service that
// takes its commands meanwhile. What the test stores then is a change that another node has made.
func newStaleNode(t *testing.T) (*Daemon, *export.Service) {
	t.Helper()
	b := newTestNode(t)
	device := b.disk()
	b.start()
	b.exportImage(device)
	d, p := b.daemon, b.daemon.parts
	resume, err := p.changes.Acquire(t.Context())
	must(t, err)
	t.Cleanup(resume)
	return d, export.NewService(export.Deps{
		DB: d.db, Front: d.front, Changes: operation.NewChangeLock(), Events: p.events, Volumes: p.volumes,
		Exports: p.exports, Sessions: p.sessions, Peers: p.peers,
	})
}

func TestStaleNodeMapsWhatAnotherHasUnmapped(t *testing.T) {
	d, targets := newStaleNode(t)
	_, err := d.db.Unmap(t.Context(), iqn, 0)
	must(t, err)
	_, err = targets.Map(t.Context(), iqn, api.Map{Image: "Volume1/disk.img"})
	must(t, err)
	if stored, err := d.db.Target(t.Context(), iqn); err != nil || len(stored.LUNs) != 1 {
		t.Errorf("the mapping was reported, but the database has %+v, %v", stored.LUNs, err)
	}
}

func TestStaleNodeKeepsATargetThatAnotherHasFilled(t *testing.T) {
	ctx := t.Context()
	d, targets := newStaleNode(t)
	must(t, targets.Unmap(ctx, iqn, 0, "", false))
	_, err := d.db.Map(ctx, iqn, records.Disk{VolumeID: d.parts.volumes.All()[0].ID, Path: "disk.img"}, 3)
	must(t, err)
	apitest.WantRefusal(t, targets.DeleteTarget(ctx, iqn, false), api.Refused, "1 LUN mapped")
}

// Unmap stores the LUN's identity in the file, which by now has another.
func TestStaleNodeLeavesAnImageItsNewIdentity(t *testing.T) {
	ctx := t.Context()
	d, targets := newStaleNode(t)
	old, err := d.db.Unmap(ctx, iqn, 0)
	must(t, err)
	const naa = "60014055555555555555555555555555"
	disk := records.Disk{VolumeID: old.VolumeID, Path: old.Path, Wanted: records.DiskID{NAA: naa}, Reuse: true}
	_, err = d.db.Map(ctx, iqn, disk, 0)
	must(t, err)
	must(t, targets.Unmap(ctx, iqn, 0, "", false))
	if again, err := targets.Map(ctx, iqn, api.Map{Image: "Volume1/disk.img"}); err != nil || again.NAA != naa {
		t.Errorf("the image is %s, not %s: %v", again.NAA, naa, err)
	}
}

// The LUNs of one image share a unit, which has the identity of the first.
func TestStaleNodeServesAnImageUnderItsNewIdentity(t *testing.T) {
	ctx := t.Context()
	d, targets := newStaleNode(t)
	const other, naa = iqn + "2", "60014055555555555555555555555555"
	_, err := targets.CreateTarget(ctx, api.CreateTarget{Name: other, Allow: []string{api.AllInitiators}})
	must(t, err)
	_, err = d.db.Unmap(ctx, iqn, 0)
	must(t, err)
	_, err = targets.Map(ctx, other, api.Map{Image: "Volume1/disk.img", NAA: naa})
	must(t, err)
	url := fmt.Sprintf("iscsi://%s/%s/0", d.Portals()[0], other)
	page, err := exec.CommandContext(ctx, "iscsi-inq", "-e", "1", "-c", "131", url).CombinedOutput()
	if err != nil || !bytes.Contains(page, []byte("UUUUUUUU")) { // it prints the bytes as they are
		t.Errorf("the LUN does not have the name %s: %q, %v", naa, page, err)
	}
}

// The path of a LUN that was unmapped may be another disk's by now.
func TestStaleNodeDoesNotReopenAnUnmappedLUN(t *testing.T) {
	ctx := t.Context()
	d, _ := newStaleNode(t)
	exports, v := d.parts.exports, d.parts.volumes.All()[0]
	must(t, exports.DetachVolume(ctx, v, "a test"))
	if !exports.RetryLUNs(ctx) {
		t.Fatal("a LUN that is still mapped was not opened again")
	}
	must(t, exports.DetachVolume(ctx, v, "a test"))
	_, err := d.db.Unmap(ctx, iqn, 0)
	must(t, err)
	if exports.RetryLUNs(ctx) {
		t.Error("a LUN that is no longer mapped was opened again")
	}
}

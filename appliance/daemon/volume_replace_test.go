package daemon

import (
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/internal/eventually"
)

func wwidOf(t *testing.T, path string) string {
	t.Helper()
	dev, err := device.Open(path)
	must(t, err)
	defer func() { must(t, dev.Close()) }()
	return dev.WWID
}

// The disk fails while its image is mapped.
func TestReplaceLostDisk(t *testing.T) {
	b, ctx := newTestNode(t), t.Context()
	c, old, blank, foreign := b.start(), b.disk(), b.disk(), b.disk()
	b.exportImage(old)
	b.createImages("a.img")
	to := b.equip()
	must(t, qemuIO(t, b.portal(), "", "write -P 7 0 1M", "flush"))
	b.runNightly(to, 1, true)
	targets, err := c.Targets(ctx)
	must(t, err)

	_, err = c.ReplaceVolume(ctx, "Volume1", api.ReplaceVolume{Device: blank})
	apitest.WantRefusal(t, err, api.Refused, "still works on node n1", "--force")
	_, err = c.ReplaceVolume(ctx, "Volume1", api.ReplaceVolume{Device: old, Force: true})
	apitest.WantRefusal(t, err, api.Exists, "volume repair")
	must(t, exec.Command("mkfs.ext4", "-q", foreign).Run())
	_, err = c.ReplaceVolume(ctx, "Volume1", api.ReplaceVolume{Device: foreign, Force: true})
	apitest.WantRefusal(t, err, api.Refused, "neither blank nor a copy", "--erase")
	_, err = c.AddVolume(ctx, api.AddVolume{Device: blank, Name: "Volume1", Format: "xfs"})
	apitest.WantRefusal(t, err, api.Exists, "volume replace Volume1 "+blank)

	must(t, loopdev.Cut(old))
	var replaced api.ReplacedVolume
	eventually.True(t, "the loss is noticed", func() bool {
		replaced, err = c.ReplaceVolume(ctx, "Volume1", api.ReplaceVolume{Device: blank})
		return api.CodeOf(err) != api.Refused
	})
	if err != nil || !replaced.Blank || replaced.Device != blank || !slices.Equal(replaced.Paused, []string{"nightly"}) {
		t.Fatalf("%+v, %v", replaced, err)
	}
	b.awaitProblem("schedule-awaits-restore", true)
	_, err = c.RunSchedule(ctx, "nightly")
	apitest.WantRefusal(t, err, api.Refused, "paused")
	for _, image := range []string{"Volume1/a.img", "Volume1/disk.img"} {
		_, err = c.RestoreBackup(ctx, api.RestoreBackup{Image: image, From: to, As: image})
		must(t, err)
	}
	eventually.True(t, "the LUN is back", func() bool {
		now, err := c.Targets(ctx)
		return err == nil && now[0].LUNs[0].State == api.LUNOnline && now[0].LUNs[0].NAA == targets[0].LUNs[0].NAA
	})
	must(t, qemuIO(t, b.portal(), "", "read -P 7 0 1M"))
	b.wantSetup("Volume1", "auto-grow hook nightly kept revoked")
	_, err = c.ChangeSchedule(ctx, "nightly", api.ChangeSchedule{Paused: new(false)})
	must(t, err)
	b.awaitProblem("schedule-awaits-restore", false)
	b.runNightly(to, 2, true)

	// The old disk returns, even while the volume is away.
	must(t, loopdev.Restore(old))
	awaitLogout(t, c)
	must(t, c.Unmap(ctx, iqn, 0))
	must(t, c.EjectVolume(ctx, "Volume1"))
	b.addDisk(api.AddVolume{Device: old}, "a separate volume")
	b.wantSetup("Volume1", "")
	b.addDisk(api.AddVolume{Device: blank, Name: "New"}, "it was volume Volume1")
	b.wantSetup("New", "auto-grow hook nightly kept revoked")
}

// The unmount fails, since the node has not noticed the loss yet.
func TestReplaceRightAfterTheLoss(t *testing.T) {
	b := newTestNode(t)
	c, old, blank := b.start(), b.disk(), b.disk()
	b.exportImage(old)
	must(t, loopdev.Cut(old))
	_, err := c.ReplaceVolume(t.Context(), "Volume1", api.ReplaceVolume{Device: blank, Force: true})
	must(t, err)
	b.createImages("a.img")
}

func TestReplaceByCopy(t *testing.T) {
	b, ctx := newTestNode(t), t.Context()
	c, old := b.start(), b.disk()
	b.exportImage(old)
	must(t, qemuIO(t, b.portal(), "", "write -P 1 0 64k", "flush"))
	copied := b.copyOf(old)
	must(t, qemuIO(t, b.portal(), "", "write -P 2 0 64k", "flush"))
	replaced, err := c.ReplaceVolume(ctx, "Volume1", api.ReplaceVolume{Device: copied, Force: true})
	if err != nil || replaced.Blank {
		t.Fatalf("%+v, %v", replaced, err)
	}
	must(t, qemuIO(t, b.portal(), "", "read -P 1 0 64k"))
	c = b.restart()
	must(t, qemuIO(t, b.portal(), "", "read -P 1 0 64k"))

	// The former disk is not mistaken for a LUN that has moved; a later copy is accepted as one.
	awaitLogout(t, c)
	moved := b.copyOf(copied)
	must(t, loopdev.Cut(copied))
	eventually.True(t, "the loss is noticed", func() bool {
		_, err = c.AddVolume(ctx, api.AddVolume{Device: old, Name: "Volume1"})
		return api.CodeOf(err) != api.Exists
	})
	apitest.WantRefusal(t, err, api.Refused, "former disk", "volume replace Volume1 "+old)
	before := b.daemon.parts.volumes.All()[0].Record()
	v, err := c.AddVolume(ctx, api.AddVolume{Device: moved, Name: "Volume1"})
	after := b.daemon.parts.volumes.All()[0].Record()
	if err != nil || v.Device != moved || v.Epoch < before.Epoch+2 || after.Created.Equal(before.Created) {
		t.Fatalf("%+v after %+v: %v", v, before, err)
	}
	must(t, qemuIO(t, b.portal(), "", "read -P 1 0 64k"))
}

// No node has the volume attached, so none says that its disk works.
func TestReplaceSparesUnattachedDisk(t *testing.T) {
	b, device := newBackupNode(t, "a.img")
	must(t, b.daemon.setEjecting(t))
	c := b.restart()
	_, err := c.ReplaceVolume(t.Context(), "Volume1", api.ReplaceVolume{Device: device, Erase: true})
	apitest.WantRefusal(t, err, api.Refused, "is still present", "--force")
}

// setEjecting leaves the record of the only volume as the first step of an eject does.
func (d *Daemon) setEjecting(t *testing.T) error {
	_, err := d.db.UpdateVolume(t.Context(), d.parts.volumes.All()[0].ID, func(r *records.Volume) error {
		r.Ejecting = true
		return nil
	})
	return err
}

func TestReplaceByCopyOfAnotherCluster(t *testing.T) {
	b, old := newBackupNode(t, "a.img")
	ctx, copied := t.Context(), b.copyOf(old)
	dev, err := device.Open(copied)
	must(t, err)
	other, err := coordinator.Open(ctx, dev, coordinator.Options{Cluster: "other", Epoch: 1, Twin: true})
	must(t, err)
	must(t, errors.Join(other.Close(ctx), dev.Close()))

	r := api.ReplaceVolume{Device: copied, Force: true}
	_, err = b.client.ReplaceVolume(ctx, "Volume1", r)
	apitest.WantRefusal(t, err, api.Refused, "another cluster", "--take-over")
	if v, err := b.client.Volume(ctx, "Volume1"); err != nil || v.Device != old {
		t.Fatalf("%+v, %v", v, err)
	}
	r.TakeOver = true
	_, err = b.client.ReplaceVolume(ctx, "Volume1", r)
	must(t, err)
	r.Force = false // as after a mount that has found an owner
	_, err = b.client.ReplaceVolume(ctx, "Volume1", r)
	must(t, err)
}

func TestReplaceInCluster(t *testing.T) {
	loopdev.NeedsDirect(t)
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 2)
	c.exportImage(t)
	ctx, first, second := t.Context(), c.all[0], c.all[1]
	_, err := first.client.MoveVolume(ctx, "Volume1", "n2")
	must(t, err)
	must(t, qemuIO(t, second.portal(), "", "write -P 3 0 64k"))
	anew := api.ReplaceVolume{Device: c.loops[0].Path, Erase: true, Force: true}
	_, err = first.client.ReplaceVolume(ctx, "Volume1", anew)
	must(t, err)
	_, err = first.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/disk.img", Size: 64 << 20})
	must(t, err)
	c.awaitServed(t)
	must(t, qemuIO(t, second.portal(), "", "read -P 0 0 64k", "write -P 4 0 64k"))
	must(t, qemuIO(t, first.portal(), "", "read -P 4 0 64k"))
}

// A node that has missed the change of disk, here because its reconciler is kept waiting, takes part in no later term.
func TestNodeMissesTheReplacement(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 2)
	c.exportImage(t)
	ctx, first, stale := t.Context(), c.all[0], c.all[1].daemon.parts
	_, err := first.client.MoveVolume(ctx, "Volume1", "n2")
	must(t, err)
	_, err = first.client.MoveVolume(ctx, "Volume1", "n1")
	must(t, err)
	p, v := first.daemon.parts, stale.volumes.All()[0]
	end, endFirst := keepWaiting(t, stale.changes), keepWaiting(t, p.changes)
	must(t, first.daemon.setEjecting(t))
	if _, err := first.daemon.db.ReplaceVolumeDisk(ctx, v.ID, v.Record()); !errors.Is(err, store.ErrInUse) {
		t.Fatalf("replaced under a coordinator: %v", err)
	}
	must(t, p.exports.DetachVolume(ctx, p.volumes.All()[0], "replaced"))
	must(t, p.failover.TakeOffline(ctx, p.volumes.All()[0], "replaced"))
	late := stale.membership.Current().Elections
	eventually.True(t, "the volume is vacant", func() bool {
		view, err := late.View(ctx)
		return err == nil && view.Assignments[v.ID].Coordinator == nil
	})
	if _, err := late.Campaign(ctx, v.ID); !errors.Is(err, store.ErrInUse) {
		t.Fatalf("n2 campaigns for the old disk: %v", err)
	}
	record, err := first.daemon.db.ReplaceVolumeDisk(ctx, v.ID, v.Record())
	must(t, err)
	eventually.True(t, "n2 refuses a term", func() bool {
		err := stale.failover.Participant(v).TakeoverError()
		return err != nil && strings.Contains(err.Error(), volumes.ReasonOutdated)
	})
	endFirst()
	eventually.True(t, "n2 refuses to follow n1", func() bool {
		text := fmt.Sprint(stale.failover.StepError(v))
		return strings.Contains(text, "follow node n1") && strings.Contains(text, volumes.ReasonOutdated)
	})
	end()
	eventually.True(t, "n2 has opened it anew", func() bool {
		now, err := c.all[1].client.Volume(ctx, "Volume1")
		return err == nil && now.State != api.StateAbsent && now.Epoch > record.Epoch
	})
	c.awaitServed(t)
	must(t, qemuIO(t, c.all[1].portal(), "", "write -P 5 0 64k"))
}

// keepWaiting holds a node's change lock until end is called, or the test ends.
func keepWaiting(t *testing.T, lock *operation.ChangeLock) (end func()) {
	t.Helper()
	release, err := lock.Acquire(t.Context())
	must(t, err)
	end = sync.OnceFunc(release)
	t.Cleanup(end)
	return end
}

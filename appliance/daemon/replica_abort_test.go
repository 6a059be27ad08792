package daemon

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/datapath/protocol"
)

// stallPromotions makes each promotion fail at its last step, after it has mapped the LUNs.
func (b *testNode) stallPromotions() {
	b.t.Helper()
	// The volume's mount has no path, so it is reached through a descriptor.
	v, err := b.client.Volume(b.t.Context(), "Volume1")
	must(b.t, err)
	var device unix.Stat_t
	must(b.t, unix.Stat(v.Device, &device))
	found, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*/%s%s", os.Getpid(), protocol.ReplicaFolder, b.replicaRecord().ID))
	at := slices.IndexFunc(found, func(path string) bool {
		var s unix.Stat_t
		return unix.Stat(path, &s) == nil && s.Dev == device.Rdev
	})
	if at < 0 {
		b.t.Fatalf("none of %q is on %s", found, v.Device)
	}
	folder := filepath.Join(found[at], "promoted")
	must(b.t, os.MkdirAll(folder, 0o700))
	if out, err := exec.CommandContext(b.t.Context(), "xfs_io", "-r", "-c", "chattr +i", folder).CombinedOutput(); err != nil {
		b.t.Fatalf("%v: %s", err, out)
	}
}

func (b *testNode) onlyLUN() api.LUN {
	b.t.Helper()
	targets, err := b.client.Targets(b.t.Context())
	if err != nil || len(targets) != 1 || len(targets[0].LUNs) != 1 {
		b.t.Fatalf("targets %+v, %v", targets, err)
	}
	return targets[0].LUNs[0]
}

func TestUnfinishedFailoverServesNoHost(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	near, far := newSites(t)
	ctx := t.Context()
	must(t, qemuIO(t, near.portal(), "", "write -P 1 0 1M", "flush"))
	near.createReplica(pausedReplica())
	near.runReplica()
	far.stallPromotions()
	_, err := far.client.FailoverReplica(ctx, "vm", api.FailoverReplica{Unplanned: true, KeepIdentity: true})
	if err == nil {
		t.Fatal("the failover has finished")
	}
	made, promoting := far.onlyLUN(), far.replicaRecord()
	wantClosed := func(when string) {
		t.Helper()
		if qemuIO(t, far.portal(), "", "write -P 2 0 1M") == nil {
			t.Errorf("%s, the disk is writable at both sites", when)
		}
	}
	wantClosed("during the failover")
	far.restart()
	wantClosed("after a restart")

	_, err = far.client.ReleaseReplica(ctx, "vm", api.ReleaseReplica{})
	must(t, err)
	wantClosed("after the release")
	must(t, qemuIO(t, near.portal(), "", "write -P 3 0 1M"))

	// A former coordinator that is still promoting maps nothing.
	late := records.WithPromotion(ctx, promoting.ID, promoting.Promotion.Term)
	err = far.daemon.db.MergeTarget(late, iqn, promoting.VolumeID, func([]records.Target) (records.Target, error) {
		return records.Target{Name: iqn}, nil
	})
	if !errors.Is(err, records.ErrPromotionEnded) {
		t.Errorf("a late promotion: %v", err)
	}

	_, err = far.client.CreateTargetFor(ctx, iqn, api.AllInitiators)
	must(t, err)
	kept, err := far.client.Map(ctx, iqn, api.Map{Image: made.Image, LUN: new(uint16(0)), Reuse: true})
	if err != nil || kept.NAA == near.onlyLUN().NAA {
		t.Errorf("the image that stays has the primary's identity: %+v, %v", kept, err)
	}
	must(t, qemuIO(t, far.portal(), "", "read -P 1 0 1M"))
}

func TestAbortedFailoverSparesHosts(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	near, far := newSites(t)
	ctx := t.Context()
	near.createReplica(pausedReplica())
	near.runReplica()
	far.stallPromotions()
	if _, err := far.client.FailoverReplica(ctx, "vm", api.FailoverReplica{}); err == nil {
		t.Fatal("the failover has finished")
	}
	login(t, far.portal(), "iqn.2026-01.io.lunar:host", iqn)
	_, err := far.client.ReleaseReplica(ctx, "vm", api.ReleaseReplica{})
	apitest.WantRefusal(t, err, api.Refused, "is logged in", "--force")

	// This stands for a node that is slow to drop the LUN.
	att, release := far.daemon.parts.volumes.All()[0].Borrow()
	image, err := att.IO.OpenImage(ctx, "dr/vm/disk.img")
	must(t, err)
	_, err = far.client.ReleaseReplica(ctx, "vm", api.ReleaseReplica{Force: true})
	must(t, image.Close(ctx))
	release()
	apitest.WantRefusal(t, err, api.Busy, "has image Volume1/dr/vm/disk.img open")

	r, err := far.client.ReleaseReplica(ctx, "vm", api.ReleaseReplica{})
	must(t, err)
	if targets, err := far.client.Targets(ctx); err != nil || len(targets) != 0 || r.Role != api.ReplicaStandby {
		t.Errorf("%s, with the targets %+v: %v", r.Role, targets, err)
	}
}

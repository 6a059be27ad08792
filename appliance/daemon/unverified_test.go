package daemon

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/internal/eventually"
)

// makeUnverified removes the token of the chains of Volume1, as a mount by a release without chains does.
func (b *testNode) makeUnverified() {
	b.t.Helper()
	b.whileStopped(b.volumeDevice(), func(root string) {
		must(b.t, unix.Removexattr(root, "trusted.lunar.owner")) // a standalone node keeps only the token there
	})
}

func TestUnverifiedSnapshots(t *testing.T) {
	b, ctx := newTestNode(t), t.Context()
	b.start()
	b.exportImage(b.disk())
	must(t, qemuIO(t, b.portal(), "", "write -P 1 0 64k", "flush"))
	r := nightlyBackup("s", "")
	r.Task, r.Keep = api.TaskSnapshot, "1"
	_, err := b.client.CreateSchedule(ctx, r)
	must(t, err)
	for run := range 3 {
		_, err = b.runAsScheduled("s")
		must(t, err)
		if run == 0 {
			must(t, qemuIO(t, b.portal(), "", "write -P 2 0 64k", "flush"))
			b.makeUnverified()
		}
	}
	all := scheduleNode{testNode: b}.wantCopies("disk.img@1 disk.img@3")
	if !all[0].Unverified || all[0].Damaged == "" || all[1].Unverified {
		t.Fatalf("%+v", all)
	}
	b.awaitProblem("snapshot-unverified", true)
	b.awaitProblem("snapshot-damaged", false)

	name := all[0].FullName()
	clone := api.CreateImage{Image: "Volume1/clone.img", From: name}
	_, cloneErr := b.client.CreateImage(ctx, clone)
	_, mapErr := b.client.Map(ctx, iqn, api.Map{Image: name})
	for _, err := range []error{
		cloneErr, mapErr, b.exportAndRead(api.Transfer{Image: name}, "read 0 64k"),
	} {
		apitest.WantRefusal(t, err, api.Refused, "--unverified")
	}
	_, err = b.client.ConvertSnapshots(ctx, "Volume1")
	apitest.WantRefusal(t, err, api.Refused, "--unverified", all[0].Name)
	must(t, b.exportAndRead(api.Transfer{Image: name, Unverified: true}, "read -P 1 0 64k"))
	clone.Unverified = true
	_, err = b.client.CreateImage(ctx, clone)
	must(t, err)
	must(t, b.exportAndRead(api.Transfer{Image: clone.Image}, "read -P 1 0 64k"))

	_, err = b.client.AddVolume(ctx, api.AddVolume{Device: b.disk(), Name: "Volume2", Format: "xfs"})
	must(t, err)
	plan, err := b.client.MoveImage(ctx, api.MoveImage{Image: "Volume1/disk.img", To: "Volume2", Force: true})
	must(t, err)
	eventually.NoError(t, "the image has moved", func() error {
		m, err := b.client.ImageMove(ctx, plan.Move.ID)
		if err == nil && m.State != api.MoveDone {
			err = fmt.Errorf("%+v", m)
		}
		return err
	})
	scheduleNode{testNode: b}.wantCopies("disk.img@1")
	must(t, b.exportAndRead(api.Transfer{Image: name, Unverified: true}, "read -P 1 0 64k"))
	must(t, b.client.DeleteSnapshot(ctx, name, true))
	b.awaitProblem("snapshot-unverified", false)
}

// A backup's unverified snapshot goes only if the destination has its copy.
func TestUnverifiedBaseOfABackup(t *testing.T) {
	for _, copied := range []bool{true, false} {
		b, _ := newChainNode(t)
		order := api.RunBackup{Volume: "Volume1", To: t.TempDir()}
		b.runBackups(order, 1)
		b.makeUnverified()
		if !copied {
			files, err := filepath.Glob(order.To + "/*/*.qcow2")
			must(t, err)
			must(t, os.Remove(files[0]))
		}
		_, _ = b.client.RunBackup(t.Context(), order) // it may report the missing file
		all, err := b.client.Snapshots(t.Context(), "Volume1")
		if want := map[bool]int{true: 1, false: 2}[copied]; err != nil || len(all) != want {
			t.Errorf("copied: %t; want %d snapshots: %+v, %v", copied, want, all, err)
		}
		b.stop()
	}
}

func TestFailoverToAnUnverifiedPoint(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	near, far := newSites(t)
	ctx := t.Context()
	must(t, qemuIO(t, near.portal(), "", "write -P 1 0 64k", "flush"))
	near.createReplica(pausedReplica())
	point := near.runReplica()
	near.stop()
	far.makeUnverified()
	far.awaitProblem("replica-unverified", true)
	far.awaitReplica("it has no intact point", func(r *api.Replica) bool {
		return r.Newest == "" && len(r.Points) == 1 && r.Points[0].Unverified
	})
	_, err := far.client.TestReplica(ctx, "vm", api.TestReplica{})
	apitest.WantRefusal(t, err, api.Refused, point.Name, "--unverified")
	_, err = far.client.TestReplica(ctx, "vm", api.TestReplica{Unverified: true})
	must(t, err)
	must(t, far.client.EndReplicaTest(ctx, "vm", false))
	_, err = far.client.FailoverReplica(ctx, "vm", api.FailoverReplica{Unplanned: true, KeepIdentity: true})
	apitest.WantRefusal(t, err, api.Refused, point.Name, "--unverified")
	done, err := far.client.FailoverReplica(ctx, "vm",
		api.FailoverReplica{Unplanned: true, KeepIdentity: true, Unverified: true})
	if err != nil || !strings.Contains(fmt.Sprint(done.Warnings), "is unverified") {
		t.Fatalf("%+v, %v", done, err)
	}
	must(t, qemuIO(t, far.portal(), "", "read -P 1 0 64k"))
}

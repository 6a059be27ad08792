package daemon

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/service/images"
	"lunar/appliance/service/transfer"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// replaceImage replaces an image of Volume1 with zeroes, and calls during in the place of the copy.
func (b *testNode) replaceImage(path string, during func() error) error {
	order := transfer.ImageReplacement{Image: "Volume1/" + path, Size: 1 << 20, Snapshot: "kept", Force: true}
	_, err := b.daemon.parts.transfers.Replace(b.t.Context(), order, func(api.TransferPoint) error { return during() })
	return err
}

func TestRestoreInPlaceRefusals(t *testing.T) {
	b, _ := newBackupNode(t, "db.img")
	ctx, to := t.Context(), t.TempDir()
	att, release := b.daemon.parts.volumes.All()[0].Borrow()
	defer release()
	notReached := func() error { return errors.New("the copy has begun") }

	var program interface{ Close(context.Context) error }
	open := func() (err error) { program, err = att.IO.OpenImage(ctx, "db.img"); return err }
	apitest.WantRefusal(t, b.replaceImage("db.img", open), api.Busy, "was not replaced", "has it open")
	apitest.WantRefusal(t, b.replaceImage("db.img", notReached), api.Busy, "a program has image")
	must(t, program.Close(ctx))
	rename := func() error { return att.IO.Rename(ctx, "db.img", "other.img") }
	apitest.WantRefusal(t, b.replaceImage("db.img", rename), api.Refused, "during the restore")
	back := func() error { return att.IO.Rename(ctx, "other.img", "db.img") }
	apitest.WantRefusal(t, b.replaceImage("db.img", back), api.Refused, "during the restore")
	files, err := att.IO.List(ctx)
	if snapshots, _ := att.IO.SnapshotEntries(ctx); err != nil || len(files) != 1 || len(snapshots) > 0 {
		t.Fatalf("the refusals have left %+v and %+v, %v", files, snapshots, err)
	}

	run, err := b.client.RunBackup(ctx, api.RunBackup{Volume: "Volume1", To: to})
	must(t, err)
	must(t, os.Rename(filepath.Join(to, filepath.Dir(run.Point.Images[0].File)), to+"/Volume1-0123456789abcdef"))
	must(t, b.client.DeleteImage(ctx, "Volume1/db.img", true))
	b.createImages("db.img")
	order := api.RestoreInPlace{RestoreBackup: api.RestoreBackup{Image: "Volume1/db.img", From: to}}
	_, err = b.client.RestoreInPlace(ctx, order)
	apitest.WantRefusal(t, err, api.Refused, "another volume named Volume1")
	order.As = order.Image
	if done, err := b.client.RestoreInPlace(ctx, order); err != nil || done.Snapshot == "" {
		t.Errorf("%+v, %v", done, err)
	}
}

func TestRestoreInPlaceRefusesExt4(t *testing.T) {
	b := newTestNode(t)
	device := b.disk()
	b.start()
	b.exportImageOn(device, "ext4")
	apitest.WantRefusal(t, b.replaceImage("disk.img", func() error { return nil }), api.Refused, "uses ext4")
}

// TestWorkOfLostNode checks what a node may leave: closed LUNs, temporary images, a schedule of the database.
func TestWorkOfLostNode(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 2)
	c.exportImage(t)
	first, second := c.all[0], c.all[1]
	checkWithholdingEnds(t, c)

	ctx, spec := t.Context(), api.ScheduleSpec{Name: "db", Task: api.TaskDatabase, When: "0 0 29 2 *", Keep: "1"}
	spec.To, spec.Node = t.TempDir(), "n2"
	spec.Unencrypted = true
	_, err := first.client.CreateSchedule(ctx, spec)
	must(t, err)
	runsOn := func(node string) {
		eventually.True(t, node+" owns the schedule", func() bool {
			s, err := first.client.Schedule(ctx, "db")
			return err == nil && s.Owner == node
		})
		r, err := first.runAsScheduled("db")
		if files, _ := filepath.Glob(spec.To + "/*/*.db"); err != nil || r.Result != api.RunOK || len(files) != 1 {
			t.Fatalf("%+v, %v, %v", r, files, err)
		}
	}
	runsOn("n2")
	_, err = first.client.ChangeSchedule(ctx, "db", api.ChangeSchedule{Node: new("")})
	must(t, err)

	// The second node's own sweep may come between, but only once.
	eventually.True(t, "a sweep spares a present node's transfer", func() bool { return first.sweepSpares("n2") })
	second.stop()
	eventually.True(t, "a sweep deletes that of an absent node", func() bool { return !first.sweepSpares("n2") })
	runsOn("n1")
}

// checkWithholdingEnds ends the renewals of a lease without telling the nodes, as a death does.
func checkWithholdingEnds(t *testing.T, c *testCluster) {
	parts := c.all[0].daemon.parts
	alive, die := context.WithCancel(t.Context())
	defer die()
	_, err := parts.targets.Withhold(alive, parts.volumes.All()[0].ID, "disk.img", func() error {
		for _, b := range c.all {
			eventually.True(t, "the LUN is closed on every node", func() bool {
				all, err := b.client.Targets(t.Context())
				return err == nil && all[0].LUNs[0].State != api.LUNOnline
			})
		}
		die()
		c.awaitServed(t)
		return nil
	})
	must(t, err)
}

// sweepSpares reports whether a sweep leaves a temporary image of that node which is not open.
func (b *testNode) sweepSpares(node string) bool {
	ctx, stop := context.WithCancel(b.t.Context())
	var sweeper sync.WaitGroup
	defer sweeper.Wait()
	defer stop()
	att, release := b.daemon.parts.volumes.All()[0].Borrow()
	defer release()
	watched, last := images.TransferPath(node, "1"), images.TransferPath("unknown", "1") // in the sweep's order
	for _, path := range []string{watched, last} {
		if err := att.IO.Create(ctx, path, protocol.CreateOptions{Size: 4096}); !errors.Is(err, coordinator.ErrExists) {
			must(b.t, err)
		}
	}
	isGone := func(path string) bool {
		_, err := att.IO.Stat(ctx, path)
		return errors.Is(err, coordinator.ErrNotFound)
	}
	sweeper.Go(func() { b.daemon.parts.transfers.RunSweeper(ctx) })
	eventually.True(b.t, "the sweep has passed", func() bool { return isGone(last) })
	return !isGone(watched)
}

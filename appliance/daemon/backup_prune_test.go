package daemon

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

// runBackups writes n points, and returns them.
func (b *testNode) runBackups(order api.RunBackup, n int) (points []api.BackupPoint) {
	b.t.Helper()
	for range n {
		run, err := b.client.RunBackup(b.t.Context(), order)
		must(b.t, err)
		points = append(points, run.Point)
	}
	return points
}

// wantPoints restores all copies at a destination, and compares the points.
func (b *testNode) wantPoints(from string, want ...api.BackupPoint) {
	b.t.Helper()
	got, err := b.client.BackupPoints(b.t.Context(), from, "", "")
	must(b.t, err)
	if !slices.EqualFunc(got, want, func(p, q api.BackupPoint) bool { return p.Name == q.Name }) {
		b.t.Fatalf("points: %+v, want %+v", got, want)
	}
	for _, p := range got {
		for _, f := range p.Images {
			order := api.RestoreBackup{Image: f.Image, From: from, Point: p.Name, As: "Volume1/back"}
			_, err := b.client.RestoreBackup(b.t.Context(), order)
			must(b.t, errors.Join(err, b.client.DeleteImage(b.t.Context(), order.As, true)))
		}
	}
}

// folderState returns the names and sizes of all files below a folder.
func folderState(t *testing.T, folder string) string {
	var state bytes.Buffer
	must(t, filepath.Walk(folder, func(at string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() {
			fmt.Fprintln(&state, at, info.Size())
		}
		return err
	}))
	return state.String()
}

// smallDisk mounts a file system, and returns a function that fills it to the last byte.
func smallDisk(t *testing.T) (folder string, fill func()) {
	folder = t.TempDir()
	must(t, unix.Mount("none", folder, "tmpfs", 0, "size=2m"))
	t.Cleanup(func() { must(t, unix.Unmount(folder, 0)) })
	return folder, func() {
		t.Helper()
		err := os.WriteFile(filepath.Join(folder, rand.Text()), make([]byte, 2<<20), 0o600)
		if !errors.Is(err, unix.ENOSPC) {
			t.Fatal("the disk is not full:", err)
		}
	}
}

func TestFreeFullDestination(t *testing.T) {
	b, _ := newBackupNode(t, "db.img")
	kinds := []string{""}
	if os.Getenv("LUNAR_LONG") != "" {
		kinds = append(kinds, "rclone:")
	}
	for _, kind := range kinds {
		folder, fill := smallDisk(t)
		ctx, order := t.Context(), api.RunBackup{Volume: "Volume1", To: kind + folder, Full: true}
		points := b.runBackups(order, 5)
		fill()
		_, err := b.client.RunBackup(ctx, order)
		apitest.WantRefusal(t, err, api.Full, "is full", "backup prune")

		before := folderState(t, folder)
		prune := api.PruneBackups{Volume: "Volume1", From: order.To, Keep: "4"}
		for _, prune.DryRun = range []bool{true, false} {
			done, err := b.client.PruneBackups(ctx, prune)
			if err != nil || !slices.Equal(done.Dropped, []string{points[0].Name}) ||
				done.Freed != points[0].Images[0].Stored || (folderState(t, folder) == before) != prune.DryRun {
				t.Fatalf("%+v: %+v, %v", prune, done, err)
			}
		}
		fill()
		remove := api.DeleteBackup{Volume: "Volume1", From: order.To, Points: []string{points[2].Name}}
		_, err = b.client.DeleteBackup(ctx, remove)
		must(t, err)
		b.wantPoints(order.To, points[1], points[3], points[4])

		fill()
		order.Keep = "1"
		b.wantPoints(order.To, b.runBackups(order, 1)...)
		fill()
		_, err = b.client.DeleteBackup(ctx, api.DeleteBackup{Volume: "Volume1", From: order.To, All: true, Force: true})
		must(t, err)
		b.wantPoints(order.To)
	}
}

func TestFullDestinationWithOneChain(t *testing.T) {
	b, _ := newBackupNode(t, "db.img")
	folder, fill := smallDisk(t)
	points := b.runBackups(api.RunBackup{Volume: "Volume1", To: folder}, 3)
	fill()
	_, err := b.client.PruneBackups(t.Context(), api.PruneBackups{Volume: "Volume1", From: folder, Keep: "1"})
	apitest.WantRefusal(t, err, api.Full, "0 of 2 points", "a merge needs free space")
	b.wantPoints(folder, points...)
	remove := api.DeleteBackup{Volume: "Volume1", From: folder, Points: []string{points[2].Name}}
	_, err = b.client.DeleteBackup(t.Context(), remove)
	must(t, err)
	b.wantPoints(folder, points[:2]...)
}

func TestGiveDestinationUp(t *testing.T) {
	b, _ := newDamagedNode(t)
	ctx, to := t.Context(), t.TempDir()
	b.runBackups(api.RunBackup{Volume: "Volume1", To: to, Series: "old"}, 2)
	kept := b.runBackups(api.RunBackup{Volume: "Volume1", To: to, Series: "new"}, 1)
	b.awaitProblem("backup-incomplete", true)
	remove := func(order api.DeleteBackup) error {
		order.Volume, order.From = "Volume1", to
		_, err := b.client.DeleteBackup(ctx, order)
		return err
	}
	apitest.WantRefusal(t, remove(api.DeleteBackup{}), api.Invalid, "not clear", "--all")
	apitest.WantRefusal(t, remove(api.DeleteBackup{Series: []string{"x"}}), api.NotFound, "no series", "new, old")
	apitest.WantRefusal(t, remove(api.DeleteBackup{Points: []string{"2"}}), api.Invalid, "3 points", "in full")
	must(t, remove(api.DeleteBackup{Series: []string{"old"}}))
	for _, order := range []api.DeleteBackup{{Series: []string{"new"}}, {Points: []string{kept[0].Name}}, {All: true}} {
		apitest.WantRefusal(t, remove(order), api.Refused, "good copy of Volume1/web.img", "--force")
	}
	b.wantPoints(to, kept...)

	for _, lose := range []func(){
		func() {},
		func() { must(t, exec.Command("find", to, "-name", "catalog-*", "-delete").Run()) },
		func() { must(t, os.RemoveAll(to)) },
	} {
		b.runBackups(api.RunBackup{Volume: "Volume1", To: to}, 1)
		lose()
		must(t, remove(api.DeleteBackup{All: true, Force: true}))
		b.awaitProblem("backup-incomplete", false)
		left, _ := os.ReadDir(to)
		if snapshots, err := b.client.Snapshots(ctx, "Volume1"); err != nil || len(snapshots)+len(left) > 0 {
			t.Fatalf("left: %+v, %v, %v", snapshots, left, err)
		}
	}
}

func TestPruneForVolumeThatHasLeft(t *testing.T) {
	b, _ := newBackupNode(t, "db.img")
	ctx, to := t.Context(), t.TempDir()
	points := b.runBackups(api.RunBackup{Volume: "Volume1", To: to}, 3)
	must(t, b.client.EjectVolume(ctx, "Volume1"))
	done, err := b.client.PruneBackups(ctx, api.PruneBackups{Volume: "Volume1", From: to, Keep: "2"})
	if err != nil || !slices.Equal(done.Dropped, []string{points[0].Name}) || done.Freed == 0 {
		t.Fatalf("%+v, %v", done, err)
	}

	other, _ := newBackupNode(t, "db.img")
	own := other.runBackups(api.RunBackup{Volume: "Volume1", To: to}, 1)
	remove := api.DeleteBackup{Volume: done.Folder, From: to, All: true, Force: true}
	before := folderState(t, to)
	_, err = other.client.DeleteBackup(ctx, remove)
	apitest.WantRefusal(t, err, api.Refused, "another cluster", "--take-over")
	_, err = b.client.PruneBackups(ctx, api.PruneBackups{Volume: "Volume1", From: to, Keep: "1"})
	apitest.WantRefusal(t, err, api.Invalid, "a unique folder", done.Folder)
	if folderState(t, to) != before {
		t.Error("a refusal has changed the destination")
	}
	remove.TakeOver = true
	if done, err = other.client.DeleteBackup(ctx, remove); !slices.Equal(done.LastCopies, []string{"Volume1/db.img"}) {
		t.Errorf("%+v, %v", done, err)
	}
	other.wantPoints(to, own...)
}

// A SAN clone has the volume's file system, and so its folder at the destination.
func TestTwoClustersAtOneDestination(t *testing.T) {
	b, device := newBackupNode(t, "db.img")
	ctx, order := t.Context(), api.RunBackup{Volume: "Volume1", To: t.TempDir(), Keep: "1"}
	b.runBackups(order, 1)
	must(t, b.client.EjectVolume(ctx, "Volume1"))
	other := newTestNode(t)
	other.start()
	clone := other.disk()
	must(t, exec.Command("dd", "if="+device, "of="+clone, "bs=1M", "conv=sparse,fsync").Run())
	add := func(to *testNode, device string) { // one kernel mounts only one of the two at a time
		_, err := to.client.AddVolume(ctx, api.AddVolume{Device: device, Name: "Volume1"})
		must(t, err)
	}
	add(b, device)
	points := b.runBackups(order, 1)
	must(t, b.client.EjectVolume(ctx, "Volume1"))
	add(other, clone)

	before := folderState(t, order.To)
	_, err := other.client.RunBackup(ctx, order)
	apitest.WantRefusal(t, err, api.Refused, "belongs to another cluster", "--take-over")
	_, err = other.client.PruneBackups(ctx, api.PruneBackups{Volume: "Volume1", From: order.To, Keep: "1"})
	apitest.WantRefusal(t, err, api.Refused, "belongs to another cluster", "--take-over")
	if folderState(t, order.To) != before {
		t.Error("a refusal has changed the destination")
	}
	other.wantPoints(order.To, points...)

	order.TakeOver = true
	other.wantPoints(order.To, other.runBackups(order, 1)...)
	order.TakeOver = false
	must(t, other.client.EjectVolume(ctx, "Volume1"))
	add(b, device)
	_, err = b.client.RunBackup(ctx, order)
	apitest.WantRefusal(t, err, api.Refused, "belongs to another cluster", "--take-over")
}

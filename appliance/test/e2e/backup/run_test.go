package backup

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

// TestRunReadsOnlyChanges fills an image, rewrites 1 % of it in scattered blocks of 4 KiB, and lets
// the kernel count what the next run reads from the device.
func TestRunReadsOnlyChanges(t *testing.T) {
	size := 128 * mib
	if long {
		size = 10 * gib
		t.Setenv("TMPDIR", "/var/tmp") // too large for memory
	}
	n, to := newSingleNode(t, size), t.TempDir()
	var commands []string
	for off := int64(0); off < size; off += piece {
		commands = append(commands, fmt.Sprintf("write -q -P %d %d %d", 1+off/piece%127, off, piece))
	}
	n.write(commands...)
	n.script("volume set V --allocation-unit 4KiB") // the changes after the first snapshot are single blocks
	before := n.deviceReads()
	if long {
		killDuringRun(n, to, size/4)
	}
	n.run(to)
	read := n.deviceReads() - before
	t.Logf("full copy: the device read %.2f %% of %s", 100*float64(read)/float64(size), api.FormatSize(size))
	if read < size || read > size+size/10 {
		t.Errorf("the full copy read %d bytes", read)
	}

	commands = nil
	for i, block := range rand.New(rand.NewPCG(1, 2)).Perm(int(size / 4096))[:size/4096/100+1] {
		commands = append(commands, fmt.Sprintf("aio_write -q -P %d %d 4k", 128+i%128, block*4096))
		if i%64 == 63 {
			commands[i] += "\naio_flush"
		}
	}
	n.write(commands...)
	before = n.deviceReads()
	step := n.run(to, "--keep", "1")
	read, file := n.deviceReads()-before, step.Point.Images[0]
	t.Logf("increment of 1 %%: the device read %.3f %%, the file has %.3f %%; I/O was held for %v",
		100*float64(read)/float64(size), 100*float64(file.Stored)/float64(size), time.Duration(step.HoldNS))
	if read < size/100 || read > size/50 || file.Stored > size/50 {
		t.Errorf("the device read %d bytes: %+v", read, step)
	}
	runTool(n.ctx, t, "qemu-img", "check", filepath.Join(to, file.File))
	n.compare(n.url, filepath.Join(to, file.File))
}

// killDuringRun kills the daemon when a run has written that much, and starts it again.
func killDuringRun(n *singleNode, to string, written int64) {
	_, err := n.lab.Start(filepath.Join(n.Bin, "lunarctl"), "--socket", n.Socket, "backup", "run", "V", "--to", to)
	labtest.Check(n.t, err)
	labtest.Check(n.t, lab.Poll(limit, func() error {
		parts, _ := filepath.Glob(to + "/*/*.qcow2.part")
		for _, part := range parts {
			if info, err := os.Stat(part); err == nil && info.Size() > written {
				return nil
			}
		}
		return os.ErrNotExist
	}))
	n.Kill()
	labtest.Check(n.t, n.Start(n.ctx))
	labtest.Check(n.t, lab.Poll(time.Minute, func() error { return n.Script(n.ctx, "image show V/disk.img") }))
}

// TestRunFollowsImages changes an image in every way between runs, and restores the points.
func TestRunFollowsImages(t *testing.T) {
	n, to := newSingleNode(t, 8*mib), t.TempDir()
	want := map[string]string{}
	step := func(image string, maxRead int64, lines ...string) {
		t.Helper()
		n.script(lines...)
		r := n.run(to)
		if r.Read > maxRead || r.Point.Images[0].Image != image {
			t.Errorf("after %q: %+v", lines, r)
		}
		want[r.Point.Name] = n.export(image)
		n.compare(want[r.Point.Name], filepath.Join(to, r.Point.Images[0].File))
	}
	n.write("write -P 1 0 8M")
	step("V/disk.img", 8*mib, "snapshot create V --name first")
	n.write("write -P 2 512 512", "discard 2M 1M")
	step("V/disk.img", mib, "target unmap "+diskTarget+" 0 --force")
	step("V/d/a.img", 0, "image rename V/disk.img V/d/a.img")
	step("V/d/a.img", 2*mib, "snapshot revert V/d/a.img@first --force", "snapshot delete V@first --force")
	step("V/d/a.img", 4096, "image resize V/d/a.img --size 1049088 --force")
	step("V/d/a.img", 4096, "image resize V/d/a.img --size 9MiB", "image create V/z.img --size 1MiB")
	step("V/d/a.img", 0, "image delete V/d/a.img --force", "image rename V/z.img V/d/a.img")

	points := ctlJSON[[]api.BackupPoint](n, "backup", "points", "V", "--from", to)
	if len(points) != len(want) {
		t.Fatalf("%+v", points)
	}
	for _, p := range []api.BackupPoint{points[1], points[5]} {
		n.checkRestore(want[p.Name], p.Images[0].Image, to, "--point", p.Name)
	}
	n.refused("backup restore V/d/a.img --as V/d/a.img --from "+to, "does not overwrite")
	n.refused("backup restore V/d/a.img --point 1999 --from "+to, "no restore point 1999")

	other, err := n.lab.Loop("ext4", 512*mib)
	labtest.Check(t, err)
	n.script("volume add " + other.Path + " --name E --format ext4")
	n.checkRestore(want[points[4].Name], "V/d/a.img", to, "--point", points[4].Name, "--as", "E/a.img")
	n.refused("backup run E --to "+to, "uses ext4")

	n.script("image clone V/d/a.img V/b.img")
	if r := n.run(to, "--image", "V/b.img", "--keep", "1"); len(r.Expired) > 0 {
		t.Errorf("one series expired the points of another: %+v", r)
	}
	if r := n.run(to, "--keep", "1"); len(r.Expired) != len(points)-1 || len(r.Spared) != 1 { // the deleted a.img
		t.Errorf("%+v", r)
	}
	kept := ctlJSON[[]api.Snapshot](n, "snapshot", "list")
	if len(kept) != 2 || kept[0].Name != kept[1].Name {
		t.Fatalf("snapshots: %+v", kept)
	}
	n.script("snapshot delete --force V@"+kept[0].Name, "volume rename V W")
	r := ctlJSON[api.BackupRun](n, "backup", "run", "W", "--to", to, "--keep", "1")
	if len(r.Warnings) != 2 || len(r.Expired) != 1 || !r.Point.Images[0].Full {
		t.Errorf("without the last snapshot: %+v", r)
	}
}

// TestBadDestinations writes to a file system that is full, then unmounted, then frozen.
func TestBadDestinations(t *testing.T) {
	n := newSingleNode(t, 32*mib)
	device, mount := mountDestination(n.ctx, t, n.lab, 64*mib)
	to, run := mount.Path, "backup run V --keep 1 --to "+mount.Path
	n.refused(run+"/missing", "is mounted")
	n.write("write -P 1 0 1M")
	n.run(to)
	first := n.export("V/disk.img")

	runTool(n.ctx, t, "fallocate", "-l", "36M", to+"/filler")
	n.write("write -P 2 0 32M")
	n.refused(run, "is full")
	n.checkRestore(first, "V/disk.img", to)
	labtest.Check(t, os.Remove(to+"/filler"))
	n.write("write -P 3 0 4k")
	r := n.run(to)
	if r.Continued == "" || r.Read > 24*mib {
		t.Errorf("the run did not continue: %+v", r)
	}
	n.compare(n.url, filepath.Join(to, r.Point.Images[0].File))

	runTool(n.ctx, t, "umount", "--lazy", to)
	n.refused(run, "is empty, but volume V was backed up there")
	if left, err := os.ReadDir(to); err != nil || len(left) > 0 {
		t.Errorf("the mount point has %v, %v", left, err)
	}
	runTool(n.ctx, t, "mount", device.Path, to)

	thaw := freeze(n.ctx, t, to)
	n.refused(run+" --timeout 1s", "no progress for 1s")
	n.write("write -P 4 0 4k")
	thaw()
	labtest.Check(t, lab.Poll(time.Minute, func() error { return n.Script(n.ctx, "backup points --from "+to) }))
	if r = n.run(to); r.Read > mib {
		t.Errorf("the chain was lost: %+v", r)
	}
	n.compare(n.url, filepath.Join(to, r.Point.Images[0].File))
	labtest.Check(t, n.Stop())
}

// runFromTwoNodes stalls a run at its destination. Another node is refused there, and can end the
// run. It then writes a point without becoming the coordinator.
func runFromTwoNodes(c *labtest.Cluster, w *load.ChainWriters, to string) {
	c.T.Helper()
	coordinator := c.CurrentCoordinator()
	first, second := c.Others(coordinator)[0].API, c.Others(coordinator)[1].API
	order := api.RunBackup{Volume: lab.ClusterVolume, To: to}
	_, err := first.RunBackup(c.Ctx, order)
	c.Check(err)
	thaw, ended := freeze(c.Ctx, c.T, to), make(chan error, 1)
	go func() { _, err := first.RunBackup(c.Ctx, order); ended <- err }()
	var all []api.Backup
	c.AwaitWithin(time.Minute, "the stalled run", func() error {
		if all, err = first.Backups(c.Ctx); len(all) != 1 || all[0].Silent != "" {
			return fmt.Errorf("backups %+v: %w", all, err)
		}
		return nil
	})
	_, err = second.RunBackup(c.Ctx, order)
	apitest.WantRefusal(c.T, err, api.Busy, all[0].ID)
	apitest.WantRefusal(c.T, second.EndBackup(c.Ctx, lab.ClusterVolume), api.NotFound)
	c.Check(w.AwaitProgress(20))
	c.Check(second.EndBackup(c.Ctx, all[0].ID))
	apitest.WantRefusal(c.T, <-ended, api.Failed, "on request")
	thaw()

	var r api.BackupRun
	c.AwaitWithin(time.Minute, "the next run", func() error { r, err = second.RunBackup(c.Ctx, order); return err })
	if now, err := c.Coordinator(c.Ctx); err != nil || now != coordinator || r.Point.Images[0].Full {
		c.T.Errorf("the coordinator has moved (%v), or this is no increment: %+v", err, r)
	}
	var copies [][]byte
	raw := filepath.Join(c.T.TempDir(), "raw")
	for _, f := range r.Point.Images[:images] {
		runTool(c.Ctx, c.T, "qemu-img", "convert", filepath.Join(to, f.File), raw)
		data, err := os.ReadFile(raw)
		c.Check(err)
		copies = append(copies, data)
	}
	c.Check(w.VerifyCopies(copies))
}

package backup

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

// TestRestoreInPlace restores a mapped image while a host is logged in to another node.
func TestRestoreInPlace(t *testing.T) {
	c := newCluster(t)
	ctx, l := c.Ctx, c.Lab
	to, asked, other := l.Path("destination"), c.Nodes[1], c.Nodes[2]
	n := &singleNode{Lunard: asked.Lunard, t: t, ctx: ctx, lab: l, url: other.URL(target(0))}
	identity := func() string { return runTool(ctx, t, "iscsi-inq", "-e", "1", "-c", "128", n.url) }
	backUp := func() api.BackupRun {
		return ctlJSON[api.BackupRun](n, "backup", "run", lab.ClusterVolume, "--image", image(0), "--to", to)
	}
	n.write("write -P 1 0 1M", "write -P 2 30M 1M")
	saved, first, was := n.export(image(0)), backUp(), identity()
	n.script("snapshot create "+image(0)+" --name own", "image resize "+image(0)+" --size 48M")
	c.AwaitWithin(limit, "the new size", func() error {
		_, err := lab.QemuIO(ctx, n.url, "write -P 3 40M 1M")
		return err
	})
	n.write("write -P 4 0 2M")
	replaced := n.export(image(0))
	backUp()
	n.script("image hook " + image(0) + " --before true --after true")

	host, err := load.Login(ctx, other.Portal(), target(0), "iqn.2026-01.lunar.test:host", 1, limit)
	labtest.Check(t, err)
	defer host.Close()
	read := func() (data []byte, attentions []uint32) {
		for {
			r, err := host.Do(load.Read(0, 4096), nil, 4096)
			labtest.Check(t, err)
			if r.Key() != 6 {
				labtest.Check(t, r.Err())
				return r.Data, attentions
			}
			attentions = append(attentions, r.Sense)
		}
	}
	restore := fmt.Sprintf("backup restore %s --from %s --point %s --in-place", image(0), to, first.Point.Name)
	n.refused(restore, "is logged in")
	if data, _ := read(); data[0] != 4 {
		t.Fatal("a refused restore has changed the image")
	}
	done := ctlJSON[api.ReplacedImage](n, strings.Fields(restore+" --force")...)
	const capacityChanged = 0x062a09
	if data, attentions := read(); !bytes.Equal(data, bytes.Repeat([]byte{1}, 4096)) ||
		!slices.Contains(attentions, capacityChanged) {
		t.Fatalf("the host reads %d after the unit attentions %06x", data[0], attentions)
	}
	if im := done.Image; im.Size != imageSize || im.Allocated > imageSize/2 || len(done.Warnings) > 0 || identity() != was {
		t.Errorf("%+v, %s", done, identity())
	}
	for _, node := range c.Nodes {
		n.compare(saved, node.URL(target(0)))
	}
	n.compare(replaced, n.export(image(0)+"@"+done.Snapshot))
	if hook := ctlJSON[api.Hook](n, "image", "hook", image(0)); hook.Before != "true" {
		t.Errorf("%+v", hook)
	}

	n.write("write -P 5 8M 4k")
	n.compare(n.url, filepath.Join(to, backUp().Point.Images[0].File))
	n.script("target unmap --force "+target(0)+" 0", "snapshot revert --force "+image(0)+"@own",
		"snapshot revert --force "+image(0)+"@"+done.Snapshot, "target map "+target(0)+" "+image(0))
	labtest.Check(t, other.AwaitLUN(ctx, target(0)))
	if n.compare(replaced, n.url); identity() != was {
		t.Error("the image has not kept its identity beyond its LUN:", identity())
	}
}

// TestRestoreInPlaceChangesNothingUnlessItCan lets it meet damage and a full volume.
func TestRestoreInPlaceChangesNothingUnlessItCan(t *testing.T) {
	n, to := newSingleNode(t, 64*mib), t.TempDir()
	n.write("write -P 1 0 24M", "write -P 1 24M 24M")
	saved, file := n.export("V/disk.img"), filepath.Join(to, n.run(to).Point.Images[0].File)
	n.write("write -P 2 0 1M")
	present, restore := n.export("V/disk.img"), "backup restore V/disk.img --in-place --force --from "+to
	unchanged := func() {
		t.Helper()
		n.compare(present, n.url)
		if all := ctlJSON[[]api.Snapshot](n, "snapshot", "list", "V"); len(all) != 1 {
			t.Fatalf("%+v", all)
		}
	}
	small, err := n.lab.Loop("small", 320*mib)
	labtest.Check(t, err)
	n.script("volume add "+small.Path+" --name W --format xfs", "image create W/thick.img --size 1M --thick")
	free := ctlJSON[api.VolumeDetail](n, "volume", "show", "W").Free
	n.script(fmt.Sprint("image create W/filler.img --thick --size ", free/mib*mib-40*mib))
	n.refused(restore+" --as W/thick.img", "holds 64MiB, volume W has")
	n.refused(restore+" --as W/deleted.img", "holds 48MiB, volume W has")
	n.script("image delete --force W/filler.img")
	if r := ctlJSON[api.ReplacedImage](n, strings.Fields(restore+" --as W/thick.img")...); r.Image.Allocated < 64*mib {
		t.Errorf("it is not thick any more: %+v", r)
	}

	whole, err := os.ReadFile(file)
	labtest.Check(t, err)
	damaged := slices.Clone(whole)
	damaged[len(damaged)/2] ^= 1
	labtest.Check(t, os.WriteFile(file, damaged, 0o600))
	n.refused(restore, "cannot be restored")
	unchanged()
	n.refused("backup restore V/disk.img --force --from "+to, "--in-place")
	labtest.Check(t, os.WriteFile(file, whole, 0o600))
	n.script(restore)
	n.compare(saved, n.url)
}

// TestRestoreInPlaceOfLostImage deletes a mapped image's file, and then the image when it is not mapped.
func TestRestoreInPlaceOfLostImage(t *testing.T) {
	n, to := newSingleNode(t, 8*mib), t.TempDir()
	identity := func() string { return runTool(n.ctx, t, "iscsi-inq", "-e", "1", "-c", "128", n.url) }
	n.write("write -P 1 1M 1M")
	saved, was := n.export("V/disk.img"), identity()
	n.run(to)
	n.withPlainVolume(func(root string) { labtest.Check(t, os.Remove(root+"/disk.img")) })
	restore := strings.Fields("backup restore V/disk.img --in-place --force --from " + to)
	if r := ctlJSON[api.ReplacedImage](n, restore...); r.Snapshot != "" || identity() != was {
		t.Errorf("%+v, %s", r, identity())
	}
	n.compare(saved, n.url)

	n.script("target unmap --force "+diskTarget+" 0", "image rename V/disk.img V/other.img")
	if r := ctlJSON[api.ReplacedImage](n, restore...); r.Image.Path != "other.img" {
		t.Errorf("%+v", r)
	}
	n.script("image delete --force V/other.img", strings.Join(restore, " "), "target map "+diskTarget+" V/disk.img")
	if n.compare(saved, n.url); identity() != was {
		t.Error("a deleted image has come back as another disk:", identity())
	}
}

// TestRestoreInPlaceIsKilled kills lunard at moments that are spread over the time of a restore.
func TestRestoreInPlaceIsKilled(t *testing.T) {
	rounds := map[bool]int{false: 1, true: 10}[long]
	n, to := newSingleNode(t, 16*mib), t.TempDir()
	n.write("write -P 1 0 16M")
	saved := n.export("V/disk.img")
	n.run(to)
	n.write("write -P 2 0 16M")
	present, restore := n.export("V/disk.img"), "backup restore V/disk.img --in-place --force --from "+to
	began := time.Now()
	n.script(restore)
	took := time.Since(began)
	for round := range rounds {
		n.write("write -P 2 0 16M")
		ended := make(chan error, 1)
		go func() { ended <- n.Script(n.ctx, restore) }()
		time.Sleep(took * time.Duration(2*round+1) / time.Duration(2*rounds))
		n.Kill()
		failure := <-ended
		labtest.Check(t, n.Start(n.ctx))
		labtest.Check(t, lab.Poll(limit, func() error { _, err := lab.QemuIO(n.ctx, n.url, "read 0 4k"); return err }))
		isNew := lab.Equal(n.ctx, saved, n.url) == nil
		if t.Log("restored:", isNew); !isNew {
			if failure == nil {
				t.Fatal("it has reported success, and the image is not restored")
			}
			n.compare(present, n.url)
		}
	}
	var uptime time.Duration // grows until the sweep has had its turn; only a stopped node's volume can be seen
	labtest.Check(t, lab.Poll(limit, func() error {
		uptime += time.Second
		time.Sleep(uptime)
		var left []string
		n.withPlainVolume(func(root string) { left, _ = filepath.Glob(root + "/.transfer/*/*") })
		if len(left) > 0 {
			return fmt.Errorf("%v is left", left)
		}
		return nil
	}))
}

// withPlainVolume stops lunard while use has the volume as a plain mount.
func (n *singleNode) withPlainVolume(use func(root string)) {
	labtest.Check(n.t, n.Stop())
	mount, err := n.lab.Mount(n.device.Path, fmt.Sprint("plain-", n.PID()), "xfs", 0)
	labtest.Check(n.t, err)
	use(mount.Path)
	labtest.Check(n.t, mount.Close())
	labtest.Check(n.t, n.Start(n.ctx))
	labtest.Check(n.t, lab.Poll(limit, func() error { return n.Script(n.ctx, "image list V") }))
}

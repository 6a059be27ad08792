package move

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

// calmWork leaves the last part of a disk of 16 MiB or more alone.
var calmWork = workload{span: 12 * mib, pause: 2 * time.Millisecond, unmaps: true}

// An image moves to another name and back. Its hosts notice nothing, and it keeps all that it was given.
func TestMoveUnderWrites(t *testing.T) {
	c := newTwoVolumes(t, lab.ClusterConfig{})
	emptyFirst, emptyOther := c.free(first), c.free(other)
	d := c.createDisk(first+"/vms/a.img", 256*mib, 8*mib, "")
	c.write(d, 255*mib, mib)
	monday := c.snapshot(d, "monday")
	c.giveSettings(d.image)
	hosts := c.reserve(d)
	views, settings := c.viewsOf(hosts), c.settingsOf(d.image)

	for _, to := range []string{other + "/new/folder/b.img", first + "/vms/a.img"} {
		w := c.startWriters(d, calmWork, hosts...)
		t.Log(c.Ctl("image move %s %s", d.image, to))
		w.stop()
		if _, err := c.api.Image(c.Ctx, d.image); api.CodeOf(err) != api.NotFound {
			t.Errorf("%s after its move: %v", d.image, err)
		}
		d.image = to
		if now := c.viewsOf(hosts); !slices.Equal(now, views) {
			t.Errorf("the hosts saw\n%s\nand see\n%s", views, now)
		}
		if now := c.settingsOf(to); now != settings {
			t.Errorf("the image had\n%s\nand has\n%s", settings, now)
		}
		if im := c.image(to); im.Allocated > calmWork.span+mib+slack || len(im.Mapped) != 1 {
			t.Errorf("the thin image is %+v", im)
		}
		for _, n := range c.Nodes {
			c.Check(c.logIn(d, n).isKeptOut())
		}
		c.serves(d)
		c.Check(monday.CompareExport(c.Ctx, c.last().Lunard, to+"@monday"))
		if to != first+"/vms/a.img" {
			c.regains(first, emptyFirst)
		}
	}
	c.regains(other, emptyOther)
	c.finish(d.image, d.image+"@monday")
}

func (c *twoVolumes) giveSettings(image string) {
	c.T.Helper()
	c.Ctl("image hook %s --before true --after true --limit 7s", image)
	c.Ctl("image limit %s --iops 5000", image)
	c.Check(os.Chown(c.file(image), 107, 108))
	c.Check(os.Chmod(c.file(image), 0o640))
	c.Check(unix.Setxattr(c.file(image), "user.colour", []byte("blue"), 0))
}

func (c *twoVolumes) settingsOf(image string) string {
	c.T.Helper()
	hook, err := c.api.Hook(c.Ctx, image)
	c.Check(err)
	hook.Image = ""
	limit, err := c.api.ImageLimit(c.Ctx, image)
	c.Check(err)
	return fmt.Sprintf("%+v, %+v, %s", hook, limit.IOLimit, c.metadataOf(image))
}

// metadataOf returns a file's owner, mode and attributes.
func (c *twoVolumes) metadataOf(image string) string {
	c.T.Helper()
	var stat unix.Stat_t
	c.Check(unix.Stat(c.file(image), &stat))
	text, buffer := fmt.Sprintf("%d:%d %o", stat.Uid, stat.Gid, stat.Mode), make([]byte, 4096)
	n, err := unix.Listxattr(c.file(image), buffer)
	c.Check(err)
	names := bytes.FieldsFunc(bytes.Clone(buffer[:n]), func(r rune) bool { return r == 0 })
	slices.SortFunc(names, bytes.Compare)
	for _, name := range names {
		n, err := unix.Getxattr(c.file(image), string(name), buffer)
		c.Check(err)
		text += fmt.Sprintf(" %s=%q", name, buffer[:n])
	}
	return text
}

// reserve returns a registered host at each node. The first has reserved the disk and turned its write cache off.
func (c *twoVolumes) reserve(d *disk) (hosts []*host) {
	c.T.Helper()
	order := func(h *host, cdb, list []byte) {
		_, err := h.do(cdb, list, 0)
		c.Check(err)
	}
	for i, n := range c.Nodes {
		h, key := c.logIn(d, n), uint64(i+1)
		cdb, list := load.ReserveOut(load.PRRegister, 0, 0, key)
		order(h, cdb, list)
		if hosts = append(hosts, h); i == 0 {
			cdb, list = load.ReserveOut(load.PRReserve, load.WriteExclusiveRO, key, 0)
			order(h, cdb, list)
			cacheOff := []byte{4: 0x08, 5: 0x12, 23: 0}
			order(h, []byte{0x15, 0x10, 4: byte(len(cacheOff)), 5: 0}, cacheOff)
		}
	}
	return hosts
}

func (c *twoVolumes) viewsOf(hosts []*host) (views []string) {
	c.T.Helper()
	for _, h := range hosts {
		view, err := h.view()
		c.Check(err)
		views = append(views, view)
	}
	return views
}

// Snapshots arrive with their content and time, and take no more space than they did. After a revert the image
// shares its blocks with an old one, and not with the newest.
func TestSnapshotsGoAlong(t *testing.T) {
	c := newTwoVolumes(t, lab.ClusterConfig{})
	emptyFirst, emptyOther := c.free(first), c.free(other)
	d := c.createDisk(first+"/a.img", 64*mib, 16*mib, "")
	twins := map[string]lab.TwinFile{"one": c.snapshot(d, "one")}
	c.write(d, mib, mib)
	c.Check(d.twin.Do(c.Ctx, c.last().URL(d.target), "write -z -u 14M 2M"))
	twins["two"] = c.snapshot(d, "two")
	c.write(d, 2*mib, 10*mib)
	twins["three"] = c.snapshot(d, "three")

	c.Ctl("target unmap %s 0 --force", d.target)
	c.Await("revert", func() error { _, err := c.TryCtl("snapshot revert %s@one --force", d.image); return err })
	var err error
	d.twin, err = twins["one"].Copy(c.Ctx, "reverted")
	c.Check(err)
	c.export(d)
	c.write(d, 40*mib, mib)
	twins["four"] = c.snapshot(d, "four")
	c.write(d, 0, mib)
	const used = (16 + 1 + 10 + 1 + 1) * mib

	before := c.snapshotsOn(first)
	c.move(d, other)
	if after := c.snapshotsOn(other); !slices.Equal(after, before) || len(c.snapshotsOn(first)) > 0 {
		t.Errorf("the snapshots were\n%q\nand are\n%q", before, after)
	}
	names := []string{d.image}
	for name, twin := range twins {
		names = append(names, d.image+"@"+name)
		c.Check(twin.CompareExport(c.Ctx, c.last().Lunard, d.image+"@"+name))
	}
	c.serves(d)
	c.regains(other, emptyOther-used)
	c.regains(first, emptyFirst)

	c.Ctl("target unmap %s 0 --force", d.target) // they are still this image's
	c.Await("revert", func() error { _, err := c.TryCtl("snapshot revert %s@three --force", d.image); return err })
	c.Check(twins["three"].CompareExport(c.Ctx, c.last().Lunard, d.image))
	c.finish(names...)
}

func (c *twoVolumes) snapshotsOn(volume string) (lines []string) {
	c.T.Helper()
	all, err := c.api.Snapshots(c.Ctx, volume)
	c.Check(err)
	for _, s := range all {
		lines = append(lines, fmt.Sprintf("%s@%s: %d bytes, taken %v", s.Path, s.Name, s.Size, s.Taken.UTC()))
	}
	return lines
}

// A drain takes files of all kinds along, and joins the images of one snapshot again.
func TestDrain(t *testing.T) {
	c := newTwoVolumes(t, lab.ClusterConfig{})
	empty := c.free(first)
	thick := c.createDisk(first+"/thick.img", 24*mib, mib, "--thick")
	written := c.createDisk(first+"/vms/written.img", 2*mib, 2*mib, "") // thin, although it has no hole
	c.Ctl("image create %s/vms/blank.img --size 1T", first)
	c.Ctl("snapshot create %s %s/vms/blank.img --name both --wait", written.image, first)
	files := map[string][]byte{"odd.iso": labtest.RandomBytes(mib + 333), "short": {1}, "empty": {}}
	metadata := map[string]string{}
	for name, data := range files {
		c.Check(os.WriteFile(c.file(first+"/"+name), data, 0o604))
	}
	paths := []string{"thick.img", "vms/written.img", "vms/blank.img", "odd.iso", "short", "empty"}
	for _, name := range paths {
		metadata[name] = c.metadataOf(first + "/" + name)
	}
	snapshots := c.snapshotsOn(first)

	w := c.startWriters(thick, workload{span: 4 * mib, pause: calmWork.pause})
	t.Log(c.Ctl("volume drain %s --force", first))
	w.stop()
	c.serves(thick)
	c.serves(written)
	for name, want := range files {
		if got, err := os.ReadFile(c.file(other + "/" + name)); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s differs: %d bytes for %d, %v", name, len(got), len(want), err)
		}
	}
	names := []string{other + "/vms/written.img@both", other + "/vms/blank.img@both"}
	for _, name := range paths {
		if names = append(names, other+"/"+name); c.metadataOf(other+"/"+name) != metadata[name] {
			t.Errorf("%s had %s, and has %s", name, metadata[name], c.metadataOf(other+"/"+name))
		}
	}
	if im := c.image(other + "/thick.img"); im.Allocated < im.Size {
		t.Errorf("the thick image is %+v", im)
	}
	if im := c.image(other + "/vms/blank.img"); im.Allocated > 0 || im.Size != 1<<40 {
		t.Errorf("the blank image is %+v", im)
	}
	if now := c.snapshotsOn(other); !slices.Equal(now, snapshots) {
		t.Errorf("the snapshots were %q, and are %q", snapshots, now)
	}
	c.regains(first, empty)
	c.finish(names...)
}

// ext4 has no clones, so the move copies from the image itself.
func TestFromExt4AndBack(t *testing.T) {
	c := newTwoVolumes(t, lab.ClusterConfig{Format: "ext4"})
	d := c.createDisk(first+"/a.img", 64*mib, 8*mib, "")
	for _, to := range []string{other, first} {
		w := c.startWriters(d, calmWork)
		d.image = c.ends(c.begin(d.image, to, 16*mib), api.MoveDone).To
		w.stop()
		c.serves(d)
	}
	c.finish(d.image)
}

// A full volume is the usual reason for a move. Its hosts' overwrites need no space, and must not come to need any.
func TestFromFullVolume(t *testing.T) {
	c := newTwoVolumes(t, lab.ClusterConfig{})
	d := c.createDisk(first+"/a.img", 24*mib, 24*mib, "")
	c.fill(first, 2*mib)
	c.attentions = append(c.attentions, spaceIsLow)
	w := c.startWriters(d, workload{span: 24 * mib, pause: calmWork.pause})
	d.image = c.ends(c.begin(d.image, other, 16*mib), api.MoveDone).To
	w.stop()
	c.serves(d)
	c.regains(first, 24*mib)
	c.finish(d.image, first+"/filler.img")
}

func TestCancel(t *testing.T) {
	c := newTwoVolumes(t, lab.ClusterConfig{})
	d := c.createDisk(first+"/a.img", slowSize, slowSize, "")
	monday := c.snapshot(d, "monday")
	empty := c.free(other)
	w := c.startWriters(d, calmWork)
	m := c.beginSlowly(d.image, other)
	if images, err := c.api.Images(c.Ctx, other); err != nil || len(images) > 0 {
		t.Errorf("the destination shows %+v, %v", images, err)
	}
	c.cancel(m)
	c.regains(other, empty)
	w.stop()
	c.serves(d)
	c.Check(monday.CompareExport(c.Ctx, c.last().Lunard, d.image+"@monday"))
	c.finish(d.image, d.image+"@monday")
}

func (c *twoVolumes) cancel(m api.ImageMove) {
	c.T.Helper()
	_, err := c.api.CancelImageMove(c.Ctx, m.ID, false)
	c.Check(err)
	c.ends(m, api.MoveCanceled)
}

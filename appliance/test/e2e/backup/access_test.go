package backup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

const readerName = "iqn.2008-11.org.linux-kvm" // QEMU's default

func (n *singleNode) mapBackup(from string, flags ...string) (m api.BackupMapping, url string) {
	n.t.Helper()
	out := ctlJSON[struct {
		api.BackupMapping
		CHAP api.AttachmentCHAP
	}](n, append([]string{"backup", "map", "V/disk.img", "--from", from, "--allow", readerName}, flags...)...)
	credentials := "://" + out.CHAP.User + "%" + out.CHAP.Secret + "@"
	return out.BackupMapping, strings.Replace(n.Export(out.Target, 0).URLs[0], "://", credentials, 1)
}

func TestMappedPoint(t *testing.T) {
	n, dir := newSingleNode(t, 16*mib), t.TempDir()
	n.write("write -P 1 0 8M")
	n.run(dir, "--compress")
	n.write("write -P 2 1M 4k", "discard 4M 1M")
	point, want := n.run(dir).Point.Name, n.export("V/disk.img")
	m, url := n.mapBackup(dir, "--read-only")
	for range 2 {
		n.write("write -P 3 0 16M")
		n.run(dir, "--keep", "1")
	}
	n.script("backup unpin V --from "+dir+" --point "+point, "backup prune V --keep 1 --from "+dir)
	n.refused("backup delete V --all --force --from "+dir, "is mapped")
	n.compare(want, url)
	if _, err := lab.QemuIO(n.ctx, n.Export(m.Target, 0).URLs[0], "read 0 4k"); err == nil {
		t.Error("a host has logged in without the secret")
	}
	if _, err := lab.QemuIO(n.ctx, url, "write 0 4k"); err == nil {
		t.Error("a read-only mapping was written")
	}
	if _, err := lab.Run(n.ctx, "iscsi-inq", "-i", "iqn.2026-01.lunar.test:other", url); err == nil {
		t.Error("another initiator has logged in")
	}
	n.script("backup pin V --from "+dir+" --point "+point, "backup unmap --force "+m.ID, "backup prune V --keep 1 --from "+dir)
	n.refused("backup delete V --from "+dir+" --point "+point, "is pinned")
	n.mapBackup(dir, "--point", point)
	labtest.Check(t, errors.Join(n.Stop(), n.Start(n.ctx)))
	n.script("backup unpin V --from "+dir+" --point "+point, "backup prune V --keep 1 --from "+dir)
	if all := ctlJSON[[]api.BackupPoint](n, "backup", "points", "--from", dir); len(all) != 1 || all[0].Pinned {
		t.Errorf("the points are %+v", all)
	}
	n.script("backup begin V")
	m, _ = n.mapBackup(dir)
	pinned := ctlJSON[api.PinnedBackup](n, "backup", "pin", "V", "--from", dir)
	for _, warnings := range [][]string{m.Warnings, pinned.Warnings} {
		if len(warnings) != 1 || !strings.Contains(warnings[0], "a running backup") {
			t.Errorf("the warnings during a backup are %q", warnings)
		}
	}
	n.script("backup end V")
	for range 15 {
		if m, _ = n.mapBackup(dir); len(m.Warnings) > 0 {
			t.Errorf("the warnings without a backup are %q", m.Warnings)
		}
	}
	n.refused("backup map V/disk.img --allow "+readerName+" --from "+dir, "at most 16")
}

// The first block of a mapped point must not wait for work that grows with the image.
func TestMappedPointOpensAtOnce(t *testing.T) {
	if !long {
		t.Skip("it writes 11 GiB: make suite NAME=backup")
	}
	n, dir := newSingleNode(t, 10*gib), t.TempDir()
	bytesRead := func() (count int64) {
		counters, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", n.PID()))
		labtest.Check(t, err)
		_, err = fmt.Sscanf(string(counters), "rchar: %d", &count)
		labtest.Check(t, err)
		return count
	}
	var off int64
	for _, size := range []int64{gib, 10 * gib} {
		for ; off < size; off += 256 * mib {
			n.write(fmt.Sprintf("write -P 7 %d 256M", off))
		}
		n.run(dir)
		began, before := time.Now(), bytesRead()
		_, url := n.mapBackup(dir)
		out := runTool(n.ctx, t, "qemu-io", "-r", "-f", "raw", "-c", "read -P 7 0 4k", url)
		took := time.Since(began)
		t.Logf("%d GiB: the first block after %v", size/gib, took)
		bars.AtMost(t, "reading the first block", took, 5*time.Second)
		if read := bytesRead() - before; read > 4*mib || strings.Contains(out, "failed") {
			t.Errorf("lunard has read %d bytes: %s", read, out)
		}
	}
}

// A clone's backup outlives its origin's, and restores over an origin that has changed.
func TestCloneOfAnExpiredOrigin(t *testing.T) {
	n, dir := newSingleNode(t, 16*mib), t.TempDir()
	n.write("write -P 1 0 8M")
	n.run(dir)
	n.script("image clone V/disk.img V/clone.img", "image resize V/clone.img --size 20MiB")
	n.write("write -P 2 1M 4k", "write -P 2 9M 4k")
	want := n.export("V/clone.img")
	if f := n.run(dir).Point.Images[0]; f.Image != "V/clone.img" || f.Stored > mib {
		t.Errorf("the clone is stored as %+v", f)
	}
	n.write("write -P 3 7M 5M", "discard 0 1M")
	n.checkRestore(want, "V/clone.img", dir)
	n.script("backup restore V/clone.img --in-place --from " + dir)
	n.compare(want, n.export("V/clone.img"))
	n.script("target delete --force "+diskTarget, "image delete --force V/disk.img", "backup delete V/disk.img --from "+dir)
	n.compare(want, filepath.Join(dir, n.run(dir, "--keep", "1").Point.Images[0].File))
	n.checkRestore(want, "V/clone.img", dir)
}

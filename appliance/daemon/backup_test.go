package daemon

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/clusterfs"
	"lunar/appliance/service/clusterfs/content"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

// runTool runs a program that appliance/test/packages.sh installs.
func runTool(t *testing.T, argv ...string) (string, error) {
	t.Helper()
	if _, err := exec.LookPath(argv[0]); err != nil {
		t.Skipf("%v: run appliance/test/packages.sh client", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	out, err := exec.CommandContext(ctx, argv[0], argv[1:]...).CombinedOutput()
	if err != nil {
		return string(out), fmt.Errorf("%v: %w: %s", argv, err, out)
	}
	return string(out), nil
}

func nanosPtr(d time.Duration) *int64 { n := d.Nanoseconds(); return &n }

// TestBackup covers the life cycle of backups on one node.
func TestBackup(t *testing.T) {
	b := newTestNode(t)
	device := b.disk()
	b.start()
	b.exportImage(device)
	must(t, qemuIO(t, b.portal(), "", "write -P 1 0 8M", "write -P 2 32M 1M"))
	full := b.fullBackup(t)
	must(t, qemuIO(t, b.portal(), "", "write -P 3 1M 64k", "write -P 4 48M 1M"))
	b.incrementalBackup(t, full)
	b.attachedBackup(t)
	b.limitedBackup(t)
	b.stoppedBackup(t)
	b.interruptedBackup(t)
}

// interruptedBackup records backups as a killed daemon leaves them. The sweep must delete their
// snapshots, but not another one of the same name.
func (b *testNode) interruptedBackup(t *testing.T) {
	t.Helper()
	ctx, n := t.Context(), b.daemon.parts
	v := n.volumes.All()[0]
	for _, name := range []string{"cutoff", "namesake"} {
		_, err := b.snapshot(name, true)
		must(t, err)
	}
	all, err := b.client.Snapshots(ctx, "Volume1")
	must(t, err)
	must(t, b.withAttachment(func(att *volumes.Attachment) error {
		all, err := att.IO.Snapshots(ctx)
		for _, s := range all {
			u := records.UnfinishedBackup{ID: s.Name, Snapshot: s.Name, Set: uint64(s.Set), Taken: s.Taken}
			switch s.Name {
			case "cutoff":
			case "namesake":
				u.Taken--
			default:
				continue
			}
			err = errors.Join(err, n.backups.RecordUnfinished(ctx, v, u))
		}
		return err
	}))
	b.restart()
	eventually.True(t, "the snapshot of a backup that was cut off is removed", func() bool {
		left, err := b.client.Snapshots(ctx, "Volume1")
		return err == nil && len(left) == len(all)-1
	})
	b.checkNoSnapshot("cutoff")
	eventually.True(t, "nothing is recorded any more", func() bool {
		record, err := b.daemon.db.Volume(ctx, v.ID)
		return err == nil && len(record.UnfinishedBackups) == 0
	})
}

// withAttachment borrows the volume's attachment for the duration of call.
func (b *testNode) withAttachment(call func(*volumes.Attachment) error) error {
	return b.daemon.parts.volumes.With("Volume1", func(_ *volumes.Volume, att *volumes.Attachment) error { return call(att) })
}

func (b *testNode) fullBackup(t *testing.T) (copied string) {
	t.Helper()
	ctx := t.Context()
	_, err := b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/dir/other.img", Size: 1 << 20})
	must(t, err)
	began, err := b.client.BeginBackup(ctx, api.BeginBackup{Volume: "Volume1", Snapshot: "monday",
		WaitNS: nanosPtr(100 * time.Millisecond)})
	must(t, err)
	if len(began.Images) != 2 || began.Images[0].Image != "Volume1/dir/other.img" ||
		began.Images[1].Data < 9<<20 || began.Images[1].Changed != nil {
		t.Fatalf("%+v", began)
	}
	b.checkSecondBackup(t, began)
	b.checkChangesGoOn(t, began)
	// The first write unshares blocks, and the second allocates some.
	must(t, qemuIO(t, b.portal(), "", "write -P 9 0 64k", "write -P 9 60M 64k"))
	copied = filepath.Join(t.TempDir(), "copy")
	_, err = runTool(t, "nbdcopy", began.Images[1].URI, copied)
	must(t, err)
	_, err = runTool(t, "qemu-io", "-r", "-f", "raw", "-c", "read -P 1 0 8M", "-c", "read -P 2 32M 1M", "-c", "read -P 0 60M 64k", copied)
	must(t, err)
	if _, err = runTool(t, "qemu-io", "-f", "raw", "-c", "write 0 4k", began.Images[1].URI); err == nil {
		t.Error("a backup was written to")
	}
	b.checkBackupFiles(t, began)
	all, err := b.client.Backups(ctx)
	must(t, err)
	if len(all) != 1 || all[0].ID != began.ID || all[0].Images[1].Read < 9<<20 {
		t.Errorf("%+v", all)
	}
	must(t, b.client.EndBackup(ctx, "Volume1"))
	b.checkReleased(t, began, true)
	apitest.WantRefusal(t, b.client.EndBackup(ctx, "Volume1"), api.NotFound, "no such backup")
	must(t, qemuIO(t, b.portal(), "", "read -P 9 0 64k"))
	return copied
}

// checkBackupFiles checks the backup's files in the namespace.
func (b *testNode) checkBackupFiles(t *testing.T, began api.Backup) {
	t.Helper()
	ns, ctx := b.daemon.parts.files, t.Context()
	if all := ns.Volumes(); len(all) != 2 || all[1].Name != ".backup" {
		t.Fatalf("%+v", all)
	}
	disk := began.ID + "/disk.img"
	for folder, want := range map[string]string{"": began.ID, began.ID: began.ID + "/dir " + disk,
		began.ID + "/dir": began.ID + "/dir/other.img"} {
		listed, err := ns.List(ctx, content.BackupFolder, folder)
		must(t, err)
		var got []string
		for _, f := range listed {
			got = append(got, f.Path)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%q has %q", folder, got)
		}
	}
	const folder, image = syscall.S_IFDIR | 0o755, syscall.S_IFREG | 0o600
	for path, want := range map[string]uint32{"": folder, disk: image, began.ID: folder,
		began.ID + "/dir": folder, began.ID + "/no": 0, "no/disk.img": 0} {
		f, err := ns.Stat(ctx, content.BackupFolder, path)
		if f.Mode != want || want == 0 && !errors.Is(err, syscall.ENOENT) || path == disk && f.Size != 64<<20 {
			t.Errorf("stat %s: %+v %v", path, f, err)
		}
	}
	for what, err := range map[string]error{"create": ns.Make(ctx, content.BackupFolder, "x", clusterfs.NewFile{}),
		"delete": ns.Delete(ctx, content.BackupFolder, disk),
		"rename": ns.Rename(ctx, content.BackupFolder, disk, "x", true), "resize": ns.Resize(ctx, content.BackupFolder, disk, 0),
		"chmod":     ns.Change(ctx, content.BackupFolder, disk, 0, clusterfs.Change{}),
		"set xattr": ns.SetAttribute(ctx, content.BackupFolder, disk, 0, clusterfs.Attribute{})} {
		if !errors.Is(err, syscall.EROFS) {
			t.Errorf("%s: %v", what, err)
		}
	}
	opened, err := ns.Open(ctx, content.BackupFolder, disk)
	must(t, err)
	im, ok := opened.(*volume.Image)
	p := make([]byte, 8<<20)
	if _, err := im.ReadAt(p, 0); !ok || err != nil || !bytes.Equal(p, bytes.Repeat([]byte{1}, len(p))) {
		t.Error("read:", err)
	}
	if _, err := im.WriteAt(p[:4096], 0); !errors.Is(err, syscall.EROFS) {
		t.Error("write:", err)
	}
	must(t, opened.Close(ctx))
}

// checkSecondBackup runs another backup beside began. The sweep must spare both.
func (b *testNode) checkSecondBackup(t *testing.T, began api.Backup) {
	t.Helper()
	ctx, parts := t.Context(), b.daemon.parts
	_, err := b.snapshot("base", true)
	must(t, err)
	second, err := b.client.BeginBackup(ctx, api.BeginBackup{Volume: "Volume1", Snapshot: "second", Since: "base"})
	must(t, err)
	must(t, parts.backups.Sweep(ctx, parts.volumes.All()[0]))
	if stats := parts.backups.Stats(); len(stats) != 1 {
		t.Errorf("one volume has the metrics %+v", stats)
	}
	apitest.WantRefusal(t, b.client.DeleteSnapshot(ctx, "Volume1@base", true), api.Busy, second.ID)
	apitest.WantRefusal(t, b.client.EndBackup(ctx, "Volume1"), api.Invalid, began.ID, second.ID)
	must(t, b.client.EndBackup(ctx, second.ID))
	must(t, b.client.DeleteSnapshot(ctx, "Volume1@second", true))
	must(t, b.client.DeleteSnapshot(ctx, "Volume1@base", true))
}

// checkChangesGoOn changes an image of a running backup in every way.
func (b *testNode) checkChangesGoOn(t *testing.T, began api.Backup) {
	t.Helper()
	ctx, c := t.Context(), b.client
	done := func(_ any, err error) { t.Helper(); must(t, err) }
	done(c.ChangeImage(ctx, "Volume1/dir/other.img", api.ChangeImage{Name: "Volume1/x.img"}))
	done(c.ChangeImage(ctx, "Volume1/x.img", api.ChangeImage{Size: 2 << 20}))
	done(c.CreateImage(ctx, api.CreateImage{Image: "Volume1/dir/other.img", Size: 3 << 20}))
	done(c.CreateImage(ctx, api.CreateImage{Image: "Volume1/clone.img", From: "Volume1/x.img"}))
	done(c.CreateSnapshot(ctx, api.CreateSnapshot{Images: []string{"Volume1/x.img"}, Name: "s"}))
	done(c.Revert(ctx, "Volume1/x.img@monday", true))
	must(t, c.DeleteImage(ctx, "Volume1/x.img", true))
	done(runTool(t, "qemu-io", "-r", "-f", "raw", "-c", "read -P 0 0 1M", began.Images[0].URI))
	apitest.WantRefusal(t, c.DeleteSnapshot(ctx, "Volume1@monday", true), api.Busy, began.ID)
	apitest.WantRefusal(t, c.EjectVolume(ctx, "Volume1"), api.Busy)
}

// checkReleased checks that the backup has been cleaned up.
func (b *testNode) checkReleased(t *testing.T, began api.Backup, kept bool) {
	t.Helper()
	ctx := t.Context()
	all, err := b.client.Backups(ctx)
	must(t, err)
	if len(all) != 0 {
		t.Fatalf("%+v", all)
	}
	snapshots, err := b.client.Snapshots(ctx, "Volume1")
	must(t, err)
	if has := slices.ContainsFunc(snapshots, func(s api.Snapshot) bool { return s.Name == began.Snapshot }); has != kept {
		t.Errorf("snapshot %s is there: %t, want %t", began.Snapshot, has, kept)
	}
	if _, err := os.Lstat(began.Socket); err == nil {
		t.Errorf("%s is there", began.Socket)
	}
	_, err = b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/after.img", Size: 1 << 20})
	must(t, err)
	must(t, b.client.DeleteImage(ctx, "Volume1/after.img", true))
}

// incrementalBackup reads the changes since snapshot monday over TLS, applies them to a copy of it,
// and compares the result.
func (b *testNode) incrementalBackup(t *testing.T, copied string) {
	t.Helper()
	ctx := t.Context()
	_, err := b.client.BeginBackup(ctx, api.BeginBackup{Volume: "Volume1", Since: "sunday"})
	apitest.WantRefusal(t, err, api.NotFound, "no snapshot sunday")
	_, err = b.client.BeginBackup(ctx, api.BeginBackup{Volume: "Volume1", Snapshot: "monday"})
	apitest.WantRefusal(t, err, api.Exists, "monday")
	_, err = b.client.BeginBackup(ctx, api.BeginBackup{Volume: "Volume1", Listen: "192.0.2.1:1"})
	apitest.WantRefusal(t, err, api.Invalid, "192.0.2.1:1")
	began, err := b.client.BeginBackup(ctx, api.BeginBackup{Volume: "Volume1",
		Images: []string{"Volume1/disk.img"}, Since: "monday", Listen: "127.0.0.1:0"})
	must(t, err)
	im := began.Images[0]
	if len(began.Images) != 1 || im.Bitmap != "qemu:dirty-bitmap:monday" || im.Changed == nil ||
		*im.Changed < 1<<20+3*64<<10 || *im.Changed > 32<<20 {
		t.Fatalf("%+v", began)
	}
	keys := t.TempDir()
	for name, text := range map[string]string{"ca-cert.pem": began.Keys.CA, "client-cert.pem": began.Keys.Cert,
		"client-key.pem": began.Keys.Key} {
		must(t, os.WriteFile(filepath.Join(keys, name), []byte(text), 0o600))
	}
	if out, err := runTool(t, "nbdinfo", strings.Replace(im.TLSURI, "nbds:", "nbd:", 1)); err == nil {
		t.Errorf("without TLS: %s", out)
	}
	uri := im.TLSURI + "?tls-certificates=" + keys
	out, err := runTool(t, "nbdinfo", "--json", "--map="+im.Bitmap, uri)
	must(t, err)
	var extents []struct{ Offset, Length, Type int64 }
	must(t, json.Unmarshal([]byte(out), &extents))
	whole := filepath.Join(t.TempDir(), "whole")
	_, err = runTool(t, "nbdcopy", uri, whole)
	must(t, err)
	want, err := os.ReadFile(whole)
	must(t, err)
	got, err := os.ReadFile(copied)
	must(t, err)
	var changed int64
	for _, e := range extents {
		if e.Type == 1 {
			copy(got[e.Offset:e.Offset+e.Length], want[e.Offset:])
			changed += e.Length
		}
	}
	if string(got) != string(want) || changed > *im.Changed || changed > 2<<20 {
		t.Errorf("the copy with %d changed bytes is not what the snapshot has; at most %d were promised", changed, *im.Changed)
	}
	must(t, b.client.EndBackup(ctx, began.ID))
	b.checkReleased(t, began, false)
	if _, err := runTool(t, "nbdinfo", uri); err == nil {
		t.Error("served after its end")
	}
}

// attachedBackup checks that an attached backup ends with its client or on request.
func (b *testNode) attachedBackup(t *testing.T) {
	t.Helper()
	for _, order := range []bool{false, true} {
		ctx, gone := context.WithCancel(t.Context())
		var began api.Backup
		reason, err := b.client.AttachedBackup(ctx, api.BeginBackup{Volume: "Volume1"}, func(x api.Backup) error {
			began = x
			if order {
				return b.client.EndBackup(t.Context(), x.ID)
			}
			gone()
			return nil
		})
		if order && (err != nil || reason != "on request") {
			t.Errorf("%q, %v", reason, err)
		}
		gone()
		eventually.True(t, "the backup has ended", func() bool {
			all, err := b.client.Backups(t.Context())
			return err == nil && len(all) == 0
		})
		b.checkReleased(t, began, false)
	}
}

// limitedBackup checks that a backup ends at its time limit.
func (b *testNode) limitedBackup(t *testing.T) {
	t.Helper()
	ctx := t.Context()
	for _, r := range []api.BeginBackup{{LimitNS: 1}, {LimitNS: 1 << 62}, {WaitNS: nanosPtr(-1)},
		{WaitNS: nanosPtr(time.Hour)}, {Since: "a/b"}, {Snapshot: "x", Since: "x"}, {Snapshot: "backup-01234567"}} {
		r.Volume = "Volume1"
		_, err := b.client.BeginBackup(ctx, r)
		apitest.WantRefusal(t, err, api.Invalid)
	}
	_, err := b.client.BeginBackup(ctx, api.BeginBackup{Volume: "Volume1", Node: "n9"})
	apitest.WantRefusal(t, err, api.NotFound, "n9")
	began, err := b.client.BeginBackup(ctx, api.BeginBackup{Volume: "Volume1", Snapshot: "lost", LimitNS: int64(time.Second)})
	must(t, err)
	eventually.True(t, "the backup has ended", func() bool {
		all, err := b.client.Backups(ctx)
		return err == nil && len(all) == 0
	})
	b.checkReleased(t, began, false)
}

// stoppedBackup checks that a backup ends when its node stops, and that a temporary snapshot left
// by a killed daemon is swept.
func (b *testNode) stoppedBackup(t *testing.T) {
	t.Helper()
	began, err := b.client.BeginBackup(t.Context(), api.BeginBackup{Volume: "Volume1", Snapshot: "stopped"})
	must(t, err)
	b.restart()
	b.checkReleased(t, began, false)
	att, release := b.daemon.parts.volumes.All()[0].Borrow()
	_, err = att.IO.Snapshot(t.Context(), "backup-0123abcd", []string{"disk.img"})
	must(t, err)
	release()
	b.restart()
	eventually.True(t, "what was left is swept", func() bool {
		att, release := b.daemon.parts.volumes.All()[0].Borrow()
		defer release()
		snapshots, err := att.IO.Snapshots(t.Context())
		return err == nil && !strings.Contains(fmt.Sprint(snapshots), "0123abcd")
	})
}
